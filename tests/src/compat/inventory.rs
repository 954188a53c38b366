//! The objects of a cluster, recorded before a test, so that a failed one leaves nothing behind for the next.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Map, Value, json};

use crate::api::Api;

/// Lists of objects, each with the lists inside its objects.
const LISTS: [(&str, &[&str]); 11] = [
    ("instances", &["snapshots"]),
    ("images", &[]),
    ("profiles", &[]),
    ("networks", &["forwards", "load-balancers", "peers"]),
    ("network-acls", &[]),
    ("network-address-sets", &[]),
    ("network-zones", &["records"]),
    ("storage-pools", &["volumes/custom"]),
    ("projects", &[]),
    ("certificates", &[]),
    ("cluster/groups", &[]),
];

/// Fields of all kinds of objects that a PUT accepts.
const WRITABLE: [&str; 9] =
    ["architecture", "config", "description", "devices", "ephemeral", "profiles", "ingress", "egress", "members"];

/// Objects by URL.
#[derive(Debug)]
pub struct Inventory {
    api: Api,
    objects: BTreeMap<String, Value>,
}

impl Inventory {
    /// Records the cluster of the first node that responds.
    ///
    /// # Errors
    /// If none does.
    pub fn take(apis: &[Api]) -> Result<Self> {
        let mut apis = apis.iter().map(|api| api.clone().timeout(Duration::from_secs(30)));
        let api = apis.find(|api| api.get("/1.0/cluster/members").is_ok()).context("no node responds")?;
        let objects = objects(&api)?;
        Ok(Self { api, objects })
    }

    /// Deletes new objects, and gives changed ones their former configuration. Prints what cannot be undone.
    pub fn restore(&self) {
        // A new object may be in use by another one: repeat this as long as fewer deletions fail.
        let mut left = usize::MAX;
        let found = loop {
            let found = match objects(&self.api) {
                Ok(found) => found,
                Err(error) => return println!("cannot clean up: {error:#}"),
            };
            let new: Vec<&String> = found.keys().filter(|url| !self.objects.contains_key(*url)).collect();
            if new.is_empty() {
                break found;
            }
            let failed: Vec<String> =
                new.iter().filter_map(|url| self.delete(url).err()).map(|e| format!("{e:#}")).collect();
            if failed.len() >= left {
                println!("cannot clean up: {}", failed.join("; "));
                break found;
            }
            left = failed.len();
        };
        for (url, before) in &self.objects {
            let restored = match found.get(url) {
                Some(now) => self.put_back(url, before, now),
                None => Err(anyhow::anyhow!("{url} was deleted")),
            };
            if let Err(error) = restored {
                println!("cannot clean up: {error:#}");
            }
        }
    }

    fn delete(&self, url: &str) -> Result<()> {
        if url.starts_with("/1.0/instances/") && !url.contains("/snapshots/") {
            // It is refused if the instance does not run.
            let _ = self.set_state(url, "stop");
        }
        self.api.run("DELETE", url, &Value::Null).map(drop)
    }

    fn put_back(&self, url: &str, before: &Value, now: &Value) -> Result<()> {
        if writable(before) != writable(now) {
            self.api.run("PUT", url, &merged(before, now))?;
        }
        match (before["status"].as_str(), now["status"].as_str()) {
            (Some("Running"), Some("Stopped")) => self.set_state(url, "start"),
            (Some("Running"), Some("Frozen")) => self.set_state(url, "unfreeze"),
            (Some("Stopped"), Some("Running")) => self.set_state(url, "stop"),
            _ => Ok(()),
        }
    }

    fn set_state(&self, url: &str, action: &str) -> Result<()> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let body = json!({"action": action, "force": action == "stop", "timeout": 30});
        self.api.run("PUT", &format!("{path}/state?{query}"), &body).map(drop)
    }
}

fn objects(api: &Api) -> Result<BTreeMap<String, Value>> {
    let mut found = BTreeMap::new();
    for (list, inner) in LISTS {
        for url in urls(api, &format!("/1.0/{list}?all-projects=true"))? {
            // It may have been deleted since. Unmanaged links of the host are listed as networks, too.
            let Some(object) = api.get(&url).ok().filter(|object| object["managed"] != false) else { continue };
            let (path, query) = url.split_once('?').unwrap_or((&url, ""));
            for list in inner {
                // Some network types do not have all of these lists.
                for url in urls(api, &format!("{path}/{list}?{query}")).unwrap_or_default() {
                    found.insert(url, Value::Null);
                }
            }
            found.insert(url, object);
        }
    }
    Ok(found)
}

fn urls(api: &Api, list: &str) -> Result<Vec<String>> {
    let urls = api.get(list)?;
    Ok(urls.as_array().into_iter().flatten().filter_map(|url| url.as_str().map(str::to_owned)).collect())
}

/// The part of an object that users can change.
fn writable(object: &Value) -> Map<String, Value> {
    let mut part = Map::new();
    for key in WRITABLE {
        part.extend(object.get(key).map(|value| (key.to_owned(), value.clone())));
    }
    if let Some(config) = part.get_mut("config").and_then(Value::as_object_mut) {
        config.retain(|key, _| !key.starts_with("volatile."));
    }
    part
}

/// The former object with the present volatile keys.
fn merged(before: &Value, now: &Value) -> Value {
    let mut part = writable(before);
    let volatile = now["config"].as_object().into_iter().flatten().filter(|(key, _)| key.starts_with("volatile."));
    if let Some(config) = part.get_mut("config").and_then(Value::as_object_mut) {
        config.extend(volatile.map(|(key, value)| (key.clone(), value.clone())));
    }
    Value::Object(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volatile_keys_are_kept() {
        let before = json!({"config": {"user.a": "1", "volatile.x": "old"}, "status": "Running"});
        let now = json!({"config": {"user.b": "2", "volatile.x": "new"}, "status": "Running"});
        assert_ne!(writable(&before), writable(&now));
        assert_eq!(merged(&before, &now), json!({"config": {"user.a": "1", "volatile.x": "new"}}));
    }
}
