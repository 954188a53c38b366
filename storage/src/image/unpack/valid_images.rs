//! Tests with images from common archivers. Each must be accepted, and unpack to the tree that it was made from.

use basalt_runtime::{CommandRunner, HostRunner, Invocation};

use super::super::{ImageFiles, ImageStore};
use super::*;
use crate::confined::{Node, Visit};
use crate::image::Limits;

/// Script that creates the tree to pack, in `$PWD`.
const MAKE_TREE_SCRIPT: &str = r"
umask 022
mkdir -p rootfs/bin rootfs/dev rootfs/empty rootfs/etc rootfs/lib/udev/devices rootfs/var/log rootfs/run templates
printf 'architecture: x86_64\nproperties: {release: 22.10}\n' > metadata.yaml
echo '{{ name }}' > templates/hostname.tpl
ln templates/hostname.tpl templates/name.tpl
echo su > rootfs/bin/su; chown 5:70000 rootfs/bin/su; chmod 4755 rootfs/bin/su; ln rootfs/bin/su rootfs/bin/again
ln -s ../../../../etc/passwd rootfs/etc/link
ln rootfs/etc/link rootfs/etc/link2
echo issue > rootfs/etc/issue; touch -d @1000000 rootfs/etc/issue
echo x > 'rootfs/etc/ä name with blanks'
echo x > rootfs/etc/$(printf 'long%.0s' $(seq 40))
mkfifo rootfs/run/pipe
mknod rootfs/dev/null c 1 3
mknod rootfs/lib/udev/devices/null c 1 3; ln rootfs/lib/udev/devices/null rootfs/lib/udev/devices/null2
printf middle | dd of=rootfs/var/log/lastlog bs=1M seek=2 2> dd.log; truncate -s 5M rootfs/var/log/lastlog
";

const ALL_PARTS: &str = "metadata.yaml templates rootfs";

/// Pairs of a required program and a shell command that writes the image to `$OUT`. `$ALL` lists the image's parts.
const ARCHIVES: &[(&str, &str)] = &[
    ("tar", "tar -cf $OUT $ALL"),
    ("tar", "tar -cf $OUT ."),
    ("tar", "tar -cf $OUT rootfs templates metadata.yaml"),
    ("tar", "tar -czf $OUT $ALL"),
    ("bzip2", "tar -cjf $OUT $ALL"),
    ("xz", "tar -cJf $OUT $ALL"),
    ("xz", "tar --lzma -cf $OUT $ALL"),
    ("zstd", "tar --zstd -cf $OUT $ALL"),
    // Formats. The oldest ones cannot represent some names and types.
    ("tar", "tar --format=gnu -cf $OUT $ALL"),
    ("tar", "tar --format=oldgnu -cf $OUT $ALL"),
    ("tar", "tar --format=posix -cf $OUT $ALL"),
    ("tar", "rm rootfs/etc/long*; tar --format=ustar -cf $OUT $ALL"),
    ("tar", "rm -r rootfs/etc/long* rootfs/run/pipe rootfs/dev/* rootfs/lib; tar --format=v7 -cf $OUT $ALL"),
    // Sparse files: a hole of 100 GB, as in the lastlog of a system with directory service users.
    ("tar", "truncate -s 100G rootfs/var/log/lastlog; tar -S -cf $OUT $ALL"),
    ("tar", "truncate -s 100G rootfs/var/log/lastlog; tar -S --format=posix -czf $OUT $ALL"),
    ("tar", "truncate -s 100G rootfs/hole; tar --sparse-version=0.0 --format=posix -S -cf $OUT $ALL"),
    ("tar", "truncate -s 100G rootfs/hole; tar --sparse-version=0.1 --format=posix -S -cf $OUT $ALL"),
    ("tar", "truncate -s 100G rootfs/hole; tar --sparse-version=1.0 --format=posix -S -cf $OUT $ALL"),
    // Labels and incremental backups.
    ("tar", "tar -V 'My image' -cf $OUT $ALL"),
    ("tar", "tar -V 'My image' --format=posix -cf $OUT $ALL"),
    ("tar", "tar --listed-incremental=state -cf $OUT $ALL"),
    ("tar", "tar --listed-incremental=state --format=posix -cf $OUT $ALL"),
    ("tar", "tar -G -cf $OUT $ALL"),
    // Absolute names.
    ("tar", "tar -P --transform='s,^,/,S' -cf $OUT $ALL"),
    ("tar", "tar -P --transform='s,^,//./,S' -cf $OUT $ALL"),
    // Appended and repeated entries: the last entry for a path takes effect.
    ("tar", "tar -cf $OUT $ALL; echo newer > rootfs/etc/issue; tar -rf $OUT rootfs/etc/issue"),
    ("tar", "tar -cf $OUT $ALL; echo 'architecture: riscv64' > metadata.yaml; tar -rf $OUT metadata.yaml"),
    ("tar", "tar -cf $OUT $ALL; rm rootfs/etc/link; echo file > rootfs/etc/link; tar -rf $OUT rootfs/etc"),
    ("tar", "tar -cf $OUT $ALL; rm rootfs/etc/link; mkdir rootfs/etc/link; tar -rf $OUT rootfs/etc"),
    ("tar", "tar -cf $OUT $ALL; rmdir rootfs/empty; ln -s / rootfs/empty; tar -rf $OUT rootfs/empty"),
    ("tar", "tar -cf $OUT $ALL; touch -d 2100-01-01 rootfs/bin/su; tar -uf $OUT $ALL"),
    ("tar", "tar -cf $OUT $ALL rootfs/bin/su rootfs/etc rootfs"),
    // Concatenated archives.
    ("tar", "tar -cf $OUT metadata.yaml; tar -cf a rootfs; tar -cf b templates; tar -Af $OUT a b"),
    ("tar", "tar -cf a metadata.yaml templates; tar -cf b rootfs; cat a b > $OUT"),
    ("tar", "tar -czf a metadata.yaml templates; tar -czf b rootfs; cat a b > $OUT"),
    // Attributes, blocking factors, reproducible archives, lists of files.
    ("tar", "tar --xattrs --acls --selinux -cf $OUT $ALL"),
    ("tar", "tar -b 1 -cf $OUT $ALL"),
    ("tar", "tar -b 500 -cf $OUT $ALL"),
    ("tar", "tar --hard-dereference --numeric-owner --sort=name -cf $OUT $ALL"),
    (
        "tar",
        "tar --format=posix --pax-option=exthdr.name=%d/PaxHeaders/%f,delete=atime,delete=ctime,comment:=x -cf $OUT $ALL",
    ),
    ("tar", "find $ALL -print0 | tar --null --no-recursion -T - -cf $OUT"),
    // Other programs.
    ("busybox", "busybox tar -cf $OUT $ALL"),
    ("bsdtar", "bsdtar -cf $OUT $ALL"),
    ("bsdtar", "bsdtar -czf - $ALL | cat > $OUT"),
    ("bsdtar", "bsdtar --format=gnutar -cf $OUT $ALL"),
    ("bsdtar", "bsdtar --format=pax -cJf $OUT $ALL"),
    ("cpio", "rm rootfs/etc/long*; find $ALL | cpio --quiet -o -H ustar > $OUT"),
    (
        "python3",
        "python3 -c 'import sys, tarfile; t = tarfile.open(sys.argv[1], \"w:gz\"); [t.add(p) for p in sys.argv[2:]]; t.close()' $OUT $ALL",
    ),
];

/// Like [`ARCHIVES`], for split images, whose second file is `$OUT.root`.
const SPLIT_ARCHIVES: &[(&str, &str)] = &[
    ("tar", "tar -cJf $OUT metadata.yaml templates; tar -C rootfs -cJf $OUT.root ."),
    ("tar", "tar -cf $OUT metadata.yaml templates; cd rootfs; tar -czf $OUT.root *"),
    ("tar", "tar -cf $OUT metadata.yaml templates; tar -P --transform='s,^rootfs,,S' -cf $OUT.root rootfs/*"),
    ("mksquashfs", "tar -cf $OUT metadata.yaml templates; mksquashfs rootfs $OUT.root -quiet -no-progress > log"),
];

async fn sh(directory: &Path, out: &Path, script: &str) -> String {
    let command = Invocation::new("sh").args(["-ec", script]).directory(directory);
    let command = command.env("OUT", out.to_string_lossy()).env("ALL", ALL_PARTS);
    HostRunner.run(command).await.unwrap_or_else(|error| panic!("{script}: {error}")).stdout_text()
}

/// Describes each file of a tree with the attributes that an image preserves. Omits the times of directories, which the
/// scripts change. A file of more than 10 MiB, which is sparse, is described by its size instead of a checksum.
fn describe_tree(tree: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    let mut describe_node = |path: &Path, node: &Node, visit: Visit| {
        let attributes = node.attributes();
        let content = match attributes.kind {
            NodeKind::File if attributes.size > 10 << 20 => {
                format!("{} bytes, {}", attributes.size, attributes.modified.0)
            }
            NodeKind::File => {
                format!("{:x}, {}", crc32fast::hash(&std::fs::read(tree.join(path))?), attributes.modified.0)
            }
            NodeKind::Symlink => format!("{:?}", node.link_target()?),
            NodeKind::Dir | NodeKind::Fifo => String::new(),
            NodeKind::Socket | NodeKind::CharDevice | NodeKind::BlockDevice => return Ok(()),
        };
        if visit == Visit::Enter {
            lines.push(format!(
                "{path:?} {:?} {:o} {}:{} {content}",
                attributes.kind, attributes.mode, attributes.uid, attributes.gid
            ));
        }
        Ok::<_, io::Error>(())
    };
    Tree::open(tree).unwrap().walk(&mut describe_node).unwrap();
    lines
}

/// Makes an image with `script`, imports and unpacks it, and compares the result with the original tree.
async fn check_accepted(script: &str, is_split: bool) -> Result<(), Error> {
    let dir = tempfile::tempdir().unwrap();
    let [source_tree, unpacked_tree, image_path] = ["from", "into", "image"].map(|name| dir.path().join(name));
    std::fs::create_dir(&source_tree).unwrap();
    std::fs::create_dir(&unpacked_tree).unwrap();
    sh(&source_tree, &image_path, &format!("{MAKE_TREE_SCRIPT}\n{script}")).await;
    let store = ImageStore::new(dir.path().join("store"));
    let mut import = store.begin_import().await.unwrap();
    import.write(&std::fs::read(&image_path).unwrap()).await.unwrap();
    if is_split {
        import.start_rootfs().await.unwrap();
        import.write(&std::fs::read(dir.path().join("image.root")).unwrap()).await.unwrap();
    }
    let info = import.finish(None).await?;
    // One script replaces `metadata.yaml` with a file that has another architecture and no release.
    let expected = if script.contains("riscv64") { ("riscv64", None) } else { ("x86_64", Some("22.10")) };
    assert_eq!((info.architecture.as_str(), info.properties.get("release").map(String::as_str)), expected, "{script}");
    let files: ImageFiles = store.get(&info.fingerprint).await.unwrap().unwrap();
    let limits = Limits { max_bytes: 256 << 20, ..Limits::default() };
    let job = UnpackJob {
        error_context: "pool test",
        files: &files,
        target: &unpacked_tree,
        limits,
        progress: &Progress::new(),
    };
    unpack(&HostRunner, job).await?;
    for part in ["rootfs", "templates"] {
        assert_eq!(describe_tree(&unpacked_tree.join(part)), describe_tree(&source_tree.join(part)), "{script}");
    }
    let devices = sh(&unpacked_tree, &image_path, "find . -type b -o -type c").await;
    assert_eq!(devices, "", "{script}");
    Ok(())
}

#[tokio::test]
async fn images_of_common_archivers_are_accepted() {
    if !nix::unistd::geteuid().is_root() {
        return basalt_facility::skip(module_path!(), "owners can only be set by root");
    }
    let cases =
        ARCHIVES.iter().map(|archive| (archive, false)).chain(SPLIT_ARCHIVES.iter().map(|archive| (archive, true)));
    let mut failures = Vec::new();
    for ((program, script), is_split) in cases {
        if HostRunner.run(Invocation::new("which").arg(*program)).await.is_err() {
            basalt_facility::skip(module_path!(), &format!("{program} is not installed"));
        } else if let Err(error) = check_accepted(script, is_split).await {
            failures.push(format!("{script}: {error}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn a_later_part_of_a_multi_volume_archive_is_refused_with_that_reason() {
    let dir = tempfile::tempdir().unwrap();
    let make_random_file = "head -c 300000 /dev/urandom > noise; ";
    for format in ["gnu", "posix"] {
        let script =
            format!("{make_random_file} tar --format={format} -M -L 100 -cf a -f b -f c -f d noise; cat b > $OUT");
        let image_path = dir.path().join(format);
        sh(dir.path(), &image_path, &script).await;
        let store = ImageStore::new(dir.path().join("store"));
        let mut import = store.begin_import().await.unwrap();
        import.write(&std::fs::read(&image_path).unwrap()).await.unwrap();
        let message = import.finish(None).await.unwrap_err().to_string();
        assert!(message.contains("multi-volume"), "{format}: {message}");
    }
}
