use super::super::tarball::TarReader;
use super::*;

/// A member as archives store it.
fn member(path: &[u8], kind: u8, link: &[u8], size: u64) -> Member {
    let mut header = tar::Header::new_ustar();
    {
        let old = header.as_old_mut();
        old.name[..path.len()].copy_from_slice(path);
        old.linkname[..link.len()].copy_from_slice(link);
        old.linkflag = [kind];
    }
    header.set_size(size);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(0);
    header.set_cksum();
    TarReader::new(&header.as_bytes()[..]).next_member().unwrap().unwrap()
}

fn admit(rules: &mut Rules, path: &str, kind: u8, link: &str) -> Result<Action, Refusal> {
    rules.check_entry(ImagePart::Root, &member(path.as_bytes(), kind, link.as_bytes(), 0))
}

fn rules() -> Rules {
    Rules::new(Limits::default(), 1000)
}

#[test]
fn members_are_mapped_to_paths() {
    let mut unified = rules();
    let mut at =
        |path: &str, kind| unified.check_entry(ImagePart::Unified, &member(path.as_bytes(), kind, b"x", 0)).unwrap();
    assert_eq!(at("./metadata.yaml", b'0'), Action::Metadata);
    assert_eq!(at("rootfs/", b'5'), Action::Dir("rootfs".into()));
    assert_eq!(at("./rootfs//etc/./x", b'0'), Action::File("rootfs/etc/x".into()));
    assert_eq!(at("rootfs/l", b'2'), Action::Symlink("rootfs/l".into()));
    assert_eq!(at("rootfs/p", b'6'), Action::Fifo("rootfs/p".into()));
    assert_eq!(at("rootfs/dev/null", b'3'), Action::Skip);
    assert_eq!(at("rootfs/disk", b'4'), Action::Device("rootfs/disk".into()));
    assert_eq!(at("/rootfs/etc/y", b'0'), Action::File("rootfs/etc/y".into()));
    assert_eq!(at("templates/t", b'0'), Action::File("templates/t".into()));
    assert_eq!(at("README", b'0'), Action::Skip);
    assert_eq!(at("rootfs.img", b'0'), Action::Disk);
    let mut split = rules();
    assert_eq!(admit(&mut split, "./", b'5', ""), Ok(Action::Dir("rootfs".into())));
    assert_eq!(admit(&mut split, "metadata.yaml", b'0', ""), Ok(Action::File("rootfs/metadata.yaml".into())));
    let expect = Action::HardLink { path: "rootfs/h".into(), existing_path: "rootfs/metadata.yaml".into() };
    assert_eq!(admit(&mut split, "h", b'1', "./metadata.yaml"), Ok(expect));
}

#[test]
fn what_is_refused() {
    let long = "a/".repeat(49);
    for (path, kind, link) in [
        ("../x", b'0', ""),
        ("/../x", b'0', ""),
        ("a/../../x", b'0', ""),
        ("h", b'1', "/etc/shadow"),
        ("h", b'1', "../../etc/shadow"),
        ("h", b'1', "missing"),
        ("h", b'1', ""),
        ("l", b'2', ""),
    ] {
        assert!(admit(&mut rules(), path, kind, link).is_err(), "{path} -> {link}");
    }
    let mut deep = Rules::new(Limits { max_depth: 20, ..Limits::default() }, 1);
    assert!(admit(&mut deep, &long, b'5', "").is_err());
}

#[test]
fn the_last_member_with_a_path_counts() {
    let mut rules = rules();
    for kind in *b"20652" {
        admit(&mut rules, "a", kind, "/etc").unwrap();
    }
    for (path, kind) in [("a/passwd", b'0'), ("a/b/c", b'5')] {
        assert!(admit(&mut rules, path, kind, "x").is_err(), "{path} is below a link");
    }
    // A directory that was only implied counts as one.
    admit(&mut rules, "d/e/f", b'0', "").unwrap();
    for directory in ["d", "d/e"] {
        admit(&mut rules, directory, b'5', "").unwrap();
        assert!(admit(&mut rules, directory, b'2', "/etc").is_err(), "{directory} has content");
        assert!(admit(&mut rules, "h", b'1', directory).is_err());
    }
    assert_eq!(admit(&mut rules, "d/e/f", b'1', "d/e/f"), Ok(Action::Skip), "a link to itself");
    // Links to a device that was left out.
    admit(&mut rules, "null", b'3', "").unwrap();
    assert_eq!(admit(&mut rules, "null2", b'1', "null"), Ok(Action::Skip));
    assert_eq!(admit(&mut rules, "null3", b'1', "null2"), Ok(Action::Skip));
}

#[test]
fn the_root_is_a_directory() {
    for (part, path) in [(ImagePart::Root, "./"), (ImagePart::Unified, "rootfs"), (ImagePart::Unified, "templates")] {
        for kind in *b"01236" {
            let mut rules = rules();
            rules.check_entry(part, &member(path.as_bytes(), b'5', b"", 0)).unwrap();
            assert!(rules.check_entry(part, &member(path.as_bytes(), kind, b"/", 0)).is_err(), "{path} of type {kind}");
        }
    }
}

#[test]
fn hard_links_stay_in_their_tree() {
    let mut rules = rules();
    rules.check_entry(ImagePart::Unified, &member(b"metadata.yaml", b'0', b"", 0)).unwrap();
    rules.check_entry(ImagePart::Unified, &member(b"templates/t", b'0', b"", 0)).unwrap();
    for link in [&b"metadata.yaml"[..], b"templates/t"] {
        assert!(rules.check_entry(ImagePart::Unified, &member(b"rootfs/h", b'1', link, 0)).is_err());
    }
    assert!(rules.check_entry(ImagePart::Unified, &member(b"templates/l", b'2', b"/etc/shadow", 0)).is_err());
    assert!(rules.check_entry(ImagePart::Unified, &member(b"templates/l", b'1', b"templates/t", 0)).is_ok());
}

#[test]
fn bombs() {
    let limits = Limits { max_entries: 2, ..Limits::default() };
    let mut few = Rules::new(limits, 1);
    admit(&mut few, "a", b'0', "").unwrap();
    admit(&mut few, "b", b'0', "").unwrap();
    assert_eq!(admit(&mut few, "c", b'0', ""), Err(Refusal::TooManyEntries(2)));
    let limits = Limits { max_compression_ratio: 10, ratio_exempt_bytes: 50, max_bytes: 500, ..Limits::default() };
    let mut dense = Rules::new(limits, 10);
    dense.check_entry(ImagePart::Root, &member(b"a", b'0', b"", 60)).unwrap();
    assert_eq!(dense.check_entry(ImagePart::Root, &member(b"b", b'0', b"", 41)), Err(Refusal::TooLarge(100)));
    let mut full = Rules::new(limits, 1000);
    assert_eq!(full.check_entry(ImagePart::Root, &member(b"b", b'0', b"", 501)), Err(Refusal::NoSpace(500)));
}
