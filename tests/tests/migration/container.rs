//! A container that can fail over: where it runs, and its disks on the previous and the new owner.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use basalt_tests::api::Api;
use basalt_tests::census::{self, Guest};
use basalt_tests::testbed::Node;
use basalt_tests::wait;
use serde_json::Value;

use crate::migration::SECOND;

const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";

/// A container, whose id also names its disk.
#[derive(Debug)]
pub(super) struct Container {
    pub(super) name: &'static str,
    id: String,
}

impl Container {
    /// Starts a container on its owner.
    pub(super) fn start(api: &Api, owner: &Node, name: &'static str) -> Result<Self> {
        api.act(name, "start", false)?;
        let pid = api.get(&format!("/1.0/instances/{name}/state"))?["pid"].as_i64();
        let found = census::guests(owner).into_iter().find(|(_, guest)| Some(i64::from(guest.pid)) == pid);
        Ok(Container { name, id: found.context("no guest has its pid")?.0 })
    }

    /// A file of the container, in what a member has of its disk.
    pub(super) fn file(&self, node: &Node, name: &str) -> PathBuf {
        node.dir.join("storage-pools/default/instances").join(&self.id).join("rootfs/root").join(name)
    }

    /// Its guest on a member, if it runs there.
    pub(super) fn guest(&self, node: &Node) -> Option<Guest> {
        census::guests(node).remove(&self.id)
    }

    /// Waits until a member that is back has made a storage volume of its old disk. Returns the name of that, and the content
    /// of one of its files.
    pub(super) fn lost_disk(&self, api: &Api, old: &Node, file: &str) -> Result<(String, String)> {
        let prefix = format!("{}-lost-", self.name);
        wait::until(&format!("{} keeps the old disk", old.name), 60 * SECOND, || {
            let all = api.get(&format!("{VOLUMES}?recursion=1"))?;
            let of_old =
                all.as_array().context("a list")?.iter().filter(|volume| volume["location"] == old.name.as_str());
            let mut names = of_old.filter_map(|volume| volume["name"].as_str());
            let Some(name) = names.find(|name| name.starts_with(&prefix)) else { return Ok(None) };
            let content = api.call("GET", &format!("{VOLUMES}/{name}/files?path=/root/{file}"), &Value::Null)?;
            ensure!(content.status == 200, "{:?}", content.json());
            Ok(Some((name.to_owned(), String::from_utf8(content.bytes)?)))
        })
    }
}

/// Deletes the storage volume that was made of an old disk.
pub(super) fn delete_disk(api: &Api, volume: &str) -> Result<()> {
    api.run("DELETE", &format!("{VOLUMES}/{volume}"), &Value::Null).map(drop)
}
