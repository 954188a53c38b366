use std::os::unix::fs::FileExt;
use std::path::Path;

use basalt_runtime::HostRunner;

use super::super::pack::{MAX_EXTENTS, merge_extents};
use super::super::{ImageFiles, Limits, inspect, unpack};
use super::*;
use crate::confined::{Node, NodeKind, Visit};
use crate::shift::{self, IdMap};
use crate::transfer::tests::is_root;
use crate::{ErrorKind, image};

const LONG: &str =
    "a-folder-whose-name-alone-is-longer-than-what-the-header-of-a-member-has-room-for-in-its-hundred-bytes/x";
const CAPABILITY: [u8; 20] = [1, 0, 0, 2, 0, 32, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

/// A volume with everything that an image can hold, and some things that it cannot.
fn volume(base: &Path) {
    let root = base.join("rootfs");
    std::fs::create_dir_all(root.join(LONG)).unwrap();
    std::fs::create_dir_all(base.join("templates")).unwrap();
    std::fs::write(base.join("templates/hostname.tpl"), b"{{ name }}").unwrap();
    let metadata = "architecture: amd64\ncreation_date: 7\nproperties: {os: Old}\ntemplates:\n  /etc/hostname:\n    \
                    when: [create]\n    template: hostname.tpl\n";
    std::fs::write(base.join("metadata.yaml"), metadata).unwrap();
    std::fs::write(base.join("volume.json"), b"{}").unwrap();
    let tree = Tree::open(&root).unwrap();
    let inner = Path::new(LONG);
    std::fs::write(root.join("su"), b"su").unwrap();
    tree.hard_link("su", inner.join("again")).unwrap();
    tree.symlink(format!("/{LONG}/{LONG}"), "link").unwrap();
    tree.chown("link", 5, 6).unwrap();
    for kind in [NodeKind::Fifo, NodeKind::Socket, NodeKind::CharDevice] {
        tree.mknod(format!("{kind:?}"), kind, 0o620, 0x103).unwrap();
    }
    let sparse = File::create(root.join("sparse")).unwrap();
    sparse.write_all_at(b"middle", 10 << 20).unwrap();
    sparse.set_len(20 << 20).unwrap();
    File::create(root.join("hollow")).unwrap().set_len(1 << 20).unwrap();
    std::fs::write(root.join("odd"), vec![7; 70_001]).unwrap();
    let su = tree.node("su").unwrap();
    su.chown(60_000, 3_000_000).unwrap();
    su.set_xattr("user.note", b"x=\n\0y").unwrap();
    su.set_xattr("security.capability", &CAPABILITY).unwrap();
    su.chmod(0o4711).unwrap();
    tree.node("odd").unwrap().set_modified((1_000_000, 25)).unwrap();
    tree.node("hollow").unwrap().set_modified((-5, 0)).unwrap();
    tree.chmod(inner, 0o2555).unwrap();
    tree.node(inner).unwrap().set_modified((1_000, 8)).unwrap();
}

fn shown(root: &Path) -> Vec<String> {
    let mut shown = Vec::new();
    let walk = |path: &Path, node: &Node, visit: Visit| {
        let found = node.attributes();
        let left_out = matches!(found.kind, NodeKind::Socket | NodeKind::CharDevice);
        // New entries have changed the times of a root directory whose own were never set.
        if visit == Visit::Leave || left_out || path.as_os_str().is_empty() {
            return Ok(());
        }
        let content = match found.kind {
            NodeKind::File => crc32fast::hash(&std::fs::read(root.join(path)).unwrap()).to_string(),
            NodeKind::Symlink => format!("{:?}", node.link_target()?),
            _ => String::new(),
        };
        let mut xattrs: Vec<_> =
            node.xattr_names()?.into_iter().map(|name| (node.xattr(&name).unwrap(), name)).collect();
        xattrs.sort();
        let size = if found.kind == NodeKind::File { found.size } else { 0 };
        let owner = (found.uid, found.gid);
        shown.push(format!(
            "{path:?} {:?} {:o} {owner:?} {:?} {size} {content} {xattrs:?}",
            found.kind, found.mode, found.modified
        ));
        Ok::<_, io::Error>(())
    };
    Tree::open(root).unwrap().walk(&mut { walk }).unwrap();
    shown
}

fn publication(compression: Compression) -> Publication {
    Publication {
        architecture: "x86_64".into(),
        created_at: Timestamp(1_700_000_000_000_000),
        properties: Some(BTreeMap::from([("os".to_owned(), "New: \"x\"".to_owned())])),
        compression,
        ..Publication::default()
    }
}

async fn unpacked(store: &ImageStore, info: &ImageInfo, into: &Path) -> ImageFiles {
    let files = store.get(&info.fingerprint).await.unwrap().unwrap();
    std::fs::create_dir(into).unwrap();
    let limits = Limits::default();
    let progress = Progress::new();
    let job = image::UnpackJob { error_context: "test", files: &files, target: into, limits, progress: &progress };
    unpack::unpack(&HostRunner, job).await.unwrap();
    files
}

#[tokio::test]
async fn an_image_equals_its_volume() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    volume(&from);
    let store = ImageStore::new(dir.path().join("images"));
    let all = [Compression::None, Compression::Gzip, Compression::Bzip2, Compression::Zstd, Compression::Xz];
    for (at, packing) in all.into_iter().enumerate() {
        let progress = Progress::new();
        let view = TreeView::new(from.clone(), None, None);
        let info = store.publish(&HostRunner, view, publication(packing), &progress).await.unwrap();
        assert!(progress.done_and_total().0 > 70_001);
        assert_eq!((info.architecture.as_str(), info.creation_date.secs()), ("x86_64", 1_700_000_000));
        assert_eq!(info.properties, publication(packing).properties.unwrap());
        let to = dir.path().join(at.to_string());
        let files = unpacked(&store, &info, &to).await;
        assert_eq!(std::fs::metadata(&files.metadata).unwrap().len(), info.size);
        assert!(info.size < 300_000, "holes are not stored: {}", info.size);
        assert_eq!(shown(&to.join("rootfs")), shown(&from.join("rootfs")), "{packing:?}");
        assert_eq!(shown(&to.join("templates")), shown(&from.join("templates")));
        assert!(!to.join("volume.json").exists());
        let text = std::fs::read_to_string(to.join("metadata.yaml")).unwrap();
        assert!(text.contains("hostname.tpl"), "the list of templates is kept: {text}");
        assert_eq!(inspect(&files).unwrap().properties["os"], "New: \"x\"");
    }
    let kept = Publication { properties: None, expires_at: Timestamp(5_000_000), ..publication(Compression::Gzip) };
    let info = store.publish(&HostRunner, TreeView::new(from, None, None), kept, &Progress::new()).await.unwrap();
    assert_eq!((info.properties["os"].as_str(), info.expiry.secs()), ("Old", 5));
}

#[tokio::test]
async fn ids_are_the_guests_own() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    volume(&from);
    let store = ImageStore::new(dir.path().join("images"));
    let publish = async |map: Option<IdMap>| {
        let view = TreeView::new(from.clone(), map, None);
        store.publish(&HostRunner, view, publication(Compression::None), &Progress::new()).await.unwrap()
    };
    let plain = publish(None).await;
    shift::shift(&from.join("rootfs"), 1_000_000, 65_536).await.unwrap();
    let map = shift::finish_interrupted_shift(&from.join("rootfs")).unwrap();
    assert_eq!(map.unwrap().first_host_id, 1_000_000);
    let shifted = publish(map).await;
    assert_eq!(shifted.fingerprint, plain.fingerprint, "the same bytes");
}

/// A guest with directory users has a `lastlog` of many gigabytes, nearly all of it a hole; a database may have more
/// holes than an archive can list. Properties that the image keeps are text as written.
#[tokio::test]
async fn sparse_files_and_properties_survive() {
    if !is_root() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let from = dir.path().join("from");
    std::fs::create_dir_all(from.join("rootfs")).unwrap();
    let metadata = "architecture: x86_64\nproperties: {release: 22.10, serial: 0420, lts: yes}\ntemplates:\n  \
                    /etc/issue: {when: [create], template: issue.tpl, mode: '0600', properties: {version: 1.10}}\n";
    std::fs::write(from.join("metadata.yaml"), metadata).unwrap();
    let lastlog = File::create(from.join("rootfs/lastlog")).unwrap();
    lastlog.write_all_at(b"root", 0).unwrap();
    lastlog.write_all_at(b"user", 99 << 30).unwrap();
    lastlog.set_len(100 << 30).unwrap();
    let database = File::create(from.join("rootfs/database")).unwrap();
    for page in 0..=MAX_EXTENTS as u64 {
        database.write_all_at(&page.to_le_bytes(), page * 8192).unwrap();
    }
    let store = ImageStore::new(dir.path().join("images"));
    let view = TreeView::new(from.clone(), None, None);
    let publication = Publication { properties: None, ..publication(Compression::Gzip) };
    let info = store.publish(&HostRunner, view, publication, &Progress::new()).await.unwrap();
    let texts: Vec<_> = info.properties.iter().map(|(key, value)| (key.as_str(), value.as_str())).collect();
    assert_eq!(texts, [("lts", "yes"), ("release", "22.10"), ("serial", "0420")]);
    let into = dir.path().join("into");
    unpacked(&store, &info, &into).await;
    let lastlog = File::open(into.join("rootfs/lastlog")).unwrap();
    assert_eq!(lastlog.metadata().unwrap().len(), 100 << 30);
    let mut user = [0; 4];
    lastlog.read_exact_at(&mut user, 99 << 30).unwrap();
    assert_eq!(&user, b"user");
    let database = |directory: &Path| std::fs::read(directory.join("rootfs/database")).unwrap();
    assert!(database(&into) == database(&from));
    let template: Value =
        serde_saphyr::from_str(&std::fs::read_to_string(into.join("metadata.yaml")).unwrap()).unwrap();
    let expect =
        json!({"when": ["create"], "template": "issue.tpl", "mode": "0600", "properties": {"version": "1.10"}});
    assert_eq!(template["templates"]["/etc/issue"], expect);
}

#[test]
fn the_smallest_holes_are_filled() {
    let runs = vec![(0, 10), (11, 20), (50, 60), (61, 70), (71, 80)];
    assert_eq!(merge_extents(runs.clone(), 5), runs);
    assert_eq!(merge_extents(runs.clone(), 2), [(0, 20), (50, 80)]);
    assert_eq!(merge_extents(runs.clone(), 1), [(0, 80)]);
    assert_eq!(merge_extents(runs, 4).len(), 4, "also if holes are of the same size");
}

#[tokio::test]
async fn invalid_volumes_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = ImageStore::new(dir.path().join("images"));
    let view = TreeView::new(dir.path().join("none"), None, None);
    let error = store.publish(&HostRunner, view, publication(Compression::None), &Progress::new()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Host, "{error}");
    assert!(store.list().await.unwrap().is_empty());
    assert_eq!(std::fs::read_dir(dir.path().join("images")).unwrap().count(), 0, "no upload is left");
}

#[tokio::test]
async fn a_publication_that_does_not_fit_ends() {
    use nix::mount::{MntFlags, MsFlags, mount, umount2};
    let from = tempfile::tempdir().unwrap();
    let small = tempfile::tempdir().unwrap();
    std::fs::create_dir(from.path().join("rootfs")).unwrap();
    std::fs::write(from.path().join("rootfs/large"), vec![7; 8 << 20]).unwrap();
    if let Err(error) = mount(Some("none"), small.path(), Some("tmpfs"), MsFlags::empty(), Some("size=2m")) {
        basalt_facility::skip("images", &format!("no tmpfs can be mounted: {error}"));
        return;
    }
    let store = ImageStore::new(small.path());
    let view = TreeView::new(from.path().to_owned(), None, None);
    let ended = store.publish(&HostRunner, view, publication(Compression::None), &Progress::new()).await;
    let left = std::fs::read_dir(small.path()).unwrap().count();
    umount2(small.path(), MntFlags::MNT_DETACH).unwrap();
    assert_eq!((ended.unwrap_err().kind(), left), (ErrorKind::NoSpace, 0));
}
