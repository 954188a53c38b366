//! Options and reports of `rbd`.

use serde::Deserialize;

use super::Ceph;

const FEATURES: &str = "layering,exclusive-lock,object-map,fast-diff,deep-flatten";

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
}
