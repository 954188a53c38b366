//! Images of virtual machines: unpacked to disks, and made from disks.
#![allow(clippy::unwrap_used, reason = "helpers of tests")]

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use basalt_model::image::Format;
use basalt_model::instance::Kind;
use basalt_model::pool::PoolKind;
use basalt_model::{Epoch, Fingerprint, InstanceId, MemberName, PoolName};
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::image::{ImageFiles, ImageInfo, ImageStore, Publication};
use basalt_storage::{
    Attached, Content, Error, ErrorKind, NewVolume, Origin, Point, Progress, StorageHost, Store, open_pool, testing,
};

const MIB: u64 = 1 << 20;

/// A pool in a directory, an image store, and `qemu-img`.
struct Setup {
    dir: tempfile::TempDir,
    images: ImageStore,
    pool: Store,
}

impl Setup {
    /// `None`, reported as a skip, on a host that is missing a requirement.
    async fn make() -> Option<Setup> {
        if !nix::unistd::geteuid().is_root() {
            basalt_facility::skip(module_path!(), "owners can only be set by root");
            return None;
        }
        if let Err(error) = HostRunner.run(Invocation::new("qemu-img").arg("--version")).await {
            basalt_facility::skip(module_path!(), &error.to_string());
            return None;
        }
        let dir = tempfile::tempdir().unwrap();
        let member = MemberName::new("n1").unwrap();
        let host = StorageHost {
            state_dir: dir.path().to_owned(),
            runner: Arc::new(HostRunner),
            member_name: member,
            layer_switcher: None,
        };
        let pool = open_pool(&host, &PoolName::new("p").unwrap(), PoolKind::Dir, &BTreeMap::new()).await.unwrap();
        Some(Setup { images: ImageStore::new(dir.path().join("images")), pool, dir })
    }

    /// A disk of 32 MiB with something in its second half.
    async fn qcow2(&self, name: &str) -> PathBuf {
        let raw = self.dir.path().join("raw");
        let packed = self.dir.path().join(name);
        let file = File::create(&raw).unwrap();
        file.set_len(32 * MIB).unwrap();
        file.write_all_at(b"hello", 20 * MIB).unwrap();
        qemu_img(&["convert", "-f", "raw", "-O", "qcow2", text(&raw), text(&packed)]).await;
        packed
    }

    async fn import(&self, architecture: &str, disk: &Path) -> Result<ImageInfo, Error> {
        let mut import = self.images.begin_import().await?;
        import.write(&metadata(architecture)).await?;
        import.start_rootfs().await?;
        import.write(&std::fs::read(disk).unwrap()).await?;
        import.finish(None).await
    }

    async fn unpack(&self, fp: &Fingerprint) -> Result<(), Error> {
        let files: ImageFiles = self.images.get(fp).await?.unwrap();
        self.pool.images.ensure(fp, &files, &Progress::new()).await
    }

    async fn volume(&self, fp: &Fingerprint, size: Option<u64>) -> Result<(NewVolume, PathBuf, u64), Error> {
        let volume = NewVolume::root(InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Block, size);
        match self.pool.volumes.ensure(&volume, Origin::Image(fp)).await? {
            Attached::Device { disk, size, .. } => Ok((volume, disk, size)),
            Attached::Directory(root) => panic!("{root:?} instead of a disk"),
        }
    }
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

async fn qemu_img(args: &[&str]) {
    HostRunner.run(Invocation::new("qemu-img").args(args.iter().copied())).await.unwrap();
}

fn metadata(architecture: &str) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    let text = format!("architecture: {architecture}\ncreation_date: 1700000000\nproperties:\n  os: Test\n");
    let mut header = tar::Header::new_ustar();
    header.set_mode(0o644);
    header.set_size(text.len() as u64);
    tar.append_data(&mut header, "metadata.yaml", text.as_bytes()).unwrap();
    tar.into_inner().unwrap()
}

fn greeting(disk: &Path) -> Vec<u8> {
    let mut found = vec![0; 5];
    File::open(disk).unwrap().read_exact_at(&mut found, 20 * MIB).unwrap();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_with_layers_shares_its_image_and_outlives_it() {
    let Some(setup) = Setup::make().await else { return };
    let fp = setup.import(std::env::consts::ARCH, &setup.qcow2("disk").await).await.unwrap().fingerprint;
    let volume = NewVolume::root(InstanceId(uuid::Uuid::new_v4()), Epoch(1), Content::Block, Some(64 * MIB));
    let volume = NewVolume { is_layered: true, ..volume };
    let pool = &setup.pool;
    assert_eq!(pool.volumes.ensure(&volume, Origin::Image(&fp)).await.unwrap_err().kind(), ErrorKind::NotFound);
    setup.unpack(&fp).await.unwrap();
    let image = setup.dir.path().join(format!("storage-pools/p/images/{fp}/root.img"));
    let partition = ["-q", text(&image)];
    HostRunner.run(Invocation::new("/usr/sbin/sfdisk").args(partition).stdin("label: gpt\n,1M\n")).await.unwrap();
    let before = std::fs::read(&image).unwrap();
    pool.volumes.ensure(&volume, Origin::Image(&fp)).await.unwrap();
    assert_eq!(std::os::unix::fs::MetadataExt::nlink(&image.metadata().unwrap()), 2);
    assert!(std::fs::read(&image).unwrap() == before, "the image has changed");
    pool.images.destroy(&fp).await.unwrap();

    let view = pool.snapshots.view(volume.id, Point::Now).await.unwrap();
    let disk = basalt_storage::disk_of(&view).unwrap().unwrap();
    assert_eq!(greeting(&disk), b"hello");
    let mut last = [0; 8];
    File::open(disk).unwrap().read_exact_at(&mut last, 64 * MIB - 512).unwrap();
    assert_eq!(&last, b"EFI PART", "the backup of the partition table is at the new end");
    let publication = Publication { architecture: std::env::consts::ARCH.into(), ..Publication::default() };
    let published = setup.images.publish(&HostRunner, view, publication, &Progress::new()).await.unwrap();
    setup.unpack(&published.fingerprint).await.unwrap();
    assert_eq!(greeting(&setup.volume(&published.fingerprint, None).await.unwrap().1), b"hello");
}

#[tokio::test(flavor = "multi_thread")]
async fn images_become_disks_and_disks_images() {
    let Some(setup) = Setup::make().await else { return };
    let split = setup.import(std::env::consts::ARCH, &setup.qcow2("disk").await).await.unwrap();
    assert_eq!((split.kind, split.format), (Kind::VirtualMachine, Format::Split));
    setup.unpack(&split.fingerprint).await.unwrap();

    let (volume, disk, size) = setup.volume(&split.fingerprint, None).await.unwrap();
    assert_eq!((greeting(&disk).as_slice(), size), (&b"hello"[..], 10 << 30));
    assert!(setup.pool.volumes.usage(volume.id).await.unwrap() < MIB, "holes are kept");
    let refused = setup.volume(&split.fingerprint, Some(16 * MIB)).await.unwrap_err();
    assert!(refused.to_string().contains(split.fingerprint.as_str()), "{refused}");
    assert_eq!(refused.kind(), ErrorKind::Invalid);
    assert_eq!(setup.volume(&split.fingerprint, Some(40 * MIB)).await.unwrap().2, 40 * MIB);

    let view = setup.pool.snapshots.view(volume.id, Point::Now).await.unwrap();
    let publication = Publication { architecture: std::env::consts::ARCH.into(), ..Publication::default() };
    let info = setup.images.publish(&HostRunner, view, publication, &Progress::new()).await.unwrap();
    assert_eq!((info.kind, info.format), (Kind::VirtualMachine, Format::Unified));
    assert!(info.size < 4 * MIB, "{} bytes", info.size);
    assert_eq!(info.properties["os"], "Test");
    assert_eq!(std::fs::read_dir(setup.dir.path().join("images")).unwrap().count(), 3, "nothing else is left");
    setup.unpack(&info.fingerprint).await.unwrap();
    let (_, disk, size) = setup.volume(&info.fingerprint, None).await.unwrap();
    assert_eq!((greeting(&disk).as_slice(), size), (&b"hello"[..], 10 << 30));
    let unpacked = setup.dir.path().join("storage-pools/p/images").join(info.fingerprint.as_str());
    let mut names: Vec<_> = std::fs::read_dir(unpacked).unwrap().map(|entry| entry.unwrap().file_name()).collect();
    names.sort();
    assert_eq!(names, ["metadata.yaml", "root.img"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_of_the_other_kind_is_refused_by_name() {
    let Some(setup) = Setup::make().await else { return };
    let vm = setup.import(std::env::consts::ARCH, &setup.qcow2("disk").await).await.unwrap().fingerprint;
    setup.unpack(&vm).await.unwrap();
    let (container, files) = testing::image(&setup.dir.path().join("containers")).await.unwrap();
    setup.pool.images.ensure(&container, &files, &Progress::new()).await.unwrap();
    for (fp, content) in [(&vm, Content::Files), (&container, Content::Block)] {
        let volume = NewVolume::root(InstanceId(uuid::Uuid::new_v4()), Epoch(1), content, None);
        let refused = setup.pool.volumes.ensure(&volume, Origin::Image(fp)).await.unwrap_err();
        assert!(refused.to_string().contains(fp.as_str()), "{refused}");
        assert_eq!(refused.kind(), ErrorKind::Invalid);
        assert_eq!(setup.pool.volumes.find(volume.id).await.unwrap(), None);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hostile_disks_are_refused() {
    let Some(setup) = Setup::make().await else { return };
    let good = setup.qcow2("good").await;
    let secret = setup.dir.path().join("secret");
    std::fs::write(&secret, vec![b's'; 1 << 16]).unwrap();
    let backed = setup.dir.path().join("backed");
    let apart = setup.dir.path().join("apart");
    qemu_img(&["create", "-f", "qcow2", "-b", text(&secret), "-F", "raw", text(&backed)]).await;
    let cut = setup.dir.path().join("cut");
    std::fs::write(&cut, &std::fs::read(&good).unwrap()[..1000]).unwrap();
    let data = format!("data_file={},data_file_raw=on", setup.dir.path().join("data").display());
    qemu_img(&["create", "-f", "qcow2", "-o", &data, text(&apart), "1M"]).await;
    for (disk, why) in [(&backed, "backing file"), (&apart, "another file"), (&secret, "neither"), (&cut, "cut off")] {
        let refused = setup.import(std::env::consts::ARCH, disk).await.unwrap_err();
        assert!(refused.to_string().contains(why), "{refused}");
        assert_eq!(refused.kind(), ErrorKind::Invalid);
    }
    let foreign = setup.import("s390x", &good).await.unwrap().fingerprint;
    let refused = setup.unpack(&foreign).await.unwrap_err();
    assert!(refused.to_string().contains("it is for s390x"), "{refused}");
    assert!(setup.pool.images.list().await.unwrap().is_empty(), "a refused image leaves no trace");
}
