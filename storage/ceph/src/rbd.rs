//! RBD images and their snapshots.

use basalt_storage::Error;
use serde::Deserialize;

use crate::programs::{Ceph, LONG};

const FEATURES: &str = "layering,exclusive-lock,object-map,fast-diff,deep-flatten";

#[derive(Deserialize)]
struct Status {
    watchers: Vec<Watcher>,
}

#[derive(Deserialize)]
struct Watcher {
    address: String,
}

#[derive(Deserialize)]
struct Usage {
    images: Vec<Used>,
}

#[derive(Deserialize)]
struct Used {
    used_size: u64,
}

impl Ceph {
    pub(crate) async fn images(&self) -> Result<Vec<String>, Error> {
        let step = "list images";
        self.parse(step, &self.run(step, self.rbd(&["ls", "--format=json"])).await?)
    }

    fn new_image_options(&self) -> impl Iterator<Item = String> {
        let data_pool = self.settings.data_pool.as_ref().map(|pool| format!("--data-pool={pool}"));
        data_pool.into_iter().chain([format!("--image-feature={FEATURES}")])
    }

    pub(crate) async fn create_image(&self, image: &str, size: u64) -> Result<(), Error> {
        let command = self.rbd(&["create", image, &format!("--size={size}B")]);
        self.run("create image", command.args(self.new_image_options())).await.map(drop)
    }

    /// With format 2, the snapshot and its image can be removed while they have clones.
    pub(crate) async fn clone_image(&self, (parent, snapshot): (&str, &str), image: &str) -> Result<(), Error> {
        let (from, to) = (format!("{parent}@{snapshot}"), format!("{}/{image}", self.settings.osd_pool));
        let command = self.rbd(&["clone", &from, &to, "--rbd_default_clone_format=2"]);
        self.run("clone image", command.args(self.new_image_options())).await.map(drop)
    }

    pub(crate) async fn flatten_image(&self, image: &str) -> Result<(), Error> {
        self.run("flatten image", self.rbd(&["flatten", image, "--no-progress"]).deadline(LONG)).await.map(drop)
    }

    /// Only for an image that no manifest names as current.
    pub(crate) async fn set_image_size(&self, image: &str, size: u64) -> Result<(), Error> {
        let command = self.rbd(&["resize", image, &format!("--size={size}B"), "--allow-shrink", "--no-progress"]);
        self.run("resize image", command.deadline(LONG)).await.map(drop)
    }

    /// Gives an image at least this size. It never shrinks, even if the caller is a former holder.
    pub(crate) async fn grow_image(&self, image: &str, size: u64) -> Result<(), Error> {
        if self.image_size(image).await? >= size {
            return Ok(());
        }
        let command = self.rbd(&["resize", image, &format!("--size={size}B"), "--no-progress"]);
        self.run("grow image", command).await.map(drop)
    }

    pub(crate) async fn image_size(&self, image: &str) -> Result<u64, Error> {
        #[derive(Deserialize)]
        struct Info {
            size: u64,
        }
        let step = "inspect image";
        Ok(self.parse::<Info>(step, &self.run(step, self.rbd(&["info", image, "--format=json"])).await?)?.size)
    }

    /// Removes an image with its snapshots. One with clones waits in Ceph's trash until the last of them is removed.
    pub(crate) async fn remove_image(&self, image: &str) -> Result<(), Error> {
        let purge = self.rbd(&["snap", "purge", image, "--no-progress"]);
        self.run_if_exists("remove snapshots", purge.deadline(LONG)).await?;
        let remove = self.rbd(&["rm", image, "--no-progress", "--rbd_move_parent_to_trash_on_remove=true"]);
        let is_removed = self.run_if_exists("remove image", remove.deadline(LONG)).await?.is_some();
        // `rbd` also reports a missing image if it cannot write to the trash, as in a full pool.
        if is_removed || !self.images().await?.iter().any(|found| found == image) {
            return Ok(());
        }
        let source = format!("Ceph keeps {image}: if the OSD pool is full, raise its quota or add capacity").into();
        Err(Error::Host { place: self.place.clone(), step: "remove image".into(), source })
    }

    /// Takes a snapshot, in place of one that an interrupted call has left.
    pub(crate) async fn take_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error> {
        let step = "take snapshot";
        let command = || self.rbd(&["snap", "create", &format!("{image}@{snapshot}"), "--no-progress"]);
        match self.run(step, command()).await {
            Err(error) if basalt_runtime::chain(&error).contains("(17) File exists") => {
                self.remove_snapshot(image, snapshot).await?;
                self.run(step, command()).await.map(drop)
            }
            taken => taken.map(drop),
        }
    }

    pub(crate) async fn remove_snapshot(&self, image: &str, snapshot: &str) -> Result<(), Error> {
        let command = self.rbd(&["snap", "rm", &format!("{image}@{snapshot}"), "--no-progress"]);
        self.run_if_exists("remove snapshot", command.deadline(LONG)).await.map(drop)
    }

    /// Returns the addresses of the clients that have an image open, or had it in the last 30 seconds without closing it.
    pub(crate) async fn watchers(&self, image: &str) -> Result<Vec<String>, Error> {
        let step = "list clients";
        let Some(json) = self.run_if_exists(step, self.rbd(&["status", image, "--format=json"])).await? else {
            return Ok(Vec::new());
        };
        Ok(self.parse::<Status>(step, &json)?.watchers.into_iter().map(|watcher| watcher.address).collect())
    }

    /// Returns the bytes in the objects that an image and its snapshots have written, without those of its parent.
    pub(crate) async fn image_usage(&self, image: &str) -> Result<u64, Error> {
        let step = "measure image";
        let json = self.run(step, self.rbd(&["du", image, "--format=json"]).deadline(LONG)).await?;
        Ok(self.parse::<Usage>(step, &json)?.images.iter().map(|used| used.used_size).sum())
    }
}
