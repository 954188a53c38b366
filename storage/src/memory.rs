//! Records where each pool was created. If a pool is no longer at its recorded location, its disk is missing or not
//! mounted, and an empty pool must not be created in its place.

use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use basalt_model::PoolName;
use basalt_runtime::{block_in_place, fs, ignore_missing};

use crate::confined::Tree;
use crate::{Error, StorageHost};

/// The subdirectory of the state directory that holds the records.
const DIRECTORY: &str = "disks";

/// The recorded location of one pool: a small file in the state directory.
#[derive(Debug, Clone)]
pub(crate) struct LocationRecord {
    /// The directory and the name of the record file.
    directory: PathBuf,
    name: String,
    /// The directory, file, device or dataset that holds the pool.
    location: PathBuf,
    /// The location as recorded: relative to the state directory if it lies below it, because the state directory can
    /// be moved.
    recorded_location: PathBuf,
    /// `pool NAME`, for errors.
    error_context: String,
}

impl LocationRecord {
    /// `location` is the pool's configured location.
    pub(crate) fn new(host: &StorageHost, pool: &PoolName, location: &Path) -> Self {
        LocationRecord {
            directory: host.state_dir.join(DIRECTORY),
            name: record_file_name(pool),
            location: location.to_owned(),
            recorded_location: location.strip_prefix(&host.state_dir).unwrap_or(location).to_owned(),
            error_context: format!("pool {pool}"),
        }
    }

    /// Whether a pool was created at this location.
    pub(crate) fn was_created(&self) -> io::Result<bool> {
        match fs::read(self.directory.join(&self.name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            content => Ok(content? == self.recorded_location.as_os_str().as_encoded_bytes()),
        }
    }

    /// Refuses to create a pool at a location where one was created before.
    pub(crate) fn check_not_lost(&self) -> Result<(), Error> {
        match self.was_created() {
            Ok(false) => Ok(()),
            Ok(true) => Err(Error::Host {
                location: self.error_context.clone(),
                step: format!("the pool on {} is missing", self.location.display()),
                source: "mount or restore what was there, or delete the pool and all its contents".into(),
            }),
            Err(error) => Err(Error::io(&self.error_context, "look for its previous location", error)),
        }
    }

    /// Records the location of a complete pool.
    pub(crate) fn save(&self) -> Result<(), Error> {
        block_in_place(|| {
            let write_record = || -> io::Result<()> {
                if self.was_created()? {
                    return Ok(());
                }
                std::fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
                let directory = Tree::open(&self.directory)?;
                directory.replace(&self.name, self.recorded_location.as_os_str().as_encoded_bytes(), 0o600)?;
                directory.sync()
            };
            write_record().map_err(|error| Error::io(&self.error_context, "remember its place", error))
        })
    }

    /// Deletes the record of a pool that is about to be removed.
    pub(crate) fn forget(&self) -> Result<(), Error> {
        ignore_missing(fs::remove_file(self.directory.join(&self.name)))
            .map_err(|error| Error::io(&self.error_context, "forget its place", error))
    }
}

/// Whether the pool's directory, `storage-pools/POOL` in the state directory, is only a mount point. That is the case
/// if the pool's record names another location.
pub(crate) fn is_mount_point_only(state_dir: &Path, pool: &PoolName) -> io::Result<bool> {
    match fs::read(state_dir.join(DIRECTORY).join(record_file_name(pool))) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        content => Ok(content? != Path::new("storage-pools").join(pool.as_str()).as_os_str().as_encoded_bytes()),
    }
}

fn record_file_name(pool: &PoolName) -> String {
    format!("{pool}.made")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use basalt_model::MemberName;
    use basalt_runtime::ScriptedRunner;

    use super::*;

    #[test]
    fn a_lost_pool_is_not_made_again() {
        let dir = tempfile::tempdir().unwrap();
        let before = dir.path().join("before");
        let after = dir.path().join("after");
        std::fs::create_dir(&before).unwrap();
        let runner = Arc::new(ScriptedRunner::new());
        let member = MemberName::new("n1").unwrap();
        let host = |state_dir: &Path| StorageHost {
            state_dir: state_dir.into(),
            runner: runner.clone(),
            member_name: member.clone(),
            layer_switcher: None,
        };
        let pool = PoolName::new("fast").unwrap();
        let at = |state_dir: &Path, place: &str| LocationRecord::new(&host(state_dir), &pool, &state_dir.join(place));
        at(&before, "/srv/fast").check_not_lost().unwrap();
        for place in ["/srv/fast", "storage-pools/fast"] {
            at(&before, place).save().unwrap();
            assert_eq!(is_mount_point_only(&before, &pool).unwrap(), place.starts_with('/'));
            at(&before, "/srv/other").check_not_lost().unwrap();
            let lost = at(&before, place).check_not_lost().unwrap_err().to_string();
            assert!(lost.starts_with("pool fast: ") && lost.ends_with(&format!("{place} is missing")), "{lost}");
        }
        std::fs::rename(&before, &after).unwrap();
        let moved = at(&after, "storage-pools/fast");
        assert!(moved.check_not_lost().is_err(), "a state directory can be moved");
        moved.forget().unwrap();
        moved.forget().unwrap();
        moved.check_not_lost().unwrap();
    }
}
