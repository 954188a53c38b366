//! Helpers for Ceph's `rbd` program: the options for new RBD images, the output of `rbd du`, and `rbd map`.

use async_trait::async_trait;
use basalt_storage::Error;
use serde::Deserialize;

use super::Ceph;
use crate::backend::KernelClient;

const FEATURES: &str = "layering,exclusive-lock,object-map,fast-diff,deep-flatten";

#[derive(Deserialize)]
pub(super) struct Usage {
    images: Vec<ImageUsage>,
}

#[derive(Deserialize)]
struct ImageUsage {
    used_size: u64,
}

impl Usage {
    pub(super) fn total(&self) -> u64 {
        self.images.iter().map(|image| image.used_size).sum()
    }
}

impl Ceph {
    pub(super) fn new_image_options(&self) -> impl Iterator<Item = String> {
        let data_pool = self.settings.data_pool.as_ref().map(|pool| format!("--data-pool={pool}"));
        data_pool.into_iter().chain([format!("--image-feature={FEATURES}")])
    }
}

#[async_trait]
impl KernelClient for Ceph {
    async fn map(&self, image: &str) -> Result<String, Error> {
        // Without `noshare`, all images mapped on this host would share one Ceph client address. Ceph fences a client
        // by blocklisting its address, so fencing one image would cut off all of them.
        let map_command = |extra_options| {
            self.rbd_command(&["map", image, &format!("--options=noshare,noudev,mount_timeout=30{extra_options}")])
        };
        // `link` tracks whether the storage is reachable, and its permits limit concurrent commands. This code does not
        // use `Ceph::run`, which would mark the pool as unreachable if only the kernel client cannot connect.
        let _permit = self.link.acquire_permit(&map_command("")).await?;
        let result = match self.link.runner.run(map_command("")).await {
            // This error means that the Ceph monitors support only the msgr2 protocol, which needs `ms_mode`. The first
            // attempt omits that option, because it would override the mode in `ceph.conf`.
            Err(error) if error.stderr().contains("ms_mode mismatch") => {
                self.link.runner.run(map_command(",ms_mode=prefer-secure")).await
            }
            result => result,
        };
        let output = result.map_err(|error| Error::exec(&self.link.error_context, "map image", error))?;
        Ok(output.stdout_text().trim().to_owned())
    }
}
