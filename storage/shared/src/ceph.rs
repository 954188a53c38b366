//! The backend of a shared pool that is an OSD pool in a Ceph cluster.
//!
//! A register (the key-value store of a volume) is the omap of a RADOS object, and an image is an RBD image. The marker
//! is a RADOS object that shows which storage pool of which Basalt cluster uses the OSD pool. Each Ceph command is run
//! with a `step`, a short description such as "read register" for its error messages.

mod fence;
mod osd_pool;
mod programs;
mod rbd;
mod settings;

use async_trait::async_trait;
use basalt_model::PoolName;
use basalt_runtime::{CommandRunner, Invocation, error_chain};
use basalt_storage::{Error, Space, StorageHost};
use serde::Deserialize;
use serde_json::Value;

pub(crate) use settings::Settings;

use crate::backend::{Backend, Blocklist, Fence, KernelClient};
use crate::link::{LONG_CALL_TIMEOUT, Outage, StorageLink};
use crate::manifest::State;

const OUTAGE: Outage = Outage { fault: "Ceph does not respond", advice: "check `ceph status` on this member" };
/// An image with more ancestors than this is flattened, because each ancestor slows down reads.
const MAX_ANCESTORS: u32 = 8;

#[derive(Debug)]
pub(crate) struct Ceph {
    /// The connection to the storage: whether it is reachable, and the limits on concurrent calls.
    link: StorageLink,
    settings: Settings,
    /// The text that the marker has if this storage pool uses the OSD pool.
    marker_text: String,
}

impl Ceph {
    pub(crate) fn new(host: &StorageHost, name: &PoolName, settings: Settings, marker_text: String) -> Self {
        Ceph { link: StorageLink::new(host, name, OUTAGE), settings, marker_text }
    }
}

/// Returns the version of Ceph's programs, or why this host cannot use the driver.
pub(crate) async fn probe(runner: &dyn CommandRunner) -> Result<String, String> {
    let output = runner.run(Invocation::new("rbd").arg("--version")).await.map_err(|error| error_chain(&error))?;
    // The output begins with `ceph version <version>`.
    let version = output.stdout_text().split_whitespace().nth(2).map(str::to_owned);
    version.ok_or_else(|| "rbd does not print its version".to_owned())
}

#[async_trait]
impl Backend for Ceph {
    fn link(&self) -> &StorageLink {
        &self.link
    }

    fn fence(&self) -> Fence<'_> {
        Fence::Blocklist(self)
    }

    fn kernel_client(&self) -> Option<&dyn KernelClient> {
        self.settings.may_use_kernel_client.then_some(self)
    }

    /// Returns QEMU's block node for an image or one of its snapshots.
    fn block_node(&self, image: &str, snapshot: Option<&str>) -> Value {
        let mut node = self.settings.block_node(image);
        if let Some(snapshot) = snapshot {
            node["snapshot"] = snapshot.into();
        }
        node
    }

    /// Checks that the marker names this storage pool. If the storage pool `is_new`, it may take an unmarked OSD pool.
    async fn check_ownership(&self, is_new: bool) -> Result<(), Error> {
        osd_pool::check_ownership(self, is_new).await
    }

    async fn has_marker(&self) -> Result<bool, Error> {
        match osd_pool::read_marker(self).await {
            Err(error) if programs::is_missing_osd_pool(&error_chain(&error)) => Ok(false),
            result => Ok(result?.as_ref() == Some(&self.marker_text)),
        }
    }

    async fn remove_marker(&self) -> Result<(), Error> {
        self.run_if_exists("remove marker", self.rados_command(&["rm", osd_pool::MARKER_OBJECT])).await.map(drop)
    }

    async fn space(&self) -> Result<Space, Error> {
        // Read the marker first to probe the OSDs: Ceph's monitors report usage even if no OSD responds.
        osd_pool::read_marker(self).await?;
        osd_pool::read_space(self).await
    }

    async fn list_keys(&self, register: &str) -> Result<Vec<u8>, Error> {
        Ok(self
            .run_if_exists("read register", self.rados_command(&["listomapkeys", register]))
            .await?
            .unwrap_or_default())
    }

    async fn get(&self, register: &str, key: &str) -> Result<Vec<u8>, Error> {
        self.run("read register", self.rados_command(&["getomapval", register, key, "/dev/stdout"])).await
    }

    async fn put(&self, register: &str, key: &str, value: &[u8]) -> Result<(), Error> {
        self.run("write register", self.rados_command(&["setomapval", register, key]).stdin(value)).await.map(drop)
    }

    async fn remove_keys(&self, register: &str, keys: &[String]) -> Result<(), Error> {
        for key in keys {
            self.run_if_exists("write register", self.rados_command(&["rmomapkey", register, key])).await?;
        }
        Ok(())
    }

    async fn remove_register(&self, register: &str) -> Result<(), Error> {
        self.run_if_exists("remove register", self.rados_command(&["rm", "--force-full", register])).await.map(drop)
    }

    async fn list_images(&self) -> Result<Vec<String>, Error> {
        let step = "list images";
        self.link.parse_json(step, &self.run(step, self.rbd_command(&["ls", "--format=json"])).await?)
    }

    async fn create_image(&self, image: &str, size: u64) -> Result<(), Error> {
        let command = self.rbd_command(&["create", image, &format!("--size={size}B")]);
        self.run("create image", command.args(self.new_image_options())).await.map(drop)
    }

    /// Clones a snapshot of the image of `parent`. Returns the number of ancestors of the clone, which is 0 if the
    /// clone was flattened.
    async fn clone_image(&self, parent: &State, snapshot: &str, image: &str) -> Result<u32, Error> {
        let from = format!("{}@{snapshot}", parent.image);
        let to = format!("{}/{image}", self.settings.osd_pool);
        // With format 2, the snapshot and its image can be removed while they have clones.
        let command = self.rbd_command(&["clone", &from, &to, "--rbd_default_clone_format=2"]);
        self.run("clone image", command.args(self.new_image_options())).await?;
        if parent.ancestor_count < MAX_ANCESTORS {
            return Ok(parent.ancestor_count + 1);
        }
        self.run("flatten image", self.rbd_command(&["flatten", image, "--no-progress"]).time_limit(LONG_CALL_TIMEOUT))
            .await
            .map(|_| 0)
    }

    async fn set_image_size(&self, image: &str, size: u64) -> Result<(), Error> {
        let command =
            self.rbd_command(&["resize", image, &format!("--size={size}B"), "--allow-shrink", "--no-progress"]);
        self.run("resize image", command.time_limit(LONG_CALL_TIMEOUT)).await.map(drop)
    }

    async fn grow_image(&self, image: &str, size: u64) -> Result<(), Error> {
        if self.image_size(image).await? >= size {
            return Ok(());
        }
        let command = self.rbd_command(&["resize", image, &format!("--size={size}B"), "--no-progress"]);
        self.run("grow image", command).await.map(drop)
    }

    async fn image_size(&self, image: &str) -> Result<u64, Error> {
        #[derive(Deserialize)]
        struct Info {
            size: u64,
        }
        let step = "inspect image";
        Ok(self
            .link
            .parse_json::<Info>(step, &self.run(step, self.rbd_command(&["info", image, "--format=json"])).await?)?
            .size)
    }

    /// Returns the bytes of the RADOS objects that the image and its snapshots have written, excluding its parent.
    async fn image_usage(&self, image: &str) -> Result<u64, Error> {
        let step = "measure image";
        let json =
            self.run(step, self.rbd_command(&["du", image, "--format=json"]).time_limit(LONG_CALL_TIMEOUT)).await?;
        Ok(self.link.parse_json::<rbd::Usage>(step, &json)?.total())
    }

    async fn has_writer(&self, image: &str) -> Result<bool, Error> {
        Ok(!self.list_watchers(image).await?.is_empty())
    }

    /// Removes an image and its snapshots. An image with clones stays in Ceph's trash until its last clone is removed.
    async fn remove_image(&self, image: &str) -> Result<(), Error> {
        let purge_command = self.rbd_command(&["snap", "purge", image, "--no-progress"]);
        self.run_if_exists("remove snapshots", purge_command.time_limit(LONG_CALL_TIMEOUT)).await?;
        let remove_command =
            self.rbd_command(&["rm", image, "--no-progress", "--rbd_move_parent_to_trash_on_remove=true"]);
        let is_removed =
            self.run_if_exists("remove image", remove_command.time_limit(LONG_CALL_TIMEOUT)).await?.is_some();
        // `rbd` also reports a missing image if it cannot write to the trash, as in a full pool.
        if is_removed || !self.list_images().await?.iter().any(|listed_image| listed_image == image) {
            return Ok(());
        }
        let source = format!("Ceph keeps {image}: if the OSD pool is full, raise its quota or add capacity").into();
        Err(Error::Host { location: self.link.error_context.clone(), step: "remove image".into(), source })
    }

    /// Takes a snapshot, replacing any snapshot of the same name that an interrupted call has left.
    async fn take_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error> {
        let step = "take snapshot";
        let make_command = || self.rbd_command(&["snap", "create", &format!("{image}@{snapshot}"), "--no-progress"]);
        match self.run(step, make_command()).await {
            Err(error) if error_chain(&error).contains("(17) File exists") => {
                self.remove_snapshot(image, snapshot).await?;
                self.run(step, make_command()).await.map(drop)
            }
            result => result.map(drop),
        }
    }

    async fn remove_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error> {
        let command = self.rbd_command(&["snap", "rm", &format!("{image}@{snapshot}"), "--no-progress"]);
        self.run_if_exists("remove snapshot", command.time_limit(LONG_CALL_TIMEOUT)).await.map(drop)
    }
}
