//! Stores one file for each confined interface (that of a guest in a restricted project), so that a restarted agent can
//! keep the interface's firewall rules even if the cluster state lacks the interface.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use crate::confinement::{Port, Sources};
use crate::state::StateDirectory;
use crate::{Error, HwAddr, IfName};

/// The line of a file that stands for `has_only_cluster_guests`.
const ENCLOSED: &str = "enclosed";
/// The line of a file that says that source addresses are filtered. The allowed sources follow, one per line.
const FILTERED: &str = "filtered";

/// The data from which an interface's firewall rules are built, except for the interface's group (the guests of its
/// project on its bridge).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    /// The interface as a port of its bridge: its name, and the source addresses that it may use, if they are filtered.
    pub(super) port: Port,
    /// Whether only guests of this cluster, and no external machines, are connected to the interface's bridge.
    pub(super) has_only_cluster_guests: bool,
}

impl Record {
    fn text(&self) -> String {
        let mut lines = Vec::new();
        if self.has_only_cluster_guests {
            lines.push(ENCLOSED.to_owned());
        }
        if let Some(sources) = &self.port.allowed_sources {
            lines.push(FILTERED.to_owned());
            lines.extend(sources.mac.iter().map(HwAddr::to_string));
            lines.extend(sources.addresses.iter().map(IpAddr::to_string));
            lines.extend(sources.routes.iter().map(IpNet::to_string));
        }
        lines.join("\n")
    }

    fn parse(name: IfName, text: &str) -> Self {
        let has_line = |word: &str| text.lines().any(|line| line == word);
        let sources = has_line(FILTERED).then(|| Sources {
            mac: text.lines().find_map(|line| line.parse().ok()),
            addresses: text.lines().filter_map(|line| line.parse().ok()).collect(),
            routes: text.lines().filter_map(|line| line.parse().ok()).collect(),
        });
        Record { port: Port { name, allowed_sources: sources }, has_only_cluster_guests: has_line(ENCLOSED) }
    }
}

pub(super) fn read(state: &StateDirectory) -> Result<BTreeMap<IfName, Record>, Error> {
    let mut records = BTreeMap::new();
    for file in state.files()? {
        if let Ok(name) = IfName::new(file.as_str())
            && let Some(text) = state.read(&file)?
        {
            records.insert(name.clone(), Record::parse(name, &text));
        }
    }
    Ok(records)
}

/// Writes these records, and removes those that are `None`.
pub(super) fn write(state: &StateDirectory, changes: &BTreeMap<IfName, Option<Record>>) -> Result<(), Error> {
    state.create()?;
    for (name, record) in changes {
        match record {
            Some(record) => state.write(name.as_str(), &record.text())?,
            None => state.remove_file(name.as_str())?,
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_read_as_they_were_written() {
        let name = IfName::new("bst1").unwrap();
        let full = Sources {
            mac: Some(HwAddr([0, 0x16, 0x3e, 1, 2, 3])),
            addresses: vec!["10.0.0.2".parse().unwrap(), "fd42::2".parse().unwrap()],
            routes: vec!["192.0.2.0/24".parse().unwrap(), "2001:db8::/64".parse().unwrap()],
        };
        let empty = Sources { mac: None, addresses: Vec::new(), routes: Vec::new() };
        for (sources, is_enclosed) in [(Some(full), true), (Some(empty), false), (None, true)] {
            let record = Record {
                port: Port { name: name.clone(), allowed_sources: sources },
                has_only_cluster_guests: is_enclosed,
            };
            assert_eq!(Record::parse(name.clone(), &record.text()), record);
        }
    }
}
