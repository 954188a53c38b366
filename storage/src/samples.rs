//! A small image and container volumes, for tests and benchmarks.

use std::path::Path;

use basalt_model::{Epoch, Fingerprint, InstanceId, VolumeId};

use crate::image::{ImageFiles, ImageStore};
use crate::{Attached, Content, Error, NewVolume, Origin, Root, Store};

/// A file in the root file system of [`image`]: its path and its content.
pub const SAMPLE_FILE: (&str, &[u8]) = ("etc/greeting", b"hello from the image\n");

/// Makes a small unified image and imports it into a store in `dir`.
pub async fn image(dir: &Path) -> Result<(Fingerprint, ImageFiles), Error> {
    import(dir, &archive()).await
}

pub(crate) async fn import(dir: &Path, archive: &[u8]) -> Result<(Fingerprint, ImageFiles), Error> {
    let store = ImageStore::new(dir);
    let mut import = store.begin_import().await?;
    import.write(archive).await?;
    let expected_fingerprint = None;
    let info = import.finish(expected_fingerprint).await?;
    let files = store.get(&info.fingerprint).await?.ok_or_else(|| Error::not_found("the image just imported"))?;
    Ok((info.fingerprint, files))
}

/// Returns a unified image (metadata and root file system in one archive) as an uncompressed tarball.
pub fn archive() -> Vec<u8> {
    archive_with(b"")
}

/// Like [`archive`], with an additional file of content `extra_content`, unless that is empty.
pub(crate) fn archive_with(extra_content: &[u8]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let metadata = b"architecture: x86_64\ncreation_date: 1700000000\nproperties:\n  os: Test\n  description: Test\n";
    let mut append_entry = |path: &str, kind: tar::EntryType, mode: u32, content: &[u8]| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, path, content).expect("writing to memory cannot fail");
    };
    append_entry("metadata.yaml", tar::EntryType::Regular, 0o644, metadata);
    append_entry("rootfs", tar::EntryType::Directory, 0o755, b"");
    append_entry("rootfs/etc", tar::EntryType::Directory, 0o755, b"");
    append_entry(&format!("rootfs/{}", SAMPLE_FILE.0), tar::EntryType::Regular, 0o640, SAMPLE_FILE.1);
    if !extra_content.is_empty() {
        append_entry("rootfs/more", tar::EntryType::Regular, 0o640, extra_content);
    }
    tar.into_inner().expect("writing to memory cannot fail")
}

/// Describes a new root volume for a container, without creating it.
pub fn new_container_volume(id: VolumeId, epoch: Epoch, size: Option<u64>) -> NewVolume {
    NewVolume::root(InstanceId(id.0), epoch, Content::Files, size)
}

/// Creates a root volume for a container, with `origin` as its initial content. Returns its root directory.
pub async fn make_container_volume(
    store: &Store,
    id: VolumeId,
    epoch: Epoch,
    origin: Origin<'_>,
    size: Option<u64>,
) -> Result<Root, Error> {
    store.volumes.ensure(&new_container_volume(id, epoch, size), origin).await.map(expect_directory)
}

/// Returns the root directory of a container, if its volume exists.
pub async fn open_root(store: &Store, id: VolumeId) -> Result<Option<Root>, Error> {
    Ok(store.volumes.open(id).await?.map(expect_directory))
}

/// Returns the root directory of a container's volume that is ready for use. Panics for any other kind of volume.
pub(crate) fn expect_directory(attached: Attached) -> Root {
    attached.root().expect("the volume of a container is a directory")
}
