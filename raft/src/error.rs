//! Errors of the Raft group as a whole. Errors of a single command are in `basalt_model::ProposeError`.

use std::io;
use std::path::{Path, PathBuf};

/// Why the replicated state cannot be opened, bootstrapped or served. The `damage` fields say what is corrupt.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The log or a snapshot on disk is corrupt. The damaged state is never served; the message says how to continue.
    #[error("{}: {damage}. This member's copy of the replicated state is damaged and is not used. To rejoin: on another \
             member run `basalt cluster remove --force NAME`, here stop basaltd, delete only `raft` and `identity` in \
             the state directory, then join again with a new token", .path.display())]
    Damaged { path: PathBuf, damage: String },
    /// The log of the only member is damaged, but intact up to the entry with the index `last_good_index`.
    #[error("{}: {damage}. The replicated log is damaged and is not used. It is good up to entry {last_good_index}, and this is the \
             only member: run `basaltd --recover-log` with the usual options of basaltd to drop everything after that \
             entry, then start basaltd again", .path.display())]
    DamagedOnlyMember { path: PathBuf, damage: String, last_good_index: u64 },
    /// The log of the only member is damaged from its beginning.
    #[error("{}: {damage}. The replicated log is damaged from the start, and this is the only member: move the directories \
         `raft` and `identity` aside, then restore a backup with `basaltd --restore-state FILE`, or start over with \
         `basalt init`", .path.display())]
    DamagedFromStart { path: PathBuf, damage: String },
    /// The log cannot be recovered by truncation; the text says why.
    #[error("the log was not recovered: {0}")]
    NotRecovered(String),
    /// A file of the state directory cannot be read or written.
    #[error("cannot {action} {}", .path.display())]
    Io { action: &'static str, path: PathBuf, source: io::Error },
    /// Another process has the directory open.
    #[error("{} is in use by another basaltd", .0.display())]
    InUse(PathBuf),
    /// This member already belongs to a cluster.
    #[error("this member already belongs to cluster {0}")]
    AlreadyMember(uuid::Uuid),
    /// The first command of the cluster was rejected.
    #[error("the cluster could not be initialised")]
    Bootstrap(#[source] basalt_model::ProposeError),
    /// A certificate or key is invalid.
    #[error(transparent)]
    Pki(#[from] crate::pki::Error),
    /// The Raft library refused to start, or stopped.
    #[error("the consensus engine stopped: {0}")]
    Engine(String),
    /// A metric is already registered. This happens if two members in one process share a Prometheus registry.
    #[error("metrics cannot be registered")]
    Metrics(#[from] prometheus::Error),
}

impl Error {
    pub(crate) fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        let path = path.to_owned();
        move |source| Error::Io { action, path, source }
    }

    pub(crate) fn damaged(path: &Path, description: impl Into<String>) -> Error {
        Error::Damaged { path: path.to_owned(), damage: description.into() }
    }

    /// Whether an error means that the disk is full, so that waiting for free space may help.
    pub(crate) fn is_full(error: &io::Error) -> bool {
        matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
    }
}
