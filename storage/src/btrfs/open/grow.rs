//! Enlarges a pool on a loop file while it is in use: the file first, then its device, then the file system. A crash in
//! between leaves space that nothing uses, and a repeated call does the rest.

use std::collections::BTreeMap;
use std::path::Path;

use basalt_model::PoolName;
use basalt_runtime::Invocation;

use super::{Setup, Source};
use crate::{Error, StorageHost, loop_file};

/// Gives an open pool its present `size`.
pub(crate) async fn grow(host: &StorageHost, name: &PoolName, config: &BTreeMap<String, String>) -> Result<(), Error> {
    let setup = Setup::read(host, name, config)?;
    let Source::File { path, size: Some(size), .. } = &setup.source else {
        return Err(loop_file::fixed(&setup.place));
    };
    // Without its mount, the directory is on a file system of the host.
    if !setup.is_mounted()? {
        return Err(Error::not_found(format!("the file system of {}", setup.place)));
    }
    loop_file::grow(&setup.place, path, *size).await?;
    setup.fill(path).await
}

impl Setup {
    /// Lets the mounted file system use all of its file.
    async fn fill(&self, file: &Path) -> Result<(), Error> {
        self.change_loop_devices("enlarge loop device", file, "--set-capacity").await?;
        let resize = Invocation::new("btrfs").args(["filesystem", "resize", "max"]);
        self.run("enlarge file system", resize.arg(self.directory.display().to_string())).await
    }
}
