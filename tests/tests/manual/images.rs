//! What the remote `images` offers in place of the public server: BusyBox, under the names that the manual uses.

use anyhow::{Context, Result};
use basalt_tests::imageserver::{ImageServer, Parts, sha256};
use basalt_tests::{host, image};
use serde_json::json;

/// The files of a simplestreams server, by their paths.
pub(super) struct Catalog(Vec<(&'static str, Vec<u8>)>);

impl Catalog {
    pub(super) fn build(with_vm: bool) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let parts = Parts::make(directory.path())?;
        let metadata = std::fs::read(&parts.metadata)?;
        let root = std::fs::read(&parts.rootxz)?;
        let item = |kind: &str, path: &str, content: &[u8]| json!({"ftype": kind, "path": path, "size": content.len(), "sha256": sha256(&[content])});
        let mut items = json!({
            "lxd.tar.xz": item("lxd.tar.xz", "lxd.tar.xz", &metadata),
            "root.tar.xz": item("root.tar.xz", "root.tar.xz", &root),
        });
        items["lxd.tar.xz"]["combined_rootxz_sha256"] = json!(sha256(&[&metadata, &root]));
        let mut files = vec![("/root.tar.xz", root)];
        if with_vm {
            let work = directory.path().to_str().context("a plain path")?;
            image::machine(&directory.path().join("vm.tar.gz"))?;
            host::run(&["tar", "-C", work, "-xzf", &format!("{work}/vm.tar.gz"), "rootfs.img"])?;
            let disk = std::fs::read(directory.path().join("rootfs.img"))?;
            items["disk.qcow2"] = item("disk-kvm.img", "disk.qcow2", &disk);
            items["lxd.tar.xz"]["combined_disk-kvm-img_sha256"] = json!(sha256(&[&metadata, &disk]));
            files.push(("/disk.qcow2", disk));
        }
        let product = json!({
            "aliases": "debian/12,debian/12/cloud,debian/13", "arch": "amd64", "os": "Debian", "release": "12",
            "release_title": "12", "variant": "default", "versions": {"20260101_00:00": {"items": items}},
        });
        let products = json!({
            "content_id": "images", "format": "products:1.0", "datatype": "image-downloads",
            "products": {"debian:12:amd64:default": product},
        });
        let index = json!({"format": "index:1.0", "index": {"images": {
            "datatype": "image-downloads", "path": "streams/v1/images.json", "format": "products:1.0",
            "products": ["debian:12:amd64:default"],
        }}});
        files.push(("/lxd.tar.xz", metadata));
        files.push(("/streams/v1/images.json", serde_json::to_vec(&products)?));
        files.push(("/streams/v1/index.json", serde_json::to_vec(&index)?));
        Ok(Self(files))
    }

    pub(super) fn publish(&self, server: &ImageServer) {
        for (path, content) in &self.0 {
            server.put(path, content.clone());
        }
    }
}
