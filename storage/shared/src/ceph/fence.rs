//! Fences Ceph clients through Ceph's blocklist, so that they can no longer write to RBD images. No other method is
//! safe, because a suspended client that has lost its lock or its watch on an image still writes when it resumes.
//!
//! A client whose process has ended is blocked for an hour, because only its last writes can still be in flight. Other
//! clients could resume at any time, and are blocked for ten years.

use async_trait::async_trait;
use basalt_storage::{Error, filesystem};
use serde::Deserialize;

use super::Ceph;
use crate::backend::Blocklist;

const HOUR_SECS: i64 = 3600;
const YEAR_SECS: i64 = 31_556_952;

#[derive(Deserialize)]
struct Status {
    watchers: Vec<Watcher>,
}

#[derive(Deserialize)]
struct Watcher {
    address: String,
}

#[async_trait]
impl Blocklist for Ceph {
    async fn list_watchers(&self, image: &str) -> Result<Vec<String>, Error> {
        let step = "list clients";
        let Some(json) = self.run_if_exists(step, self.rbd_command(&["status", image, "--format=json"])).await? else {
            return Ok(Vec::new());
        };
        Ok(self.link.parse_json::<Status>(step, &json)?.watchers.into_iter().map(|watcher| watcher.address).collect())
    }

    async fn fence_dead_client(&self, address: &str) -> Result<(), Error> {
        self.add_to_blocklist(address, HOUR_SECS).await
    }

    async fn fence_clients(&self, addresses: &[&str]) -> Result<(), Error> {
        if addresses.is_empty() {
            return Ok(());
        }
        for address in addresses {
            self.add_to_blocklist(address, 10 * YEAR_SECS).await?;
        }
        let list = self.run("read blocklist", self.ceph_command(&["osd", "blocklist", "ls"])).await?;
        let list = String::from_utf8_lossy(&list);
        let this_year = 1970 + filesystem::unix_time() / YEAR_SECS;
        for address in addresses {
            // Each line of the list has an address, and then its expiry time, which begins with the year.
            let expiry_year = list.lines().find_map(|line| line.strip_prefix(address)?.strip_prefix(' ')?.get(..4));
            // An entry that expires within about two years existed before, and was not extended by the addition above.
            match expiry_year.and_then(|year| year.parse::<i64>().ok()) {
                Some(year) if year > this_year + 2 => {}
                Some(_) => self.extend_blocklist_entry(address).await?,
                None => {
                    let source = format!("{address} is not in the blocklist").into();
                    return Err(Error::Host {
                        location: self.link.error_context.clone(),
                        step: "fence client".into(),
                        source,
                    });
                }
            }
        }
        Ok(())
    }
}

impl Ceph {
    /// Replaces a blocklist entry that expires soon. Adding an existing entry again does not extend it.
    async fn extend_blocklist_entry(&self, address: &str) -> Result<(), Error> {
        // The removal may fail, because a client with the capabilities of `profile rbd` may only add entries.
        if let Err(error) =
            self.run("replace blocklist entry", self.ceph_command(&["osd", "blocklist", "rm", address])).await
        {
            tracing::warn!(address, %error, "the blocklist entry of a former client expires soon");
        }
        self.add_to_blocklist(address, 10 * YEAR_SECS).await
    }

    async fn add_to_blocklist(&self, address: &str, seconds: i64) -> Result<(), Error> {
        tracing::info!(place = self.link.error_context, address, seconds, "fencing a client");
        self.run("fence client", self.ceph_command(&["osd", "blocklist", "add", address, &seconds.to_string()]))
            .await
            .map(drop)
    }
}
