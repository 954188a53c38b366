//! Options and reports of `rbd`.

use basalt_storage::Error;
use serde::Deserialize;

use super::Ceph;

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
pub(super) struct Usage {
    images: Vec<Used>,
}

#[derive(Deserialize)]
struct Used {
    used_size: u64,
}

impl Usage {
    pub(super) fn total(&self) -> u64 {
        self.images.iter().map(|used| used.used_size).sum()
    }
}

impl Ceph {
    pub(super) fn new_image_options(&self) -> impl Iterator<Item = String> {
        let data_pool = self.settings.data_pool.as_ref().map(|pool| format!("--data-pool={pool}"));
        data_pool.into_iter().chain([format!("--image-feature={FEATURES}")])
    }

    /// Returns the addresses of the clients that have an image open, or had it in the last 30 seconds without closing it.
    pub(crate) async fn watchers(&self, image: &str) -> Result<Vec<String>, Error> {
        let step = "list clients";
        let Some(json) = self.run_if_exists(step, self.rbd(&["status", image, "--format=json"])).await? else {
            return Ok(Vec::new());
        };
        Ok(self.link.parse::<Status>(step, &json)?.watchers.into_iter().map(|watcher| watcher.address).collect())
    }
}
