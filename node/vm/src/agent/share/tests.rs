use super::*;

fn keys() -> Keys {
    let directory = tempfile::tempdir().unwrap();
    Keys::load_or_make(directory.path()).unwrap()
}

fn me() -> (u32, u32) {
    (nix::unistd::getuid().as_raw(), nix::unistd::getgid().as_raw())
}

/// Inodes by path within the directory: a file that is written again gets another one.
fn files(directory: &Path) -> BTreeMap<PathBuf, u64> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let entry = entry.unwrap();
        if entry.file_type().unwrap().is_dir() {
            let below = files(&entry.path()).into_iter();
            found.extend(below.map(|(path, inode)| (Path::new(&entry.file_name()).join(path), inode)));
        } else {
            found.insert(entry.file_name().into(), entry.metadata().unwrap().ino());
        }
    }
    found
}

#[test]
fn a_share_is_written_once() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let program = directory.path().join("lxd-agent");
    std::fs::write(&program, "agent").unwrap();
    let at = directory.path().join("config");
    let rendered = BTreeMap::from([("hostname.tpl".to_owned(), b"c1\n".to_vec())]);
    let templates = Some(Templates { metadata: b"templates: {}", rendered: &rendered });
    let share = Share {
        agent_program: &program,
        keys: &keys,
        templates,
        mounts: &[],
        interfaces: &[],
        has_guest_api: true,
        engine_uid_and_gid: me(),
    };
    share.write(&at).unwrap();
    let first = files(&at);
    assert_eq!(std::fs::read(at.join("incus-agent")).unwrap(), b"agent");
    assert_eq!(std::fs::read(at.join("files/hostname.tpl.out")).unwrap(), b"c1\n");
    assert_eq!(at.join("agent.key").metadata().unwrap().mode() & 0o777, 0o400);
    assert_eq!(at.metadata().unwrap().mode() & 0o777, 0o700);
    share.write(&at).unwrap();
    assert_eq!(files(&at), first);
    for offered in [true, false] {
        let access = GuestApiSettings::new(&keys, offered);
        assert_eq!(read_guest_api_access(&at).unwrap() == access, offered, "as written before");
        write_access(&at, &access).unwrap();
        assert_eq!(read_guest_api_access(&at), Some(access));
    }

    // The next start: no templates are due, and the host has the other agent.
    std::fs::rename(&program, directory.path().join("incus-agent")).unwrap();
    let program = directory.path().join("incus-agent");
    std::fs::write(&program, "newer").unwrap();
    let share = Share { agent_program: &program, templates: None, ..share };
    share.write(&at).unwrap();
    assert_eq!(std::fs::read(at.join("lxd-agent")).unwrap(), b"newer");
    assert!(std::fs::read_dir(at.join("files")).unwrap().next().is_none());
}

#[test]
fn a_guest_that_reboots_keeps_its_files() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    let program = directory.path().join("lxd-agent");
    std::fs::write(&program, "agent").unwrap();
    let at = directory.path().join("config");
    let metadata = b"properties: {release: 22.10}\ntemplates:\n  /etc/hostname: {template: hostname.tpl}\n  \
                     /var/lib/cloud/seed/user-data: {template: seed.tpl}\n";
    let rendered = ["hostname.tpl", "seed.tpl"].map(|name| (name.to_owned(), b"c1\n".to_vec())).into();
    let templates = Some(Templates { metadata, rendered: &rendered });
    Share {
        agent_program: &program,
        keys: &keys,
        templates,
        mounts: &[],
        interfaces: &[],
        has_guest_api: true,
        engine_uid_and_gid: me(),
    }
    .write(&at)
    .unwrap();
    for began in [false, true] {
        mark_templates_written(&at, began).unwrap();
        let text = std::fs::read_to_string(at.join("files/metadata.yaml")).unwrap();
        let kept: Value = serde_saphyr::from_str(&text).unwrap();
        let name = &kept["templates"]["/etc/hostname"];
        let seed = &kept["templates"]["/var/lib/cloud/seed/user-data"];
        assert_eq!(name["template"], "hostname.tpl");
        assert_eq!(name["create_only"] == true, began, "an agent that has not begun has not written it");
        assert_eq!(seed["create_only"], true);
        assert_eq!(kept["properties"]["release"], "22.10");
    }
    assert!(at.join("files/hostname.tpl.out").exists());
    // Without templates there is nothing to update.
    mark_templates_written(directory.path(), true).unwrap();
}

#[test]
fn templates_stay_in_their_directory() {
    let directory = tempfile::tempdir().unwrap();
    let keys = keys();
    for bad in ["../agent.key", "/etc/passwd", "a/b", "..", ""] {
        let rendered = BTreeMap::from([(bad.to_owned(), Vec::new())]);
        let templates = Some(Templates { metadata: b"", rendered: &rendered });
        let program = Path::new("/bin/true");
        let share = Share {
            agent_program: program,
            keys: &keys,
            templates,
            mounts: &[],
            interfaces: &[],
            has_guest_api: true,
            engine_uid_and_gid: me(),
        };
        assert!(matches!(share.write(directory.path()), Err(ShareError::InvalidTemplateName(_))), "{bad:?}");
    }
}
