//! Enlarges a pool on a loop file while it is in use: first the file, then the loop device, then the file system. A
//! crash in between only leaves unused space, and a repeated call completes the remaining steps.

use std::collections::BTreeMap;
use std::path::Path;

use basalt_model::PoolName;
use basalt_runtime::Invocation;

use super::{PoolSetup, Source};
use crate::{Error, StorageHost, loop_file};

/// Grows an open pool to its configured `size`.
pub(crate) async fn grow(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<(), Error> {
    let setup = PoolSetup::read(host, name, config)?;
    let Source::File { path, size: Some(size), .. } = &setup.source else {
        return Err(loop_file::cannot_grow_error(&setup.error_context));
    };
    // If the pool is not mounted, the resize would affect the host's file system.
    if !setup.is_mounted()? {
        return Err(Error::not_found(format!("the file system of {}", setup.error_context)));
    }
    loop_file::grow(&setup.error_context, path, *size).await?;
    setup.grow_to_file_size(path).await
}

impl PoolSetup {
    /// Grows the loop device and the mounted file system to the size of the file.
    async fn grow_to_file_size(&self, file: &Path) -> Result<(), Error> {
        self.change_loop_devices("enlarge loop device", file, "--set-capacity").await?;
        let command = Invocation::new("btrfs").args(["filesystem", "resize", "max"]);
        self.run("enlarge file system", command.arg(self.directory.display().to_string())).await
    }
}
