//! The reference of all configuration keys, generated from the tables that also validate them. `OBJECTS` has one table
//! for each kind of object, and a key's `check` defines the values that the key accepts.
//!
//! Programs read the reference at `GET /1.0/metadata/configuration`, and people in `node/docs/config-keys.md`. A test
//! checks that this page is up to date, or rewrites it if `WRITE_GOLDEN=1` is set.

use std::collections::BTreeMap;

use basalt_model::keys::{Entry, OBJECTS};
use basalt_types::metadata as wire;

use crate::reply::{self, Reply};

/// Returns the group of a key, under the names used by LXD and Incus. Most objects have only one group.
fn key_group(object: &str, key: &Entry) -> &'static str {
    let key_prefix = key.name.split('.').next().unwrap_or_default();
    match (object, key_prefix) {
        ("instance", "boot") => "boot",
        ("instance", "limits") => "resource-limits",
        ("instance", "cloud-init") => "cloud-init",
        ("instance", "raw") => "raw",
        ("instance", "security") => "security",
        ("instance", "snapshots") => "snapshots",
        ("instance", "volatile") => "volatile",
        ("instance", _) => "miscellaneous",
        ("project", "features") => "features",
        ("project", "limits") => "limits",
        ("project", "restricted") => "restricted",
        ("project", _) => "specific",
        _ => "common",
    }
}

fn key_reference() -> wire::Configuration {
    let mut configs: BTreeMap<String, BTreeMap<String, wire::Group>> = BTreeMap::new();
    for object in OBJECTS {
        let groups = configs.entry(object.name.to_owned()).or_default();
        for key in object.keys {
            let description = wire::Key {
                shortdesc: key.help.into(),
                longdesc: format!("Takes {}.", key.check.describe()),
                kind: key.check.type_name().into(),
                choices: key.check.choices().iter().map(ToString::to_string).collect(),
                freeform: key.check.is_freeform(),
                defaultdesc: key.default.into(),
                liveupdate: if key.is_live_updatable { "yes" } else { "no" }.into(),
                scope: if key.is_member_specific { "local" } else { "global" }.into(),
                condition: key.only_instance_kind.map(|kind| kind.as_str().replace('-', " ")).unwrap_or_default(),
            };
            let entry = [(key.name.to_owned(), description)].into_iter().collect();
            groups.entry(key_group(object.name, key).to_owned()).or_default().keys.push(entry);
        }
    }
    wire::Configuration { configs }
}

/// Handles `GET /1.0/metadata/configuration`, which is open to every caller, as in LXD and Incus.
pub(crate) async fn get(_: crate::call::HttpCall) -> Reply {
    // In the Incus API, a "sync" response carries the result itself instead of an operation.
    reply::sync(key_reference())
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use basalt_model::keys::Object;
    use basalt_model::kind::Kind;

    use super::*;

    fn page() -> String {
        let mut page = String::from(
            "# Configuration keys\n\n\
             <!-- Generated from raft/schema/src/keys, as architecture.md describes. -->\n\n\
             A name that ends in `*` is a family. An empty value is the same as none. *Live* keys reach a running\n\
             guest at once, others when it starts next.\n\n\
             If another key of a device changes, a running container gets the changed device at once. It gets a new\n\
             `ipv4.address` or `ipv6.address` with its next DHCP request: restart it to apply the address.\n",
        );
        for Object { title, how_to_set: how, keys, .. } in OBJECTS {
            // The column "For" is needed only if some keys apply to containers alone or to VMs alone.
            let by_kind = keys.iter().any(|key| key.only_instance_kind.is_some());
            let (head, line) = if by_kind { (" For |", "---|") } else { ("", "") };
            write!(page, "\n## {title}\n\n{how}\n\n| Key |{head} Takes | Default | Live | What it does |\n").unwrap();
            writeln!(page, "|---|{line}---|---|---|---|").unwrap();
            for key in *keys {
                let kind = key.only_instance_kind.map_or("all", Kind::plural);
                let kind = if by_kind { format!(" {kind} |") } else { String::new() };
                let live = if key.is_live_updatable { "yes" } else { "no" };
                let default = if key.default.is_empty() { "none" } else { key.default };
                let takes = key.check.describe();
                let help = key.help;
                writeln!(page, "| `{}` |{kind} {takes} | {default} | {live} | {help} |", key.name).unwrap();
            }
        }
        page
    }

    #[test]
    fn the_checked_in_page_is_what_the_registry_says() {
        let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../node/docs/config-keys.md");
        if std::env::var_os("WRITE_GOLDEN").is_some() {
            std::fs::write(path, page()).unwrap();
        } else {
            let present = std::fs::read_to_string(path).unwrap_or_default();
            assert!(
                present == page(),
                "node/docs/config-keys.md is out of date: run with WRITE_GOLDEN=1 and look at the diff"
            );
        }
    }

    #[test]
    fn every_key_is_reported_once() {
        let reported: usize = key_reference().configs.values().flat_map(BTreeMap::values).map(|g| g.keys.len()).sum();
        assert_eq!(reported, OBJECTS.iter().map(|object| object.keys.len()).sum::<usize>());
    }
}
