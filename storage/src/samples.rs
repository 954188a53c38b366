//! A small image and container volumes, for tests and benchmarks.

use std::path::Path;

use basalt_model::{Epoch, Fingerprint, InstanceId, VolumeId};

use crate::image::{ImageFiles, ImageStore};
use crate::{Attached, Content, Error, NewVolume, Origin, Root, Store};

/// A file in the root of [`image`]: its path and its content.
pub const CONTENT: (&str, &[u8]) = ("etc/greeting", b"hello from the image\n");

/// Makes a small unified image and imports it into a store in `dir`.
pub async fn image(dir: &Path) -> Result<(Fingerprint, ImageFiles), Error> {
    import(dir, &archive()).await
}

pub(crate) async fn import(dir: &Path, archive: &[u8]) -> Result<(Fingerprint, ImageFiles), Error> {
    let store = ImageStore::new(dir);
    let mut import = store.begin_import().await?;
    import.write(archive).await?;
    let info = import.finish(None).await?;
    let files = store.get(&info.fingerprint).await?.ok_or_else(|| Error::not_found("the image just imported"))?;
    Ok((info.fingerprint, files))
}

/// A unified image as a plain tarball.
pub fn archive() -> Vec<u8> {
    archive_with(b"")
}

/// Like [`archive`], with an additional file of content `more`, unless that is empty.
pub(crate) fn archive_with(more: &[u8]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let metadata = b"architecture: x86_64\ncreation_date: 1700000000\nproperties:\n  os: Test\n  description: Test\n";
    let mut add = |path: &str, kind: tar::EntryType, mode: u32, content: &[u8]| {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(kind);
        header.set_mode(mode);
        header.set_size(content.len() as u64);
        tar.append_data(&mut header, path, content).expect("writing to memory cannot fail");
    };
    add("metadata.yaml", tar::EntryType::Regular, 0o644, metadata);
    add("rootfs", tar::EntryType::Directory, 0o755, b"");
    add("rootfs/etc", tar::EntryType::Directory, 0o755, b"");
    add(&format!("rootfs/{}", CONTENT.0), tar::EntryType::Regular, 0o640, CONTENT.1);
    if !more.is_empty() {
        add("rootfs/more", tar::EntryType::Regular, 0o640, more);
    }
    tar.into_inner().expect("writing to memory cannot fail")
}

/// A new root volume for a container.
pub fn new_files(id: VolumeId, epoch: Epoch, size: Option<u64>) -> NewVolume {
    NewVolume::root(InstanceId(id.0), epoch, Content::Files, size)
}

/// Creates a root volume for a container.
pub async fn make_files(
    store: &Store,
    id: VolumeId,
    epoch: Epoch,
    origin: Origin<'_>,
    size: Option<u64>,
) -> Result<Root, Error> {
    store.volumes.ensure(&new_files(id, epoch, size), origin).await.map(directory)
}

/// The root of a container, if its volume exists.
pub async fn open_root(store: &Store, id: VolumeId) -> Result<Option<Root>, Error> {
    Ok(store.volumes.open(id).await?.map(directory))
}

pub(crate) fn directory(attached: Attached) -> Root {
    attached.root().expect("the volume of a container is a directory")
}
