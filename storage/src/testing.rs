//! The conformance suite for the traits in a [`Store`]. It defines their behaviour by assertions, and panics at the
//! first failure. Every test run checks the fake pool, and the real drivers wherever the host supports them.

// Volumes under construction.
mod build;
// Storage volumes, as opposed to root volumes.
mod custom;
mod disks;
mod faults;
// The file system's own send streams.
mod native;
mod replace;
mod snapshots;
mod streams;
mod transfer;

use std::path::Path;
use std::time::Duration;

use basalt_model::{Epoch, Fingerprint, VolumeId};
use uuid::Uuid;

use crate::image::ImageFiles;
use crate::samples::{archive_with, expect_directory, import};
use crate::{Accounting, Attached, Error, ErrorKind, Origin, Progress, Root, Store};

pub use crate::samples::{SAMPLE_FILE, archive, image, make_container_volume, new_container_volume, open_root};
pub use faults::{full_pool, interrupted_builds};
pub use streams::transfer_between;
pub use transfer::{SentState, receive, send};

/// A store under test, and the features that it is expected to have.
#[derive(Debug)]
pub struct Subject {
    /// An empty pool.
    pub store: Store,
    /// An image made by [`image`].
    pub image: (Fingerprint, ImageFiles),
    /// Whether volumes get the content of their image. The fake pool's volumes do not.
    pub unpacks_image_content: bool,
    /// Whether size limits are supported.
    pub supports_quotas: bool,
}

/// Runs the whole suite. The store is empty again afterwards.
pub async fn conformance(subject: &Subject) {
    run_timed("empty volumes", empty_volumes(subject)).await;
    run_timed("epochs", epochs(subject)).await;
    run_timed("images", images(subject)).await;
    run_timed("sizes", sizes(subject)).await;
    run_timed("concurrency", concurrency(subject)).await;
    run_timed("snapshots", snapshots::suite(subject)).await;
    run_timed("streams", streams::suite(subject)).await;
    run_timed("replace", replace::suite(subject)).await;
    run_timed("disks", disks::suite(subject)).await;
    run_timed("build", build::suite(subject)).await;
    run_timed("native", native::suite(subject)).await;
    run_timed("custom", custom::suite(subject)).await;
    assert!(ok(subject.store.volumes.list().await).is_empty(), "the suite leaves no volume");
}

/// Runs one part of the suite and prints its duration, because the suite takes many minutes in an emulated VM.
async fn run_timed(name: &str, checks: impl Future<Output = ()>) {
    let started_at = std::time::Instant::now();
    checks.await;
    println!("{name}: {:.1} s", started_at.elapsed().as_secs_f64());
}

/// Unwraps a result, and panics with the error's message and details.
pub fn ok<T>(result: Result<T, Error>) -> T {
    match result {
        Ok(value) => value,
        Err(error) => panic!("{error}: {error:?}"),
    }
}

/// Returns the kind of the error, and panics if the result is a success.
pub fn error_kind<T: std::fmt::Debug>(result: Result<T, Error>) -> ErrorKind {
    match result {
        Ok(value) => panic!("{value:?} instead of an error"),
        Err(error) => error.kind(),
    }
}

/// Bytes that a volume uses.
async fn used_bytes(store: &Store, id: VolumeId) -> u64 {
    ok(store.volumes.usage(id).await)
}

/// Returns the root directory of a volume that was opened or created. Panics on an error, or if the volume is a disk.
fn expect_root(attached: Result<Attached, Error>) -> Root {
    expect_directory(ok(attached))
}

/// A new random volume id.
fn new_volume_id() -> VolumeId {
    VolumeId(Uuid::new_v4())
}

/// In this and the following checks, the last argument of `make_container_volume` is the size limit in bytes. "ensure"
/// in the messages is `Volumes::ensure`, through which that function creates a volume unless it exists.
async fn empty_volumes(subject: &Subject) {
    let store = &subject.store;
    let id = new_volume_id();
    assert_eq!(ok(open_root(store, id).await), None);
    assert_eq!(error_kind(store.volumes.usage(id).await), ErrorKind::NotFound);
    assert_eq!(error_kind(store.volumes.resize(id, None, Accounting::default()).await), ErrorKind::NotFound);
    ok(store.volumes.destroy(id).await);
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Empty, None).await);
    assert!(root.path.is_dir(), "the root exists");
    assert!(root.path.is_absolute());
    assert_eq!(std::fs::read_dir(&root.path).expect("a root can be listed").count(), 0);
    std::fs::write(root.path.join("kept"), b"x").expect("a root can be written");
    assert_eq!(
        ok(make_container_volume(store, id, Epoch(1), Origin::Empty, None).await),
        root,
        "ensure can be repeated"
    );
    assert!(root.path.join("kept").exists(), "and keeps the content");
    assert_eq!(ok(open_root(store, id).await), Some(root.clone()));
    let volumes = ok(store.volumes.list().await);
    assert_eq!(volumes.len(), 1);
    assert_eq!((volumes[0].id, volumes[0].epoch, volumes[0].is_complete), (id, Epoch(1), true));
    used_bytes(store, id).await;
    let space = ok(store.volumes.space().await);
    assert!(space.total > 0 && space.used <= space.total, "{space:?}");
    ok(store.volumes.destroy(id).await);
    ok(store.volumes.destroy(id).await);
    assert!(!root.path.exists(), "destroy removes the root");
    assert_eq!(ok(open_root(store, id).await), None);
}

async fn epochs(subject: &Subject) {
    let store = &subject.store;
    let id = new_volume_id();
    let root = ok(make_container_volume(store, id, Epoch(5), Origin::Empty, None).await);
    std::fs::write(root.path.join("kept"), b"x").expect("a root can be written");
    for wrong_epoch in [4, 6] {
        match make_container_volume(store, id, Epoch(wrong_epoch), Origin::Empty, None).await {
            Err(Error::EpochMismatch { found, wanted, .. }) => {
                assert_eq!((found, wanted), (Epoch(5), Epoch(wrong_epoch)))
            }
            other => panic!("epoch {wrong_epoch} was not refused: {other:?}"),
        }
    }
    assert!(root.path.join("kept").exists(), "a refused epoch changes nothing");
    ok(store.volumes.destroy(id).await);
}

async fn images(subject: &Subject) {
    let store = &subject.store;
    let (fingerprint, files) = &subject.image;
    let first_id = new_volume_id();
    let second_id = new_volume_id();
    assert!(!ok(store.images.has(fingerprint).await));
    assert_eq!(
        error_kind(make_container_volume(store, first_id, Epoch(1), Origin::Image(fingerprint), None).await),
        ErrorKind::NotFound
    );
    assert!(
        ok(store.volumes.list().await).iter().all(|volume| !volume.is_complete),
        "a failed ensure leaves no complete volume"
    );
    ok(store.volumes.destroy(first_id).await);
    for _ in 0..2 {
        ok(store.images.ensure(fingerprint, files, &Progress::new()).await);
    }
    assert!(ok(store.images.has(fingerprint).await));
    assert_eq!(ok(store.images.list().await), vec![fingerprint.clone()]);
    let first_root = ok(make_container_volume(store, first_id, Epoch(1), Origin::Image(fingerprint), None).await);
    let second_root = ok(make_container_volume(store, second_id, Epoch(1), Origin::Image(fingerprint), None).await);
    if subject.unpacks_image_content {
        // `SAMPLE_FILE` consists of a path and the content.
        let read_sample = |root: &Path| std::fs::read(root.join(SAMPLE_FILE.0)).expect("the image's file exists");
        assert_eq!(read_sample(&first_root.path), SAMPLE_FILE.1);
        std::fs::write(first_root.path.join(SAMPLE_FILE.0), b"changed").expect("a root can be written");
        assert_eq!(read_sample(&second_root.path), SAMPLE_FILE.1, "volumes do not share changes");
    }
    ok(store.volumes.destroy(first_id).await);
    // Volumes outlive their image, and the image can be unpacked again while they exist.
    ok(store.images.destroy(fingerprint).await);
    ok(store.images.destroy(fingerprint).await);
    assert!(!ok(store.images.has(fingerprint).await));
    assert!(ok(store.images.list().await).is_empty());
    assert_eq!(ok(open_root(store, second_id).await), Some(second_root.clone()));
    if subject.unpacks_image_content {
        assert!(second_root.path.join(SAMPLE_FILE.0).exists());
    }
    ok(store.images.ensure(fingerprint, files, &Progress::new()).await);
    ok(make_container_volume(store, first_id, Epoch(2), Origin::Image(fingerprint), None).await);
    ok(store.images.destroy(fingerprint).await);
    ok(store.volumes.destroy(first_id).await);
    ok(store.volumes.destroy(second_id).await);
    assert!(!ok(store.images.has(fingerprint).await));
}

async fn sizes(subject: &Subject) {
    let store = &subject.store;
    let id = new_volume_id();
    assert_eq!(store.volumes.can_limit_files(), subject.supports_quotas);
    if !subject.supports_quotas {
        assert_eq!(
            error_kind(make_container_volume(store, id, Epoch(1), Origin::Empty, Some(1 << 20)).await),
            ErrorKind::Unsupported
        );
        ok(store.volumes.destroy(id).await);
        ok(make_container_volume(store, id, Epoch(1), Origin::Empty, None).await);
        assert_eq!(
            error_kind(store.volumes.resize(id, Some(1 << 20), Accounting::default()).await),
            ErrorKind::Unsupported
        );
        ok(store.volumes.resize(id, None, Accounting::default()).await);
        return ok(store.volumes.destroy(id).await);
    }
    let root = ok(make_container_volume(store, id, Epoch(1), Origin::Empty, Some(16 << 20)).await);
    ok(store.volumes.resize(id, Some(32 << 20), Accounting::default()).await);
    ok(store.volumes.resize(id, None, Accounting::default()).await);
    ok(store.volumes.resize(id, Some(8 << 20), Accounting::default()).await);
    if subject.unpacks_image_content {
        let write_result = std::fs::write(root.path.join("big"), snapshots::random_bytes(24 << 20))
            .and_then(|()| std::fs::File::open(root.path.join("big"))?.sync_all());
        assert!(write_result.is_err(), "the limit holds");
        // If the image does not fit, no volume is created, and the error names the size.
        let (fingerprint, files) = &subject.image;
        ok(store.images.ensure(fingerprint, files, &Progress::new()).await);
        let refused_id = new_volume_id();
        let create_result =
            make_container_volume(store, refused_id, Epoch(1), Origin::Image(fingerprint), Some(4 << 10)).await;
        assert!(matches!(&create_result, Err(Error::Invalid { object, .. }) if object == "size"), "{create_result:?}");
        ok(store.volumes.destroy(refused_id).await);
        ok(store.images.destroy(fingerprint).await);
    }
    ok(store.volumes.destroy(id).await);
}

async fn concurrency(subject: &Subject) {
    for _ in 0..3 {
        // The timeout is long, because this check takes minutes in an emulated VM.
        let timed_run = tokio::time::timeout(Duration::from_secs(600), concurrent_volumes(subject));
        timed_run.await.expect("concurrent calls do not hang");
    }
}

async fn concurrent_volumes(subject: &Subject) {
    let ids: Vec<_> = (0..16).map(|_| new_volume_id()).collect();
    // Use a small size if each volume has a file system of its own: sixteen of the default size take long to format.
    let size = subject.store.volumes.has_file_system_per_volume().then_some(16 << 20);
    let creations = futures_util::future::join_all(
        ids.iter().map(|id| make_container_volume(&subject.store, *id, Epoch(3), Origin::Empty, size)),
    );
    let mut paths: Vec<_> = creations.await.into_iter().map(|root| ok(root).path).collect();
    paths.sort();
    paths.dedup();
    assert_eq!(paths.len(), ids.len(), "each volume has its own root");
    let destroy_results = futures_util::future::join_all(ids.iter().map(|id| subject.store.volumes.destroy(*id))).await;
    destroy_results.into_iter().for_each(ok);
}
