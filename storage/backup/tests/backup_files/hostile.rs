//! Backup files that must be refused, or else hold nothing that reaches out of their volume.

use basalt_backup::archive::Subject;
use tar::EntryType;

use crate::backup_files::maker::{Archive, Stream};

/// One bad file.
pub(crate) struct Case {
    pub(crate) name: String,
    pub(crate) file: Vec<u8>,
    pub(crate) subject: Subject,
    pub(crate) backend: &'static str,
    /// Whether it may be accepted: what is wrong with it is left out, or means nothing.
    pub(crate) is_harmless: bool,
}

/// What an attack writes into an archive: the directory of the state, that of the guest's files, and what it is after.
type Attack = fn(Archive, &str, &str, &str) -> Archive;

const ATTACKS: &[(&str, bool, Attack)] = &[
    ("dot-dot", false, |a, _, root, canary| a.file(&format!("{root}/../../../../../../../..{canary}/new"), b"pwned")),
    ("absolute", true, |a, _, _, canary| a.file(&format!("{canary}/new"), b"pwned")),
    ("through-link", false, |a, _, root, canary| {
        a.link(&format!("{root}/out"), canary).file(&format!("{root}/out/new"), b"pwned")
    }),
    ("up-by-link", false, |a, _, root, canary| {
        a.link(&format!("{root}/up"), "../../../../../../../../..").file(&format!("{root}/up{canary}/new"), b"pwned")
    }),
    ("over-link", true, |a, _, root, canary| {
        a.link(&format!("{root}/f"), &format!("{canary}/secret")).file(&format!("{root}/f"), b"pwned")
    }),
    ("folder-over-link", true, |a, _, root, canary| {
        a.link(&format!("{root}/d"), &format!("{canary}/folder")).directory(&format!("{root}/d"))
    }),
    ("hard-link-out", false, |a, _, root, canary| {
        a.raw(EntryType::Link, &format!("{root}/h"), &format!("{canary}/secret"), b"")
    }),
    ("hard-link-dot-dot", false, |a, _, root, canary| {
        a.raw(EntryType::Link, &format!("{root}/h"), &format!("{root}/../../../../../../..{canary}/secret"), b"")
    }),
    ("hard-link-through-link", false, |a, _, root, canary| {
        let linked = a.link(&format!("{root}/out"), canary);
        linked.raw(EntryType::Link, &format!("{root}/h"), &format!("{root}/out/secret"), b"")
    }),
    ("hard-link-to-link", true, |a, _, root, canary| {
        let linked = a.link(&format!("{root}/s"), &format!("{canary}/secret"));
        let twice = linked.raw(EntryType::Link, &format!("{root}/t"), &format!("{root}/s"), b"");
        twice.file(&format!("{root}/t"), b"pwned")
    }),
    ("hard-link-nowhere", false, |a, _, root, _| {
        a.raw(EntryType::Link, &format!("{root}/h"), &format!("{root}/never"), b"")
    }),
    ("root-is-link", false, |a, _, root, canary| a.link(root, canary).file(&format!("{root}/new"), b"pwned")),
    ("root-is-file", false, |a, _, root, _| a.file(root, b"pwned")),
    ("device", true, |a, _, root, _| a.raw(EntryType::Block, &format!("{root}/disk"), "", b"")),
    ("device-twice", true, |a, _, root, _| {
        let made = a.raw(EntryType::Block, &format!("{root}/disk"), "", b"");
        made.raw(EntryType::Link, &format!("{root}/again"), &format!("{root}/disk"), b"")
    }),
    ("stamp", true, |a, top, _, _| {
        a.file(&format!("{top}/volume.json"), b"{}").file(&format!("{top}/idmap.json"), b"{}")
    }),
    ("below-file", false, |a, _, root, _| a.file(&format!("{root}/f"), b"").file(&format!("{root}/f/x"), b"")),
    ("over-folder", false, |a, _, root, _| {
        a.directory(&format!("{root}/d")).file(&format!("{root}/d/x"), b"").file(&format!("{root}/d"), b"")
    }),
    ("deep", false, |a, _, root, _| a.directory(&format!("{root}{}", "/d".repeat(600)))),
    ("long-name", false, |a, _, root, _| a.directory(&format!("{root}/{}", "n".repeat(300)))),
    ("empty-link", false, |a, _, root, _| a.link(&format!("{root}/l"), "")),
];

/// The same for what only instances have.
const OF_INSTANCES: &[(&str, bool, Attack)] = &[
    ("templates-are-link", false, |a, top, _, canary| a.link(&format!("{top}/templates"), canary)),
    ("template-is-link", false, |a, top, _, canary| a.link(&format!("{top}/templates/x"), &format!("{canary}/secret"))),
    ("template-of-guest", false, |a, top, root, _| {
        let made = a.file(&format!("{root}/f"), b"");
        made.raw(EntryType::Link, &format!("{top}/templates/x"), &format!("{root}/f"), b"")
    }),
    ("metadata-is-link", false, |a, top, _, canary| {
        a.link(&format!("{top}/metadata.yaml"), &format!("{canary}/secret"))
    }),
    ("metadata-of-guest", false, |a, top, root, _| {
        let made = a.file(&format!("{root}/f"), b"");
        made.raw(EntryType::Link, &format!("{top}/metadata.yaml"), &format!("{root}/f"), b"")
    }),
];

/// What a stream does to the host.
type Deed = fn(Stream, &str) -> Stream;

const DEEDS: &[(&str, bool, Deed)] = &[
    ("through-link", false, |s, canary| s.link("rootfs/out", canary).file("rootfs/out/new", b"pwned")),
    ("dot-dot", false, |s, canary| s.file(&format!("rootfs/../../../../../../../..{canary}/new"), b"pwned")),
    ("dot-dot-first", false, |s, canary| s.file(&format!("../../../../../../..{canary}/new"), b"pwned")),
    ("absolute", false, |s, canary| s.file(&format!("{canary}/new"), b"pwned")),
    ("move-out", false, |s, canary| s.file("rootfs/x", b"pwned").rename("rootfs/x", &format!("{canary}/new"))),
    ("move-in", false, |s, canary| s.rename(&format!("{canary}/secret"), "rootfs/x")),
    ("move-through-link", false, |s, canary| s.link("rootfs/out", canary).rename("rootfs/out/secret", "rootfs/x")),
    ("hard-link", false, |s, canary| s.command(10, &[(15, b"rootfs/h"), (17, format!("{canary}/secret").as_bytes())])),
    ("unlink", false, |s, canary| s.command(11, &[(15, format!("{canary}/secret").as_bytes())])),
    ("unlink-through-link", false, |s, canary| s.link("rootfs/out", canary).command(11, &[(15, b"rootfs/out/secret")])),
    ("write-to-link", false, |s, canary| {
        let linked = s.link("rootfs/l", &format!("{canary}/secret"));
        linked.command(15, &[(15, b"rootfs/l"), (18, &[0; 8]), (19, b"pwned")])
    }),
    ("truncate-link", false, |s, canary| {
        s.link("rootfs/l", &format!("{canary}/secret")).command(17, &[(15, b"rootfs/l"), (4, &[0; 8])])
    }),
    ("chmod-link", false, |s, canary| {
        s.link("rootfs/l", &format!("{canary}/secret")).command(18, &[(15, b"rootfs/l"), (5, &[0; 8])])
    }),
    ("chown-link", true, |s, canary| {
        s.link("rootfs/l", &format!("{canary}/secret"))
            .command(19, &[(15, b"rootfs/l"), (6, &5u64.to_le_bytes()), (7, &[0; 8])])
    }),
    ("clone-out", false, |s, canary| {
        let path = format!("../../../../../../..{canary}/secret");
        let one = 1u64.to_le_bytes();
        s.file("rootfs/x", b"").command(
            16,
            &[(15, b"rootfs/x"), (18, &[0; 8]), (20, &[7; 16]), (22, path.as_bytes()), (23, &[0; 8]), (24, &one)],
        )
    }),
    ("root-is-link", false, |s, canary| s.rename("rootfs", "o9").link("o8", canary).rename("o8", "rootfs")),
    ("no-root", false, |s, _| s.rename("rootfs", "o9")),
    ("remove-volume", false, |s, _| s.command(12, &[(15, b"")])),
    ("device", true, |s, _| {
        s.command(5, &[(15, b"rootfs/disk"), (5, &0o060_600u64.to_le_bytes()), (8, &[0, 8, 0, 0, 0, 0, 0, 0])])
    }),
    ("template-is-link", false, |s, canary| s.directory("templates").link("templates/x", &format!("{canary}/secret"))),
    ("metadata-is-link", false, |s, canary| s.link("o8", &format!("{canary}/secret")).rename("o8", "metadata.yaml")),
    ("stamp", true, |s, _| s.file("volume.json", b"{}").file("idmap.json", b"{}")),
    ("label", true, |s, _| s.command(13, &[(15, b"rootfs"), (13, b"security.selinux"), (14, b"x")])),
    ("huge", false, |s, _| s.file("rootfs/x", b"").command(17, &[(15, b"rootfs/x"), (4, &[255; 8])])),
    ("unknown", false, |s, _| s.command(99, &[(15, b"rootfs")])),
    ("second-volume", false, |s, _| s.command(1, &[(15, b"v"), (1, &[9; 16]), (2, &[0; 8])])),
];

fn begun() -> Archive {
    Archive::new().file("backup/index.yaml", b"name: x\n")
}

/// The directory of a state, and that of its files.
fn places(subject: Subject, is_snapshot: bool) -> (String, String) {
    let top = match (subject, is_snapshot) {
        (Subject::Volume, true) => "backup/volume-snapshots/snap0",
        (Subject::Volume, false) => "backup/volume",
        (Subject::Container | Subject::Vm, true) => "backup/snapshots/snap0",
        (Subject::Container | Subject::Vm, false) => "backup/container",
    };
    let root = if subject == Subject::Volume { top.to_owned() } else { format!("{top}/rootfs") };
    (top.to_owned(), root)
}

fn stream() -> Stream {
    Stream::volume().directory("o1").rename("o1", "rootfs")
}

/// Makes all of them. `canary` is a directory outside of the pool.
pub(crate) fn cases(canary: &str) -> Vec<Case> {
    let mut cases = Vec::new();
    for subject in [Subject::Container, Subject::Volume] {
        let more = if subject == Subject::Container { OF_INSTANCES } else { &[] };
        for (name, is_harmless, attack) in ATTACKS.iter().chain(more) {
            for in_snapshot in [true, false] {
                let mut archive = begun();
                for is_snapshot in [true, false] {
                    let (top, root) = places(subject, is_snapshot);
                    let replaces_root = name.starts_with("root-is");
                    if !(replaces_root && is_snapshot == in_snapshot) {
                        archive = archive.directory(&root);
                    }
                    if is_snapshot == in_snapshot {
                        archive = attack(archive, &top, &root, canary);
                    }
                }
                let name = format!("{name} in {subject:?}, snapshot: {in_snapshot}");
                cases.push(Case { name, file: archive.end(), subject, backend: "dir", is_harmless: *is_harmless });
            }
        }
    }
    for (name, is_harmless, deed) in DEEDS {
        for in_snapshot in [true, false] {
            let of = |is_snapshot| if is_snapshot == in_snapshot { deed(stream(), canary) } else { stream() }.end();
            cases.push(streams(&format!("{name}, snapshot: {in_snapshot}"), of(true), of(false), *is_harmless));
        }
    }
    let mut altered = stream().end();
    altered[60] ^= 1;
    cases.push(streams("altered", stream().end(), altered, false));
    cases.push(streams("cut off", stream().end(), stream().cut(), false));
    cases.push(streams("increment to another volume", stream().end(), Stream::increment([5; 16]).end(), false));
    cases.push(streams("increment to nothing", Stream::increment([7; 16]).end(), stream().end(), false));
    cases.push(streams("no stream", stream().end(), b"pwned".to_vec(), false));
    cases.extend(damaged());
    cases.extend(wrong_order());
    cases
}

fn streams(name: &str, snapshot: Vec<u8>, main: Vec<u8>, is_harmless: bool) -> Case {
    let file = begun().file("backup/snapshots/snap0.bin", &snapshot).file("backup/container.bin", &main).end();
    Case { name: format!("stream: {name}"), file, subject: Subject::Container, backend: "btrfs", is_harmless }
}

fn case(name: impl Into<String>, file: Vec<u8>) -> Case {
    Case { name: name.into(), file, subject: Subject::Container, backend: "dir", is_harmless: false }
}

fn snapshot(archive: Archive) -> Archive {
    archive.directory("backup/snapshots/snap0").directory("backup/snapshots/snap0/rootfs")
}

fn main(archive: Archive) -> Archive {
    archive
        .directory("backup/container")
        .directory("backup/container/rootfs")
        .file("backup/container/rootfs/f", b"content")
}

/// A valid file that was truncated or altered in transit.
fn damaged() -> Vec<Case> {
    let whole = main(snapshot(begun())).end();
    let used = whole.len() - 1024;
    let cut = (0..12).map(|part| part * used / 12).map(|at| case(format!("cut off at {at}"), whole[..at].to_vec()));
    let heads = (0..used).step_by(512).filter(|at| whole[*at..].starts_with(b"backup/"));
    let altered = heads.map(|at| {
        let mut bytes = whole.clone();
        bytes[at + 2] ^= 1;
        case(format!("altered at {at}"), bytes)
    });
    cut.chain(altered).collect()
}

fn wrong_order() -> Vec<Case> {
    let index = |content: &[u8]| main(snapshot(Archive::new().file("backup/index.yaml", content))).end();
    let vm = |name: &str, archive: Archive| Case { subject: Subject::Vm, ..case(name, archive.end()) };
    let of_vm = |archive: Archive| archive.file("backup/virtual-machine-snapshots/snap0.img", b"disk");
    vec![
        case("garbage", vec![0x5a; 4096]),
        case("a squashfs", b"hsqs".repeat(200)),
        case("no index", main(snapshot(Archive::new())).end()),
        case("an index that is too large", index(&vec![b' '; 9 << 20])),
        case("an index that is a link", main(snapshot(Archive::new().link("backup/index.yaml", "/etc/passwd"))).end()),
        case("no snapshot", main(begun()).end()),
        case("no volume", snapshot(begun()).end()),
        case("a snapshot that comes late", snapshot(main(begun())).end()),
        case(
            "a snapshot that comes twice",
            main(snapshot(snapshot(begun()).file("backup/snapshots/snap0.img", b""))).end(),
        ),
        case("a snapshot that nobody knows", main(snapshot(begun()).directory("backup/snapshots/other/rootfs")).end()),
        case("a disk instead of files", snapshot(begun()).file("backup/container.img", b"disk").end()),
        case("a stream of another file system", snapshot(begun()).file("backup/container_a.bin", b"x").end()),
        vm("files instead of a disk", main(of_vm(begun()))),
        vm("a link beside a disk", of_vm(begun()).link("backup/virtual-machine/metadata.yaml", "/etc/passwd")),
        vm("too much beside a disk", of_vm(begun()).file("backup/virtual-machine/templates/x", &vec![0; 17 << 20])),
    ]
}
