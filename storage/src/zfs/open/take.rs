//! Takes over a ZFS storage pool that belonged to an agent whose state directory was lost. The name of the zpool is
//! derived from that state directory, so the zpool is renamed to match this member's state directory.

use std::collections::BTreeMap;
use std::path::Path;

use basalt_model::PoolName;

use super::{POOL, PoolSetup, STATE_DIR, argv, parse, state_id};
use crate::{Error, StorageHost, zpool};

/// Makes the pool belong to this member and its state directory. Ownership is recorded in the pool's stamps: the ZFS
/// properties `basalt:member`, `basalt:state-dir` (`STATE_DIR`) and `basalt:pool` (`POOL`).
pub(crate) async fn take_over(
    host: &StorageHost,
    name: &PoolName,
    config: &BTreeMap<String, String>,
) -> Result<(), Error> {
    let setup = PoolSetup::start(host, name, config).await?;
    if let Some(vdev) = setup.storage.vdev() {
        let old_name = zpool::read_zpool_name(vdev).map_err(|error| setup.io_error("read label", error))?;
        let old_name = old_name.ok_or_else(|| Error::not_found(format!("a zpool on {}", vdev.display())))?;
        if old_name != setup.storage.zpool {
            setup.rename(vdev, &old_name).await?;
        }
    }
    if !setup.find_or_import().await? {
        return Err(Error::not_found(format!("zpool {}", setup.storage.zpool)));
    }
    setup.check_can_take_over(&setup.read_stamps().await?)?;
    setup.write_stamps().await
}

impl PoolSetup {
    /// Imports the zpool `old_name` under its new name. It may still be imported under the old name if the host has not
    /// rebooted. A zpool that another agent uses, or that belongs to another storage pool, keeps its name.
    async fn rename(&self, vdev: &Path, old_name: &str) -> Result<(), Error> {
        self.storage.prepare_import_directory(vdev).map_err(|error| self.io_error("prepare import", error))?;
        let was_imported = self.zfs.exists(old_name).await?;
        if !was_imported {
            let new_name = None;
            self.import(old_name, new_name).await?;
        }
        let properties = self.zfs.get(old_name, &[STATE_DIR, POOL]).await?;
        let properties = properties.ok_or_else(|| Error::not_found(format!("zpool {old_name}")));
        let check_result = properties.and_then(|properties| self.check_can_take_over(&properties));
        if check_result.is_ok() || !was_imported {
            self.zfs.run("export zpool", argv::export_pool(old_name)).await?;
        }
        check_result?;
        self.import(old_name, Some(&self.storage.zpool)).await.map(drop)
    }

    /// Refuses a zpool that is stamped with another pool name, or that another agent uses.
    fn check_can_take_over(&self, properties: &parse::Properties) -> Result<(), Error> {
        match properties.local_value(POOL) {
            Some(pool) if pool == self.owner.pool => {}
            Some(_) | None => return Err(self.invalid_error(self.foreign_owner_message(properties))),
        }
        let Some(directory) = properties.local_value(STATE_DIR).filter(|directory| **directory != self.owner.state_dir)
        else {
            return Ok(());
        };
        if state_id::is_in_use(Path::new(directory)).map_err(|error| self.io_error("look for its basaltd", error))? {
            Err(Error::Busy { object: self.zfs.error_context.clone(), why: format!("basaltd in {directory} uses it") })
        } else {
            Ok(())
        }
    }
}
