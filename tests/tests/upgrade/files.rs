//! Compares the files that the API returns with those that a release stored.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use basalt_tests::api::Api;
use serde_json::Value;

/// Which symbolic links are read. Most files of the containers are links to BusyBox, and each request starts a process.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Links {
    All,
    /// Of the others, only the names are compared.
    OneForEachTarget,
}

/// Compares the files of an instance with the tree that the release stored.
pub(super) fn has_files(api: &Api, instance: &str, tree: &Path, links: Links) {
    let mut targets = BTreeSet::new();
    let devices = api.get(&format!("/1.0/instances/{instance}")).unwrap()["expanded_devices"].clone();
    let disks = devices.as_object().unwrap().values().filter(|device| device["type"] == "disk");
    let mount_points: Vec<&Path> = disks.filter_map(|disk| disk["path"].as_str()).map(Path::new).collect();
    let get = |path: &Path| {
        let url = format!("/1.0/instances/{instance}/files?path=/{}", path.display());
        api.call("GET", &url, &Value::Null).unwrap()
    };
    let mut directories = vec![PathBuf::new()];
    let mut count = 0;
    while let Some(directory) = directories.pop() {
        let mut names: Vec<String> = Vec::new();
        for entry in std::fs::read_dir(tree.join(&directory)).unwrap() {
            let name = entry.unwrap().file_name();
            let path = directory.join(&name);
            names.push(name.into_string().unwrap());
            // What is there belongs to another disk.
            if mount_points.contains(&Path::new("/").join(&path).as_path()) {
                continue;
            }
            if tree.join(&path).symlink_metadata().unwrap().is_dir() {
                directories.push(path.clone());
            }
            // A named pipe cannot be read; the list of its directory shows that it is there.
            if let Some(file) = StoredFile::read(&tree.join(&path)) {
                count += 1;
                if links == Links::OneForEachTarget && file.kind == "symlink" && !targets.insert(file.content.clone()) {
                    continue;
                }
                let answer = get(&path);
                let header = |name: &str| answer.header(name).unwrap_or_default().to_owned();
                let content = file.content.as_ref().map(|_| answer.bytes.clone());
                let found = StoredFile { kind: header("x-lxd-type"), mode: header("x-lxd-mode"), content };
                assert!(found == file, "{instance}: {}: {} {}", path.display(), found.kind, found.mode);
            }
        }
        names.sort();
        let mut listed: Vec<String> = serde_json::from_value(get(&directory).metadata().unwrap()).unwrap();
        listed.sort();
        assert_eq!(listed, names, "{instance}: /{}", directory.display());
    }
    assert!(count > 50, "{count} files");
}

#[derive(PartialEq, Eq)]
struct StoredFile {
    kind: String,
    mode: String,
    /// The target of a link; `None` for a directory.
    content: Option<Vec<u8>>,
}

impl StoredFile {
    /// `None` for anything but files, directories and links.
    fn read(path: &Path) -> Option<Self> {
        let meta = path.symlink_metadata().unwrap();
        let (kind, content) = if meta.is_dir() {
            ("directory", None)
        } else if meta.is_symlink() {
            ("symlink", Some(std::fs::read_link(path).unwrap().into_os_string().into_encoded_bytes()))
        } else if meta.is_file() {
            ("file", Some(std::fs::read(path).unwrap()))
        } else {
            return None;
        };
        Some(Self { kind: kind.into(), mode: format!("{:04o}", meta.permissions().mode() & 0o7777), content })
    }
}
