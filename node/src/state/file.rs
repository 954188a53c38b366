//! Reads and writes the file that holds a backup of the replicated state.
//!
//! ```text
//!   magic (8 bytes)  format (4 bytes)  SHA-256 of the rest (32 bytes)  backup
//! ```
//! The backup is encoded like a Raft snapshot: as MessagePack with field names.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use anyhow::{Context, ensure};
use basalt_model::level::FEATURE_LEVEL;
use basalt_model::{MemberName, codec};
use basalt_raft::Replica;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const MAGIC: &[u8; 8] = b"BASALTST";
const FORMAT: u32 = 1;
const DAMAGED_MESSAGE: &str = "it is damaged or cut off";
const NEWER_RELEASE_MESSAGE: &str = "it was written by a newer release";

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Backup {
    /// The member's identity in the Raft group, and its copy of the replicated state.
    pub(super) replica: Replica,
    /// The member name under which this host's storage pools were created. Pools that are stored outside the agent's
    /// state directory can only be opened under this name.
    #[serde(rename = "storage")]
    pub(super) storage_member_name: MemberName,
}

impl Backup {
    /// Replaces the file atomically.
    pub(super) fn write(&self, path: &Path) -> anyhow::Result<()> {
        // The new file is renamed to `path`, which would replace a device or a symbolic link instead of writing to it.
        ensure!(fs::symlink_metadata(path).ok().is_none_or(|metadata| metadata.is_file()), "it is not a regular file");
        let bytes = add_header(&rmp_serde::to_vec_named(self)?);
        let directory = path.parent().filter(|directory| !directory.as_os_str().is_empty()).unwrap_or(Path::new("."));
        fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        // The temporary file has mode 0600. Its name is random, because the user chooses the directory, and a file with
        // any fixed name may exist there.
        let mut temporary_file = tempfile::NamedTempFile::with_prefix_in(".basalt-state-", directory)?;
        temporary_file.write_all(&bytes)?;
        temporary_file.as_file().sync_all()?;
        temporary_file.persist(path)?;
        Ok(File::open(directory)?.sync_all()?)
    }

    pub(super) fn read(path: &Path) -> anyhow::Result<Self> {
        let backup: Backup =
            codec::decode(&verify_and_strip_header(File::open(path)?)?).context(NEWER_RELEASE_MESSAGE)?;
        // Decoding has dropped the fields that this release does not know, so the state of a higher feature level
        // would be incomplete.
        ensure!(backup.replica.state.feature_level <= FEATURE_LEVEL, NEWER_RELEASE_MESSAGE);
        Ok(backup)
    }
}

fn add_header(content: &[u8]) -> Vec<u8> {
    [&MAGIC[..], &FORMAT.to_le_bytes()[..], &Sha256::digest(content)[..], content].concat()
}

fn verify_and_strip_header(mut file: impl Read) -> anyhow::Result<Vec<u8>> {
    // Check the magic first: a file that was named by mistake may be huge.
    let mut magic = Vec::new();
    let mut rest = Vec::new();
    file.by_ref().take(MAGIC.len() as u64).read_to_end(&mut magic)?;
    ensure!(MAGIC.starts_with(&magic), "it was not written by `basaltd --save-state`");
    file.read_to_end(&mut rest)?;
    let (format, rest) = rest.split_first_chunk::<4>().context(DAMAGED_MESSAGE)?;
    ensure!(u32::from_le_bytes(*format) == FORMAT, "{NEWER_RELEASE_MESSAGE}, or is damaged");
    let (digest, content) = rest.split_first_chunk::<32>().context(DAMAGED_MESSAGE)?;
    ensure!(Sha256::digest(content)[..] == digest[..], DAMAGED_MESSAGE);
    Ok(content.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cut_and_each_changed_byte_is_noticed() {
        let whole = add_header(b"state");
        assert_eq!(verify_and_strip_header(&whole[..]).unwrap(), b"state");
        for at in 0..whole.len() {
            assert_eq!(verify_and_strip_header(&whole[..at]).unwrap_err().to_string(), DAMAGED_MESSAGE, "cut at {at}");
            let mut changed = whole.clone();
            changed[at] ^= 1;
            assert!(verify_and_strip_header(&changed[..]).is_err(), "changed at {at}");
        }
    }
}
