//! VLANs of an interface: `vlan` and `vlan.tagged`.

use std::collections::BTreeSet;

use basalt_schema::id::NetworkName;
use basalt_schema::keys::{InvalidKey, nic};
use serde::{Deserialize, Serialize};

use super::Filter;
use crate::device::{Properties, key_error};

/// The highest valid VLAN ID.
const MAX_VLAN_ID: u16 = 4094;

/// VLANs of an interface's port on a bridge.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Vlans {
    /// The VLAN of packets without a tag; `None` for the bridge's default.
    pub untagged: Option<u16>,
    pub tagged: BTreeSet<u16>,
}

impl Vlans {
    /// Reads the VLANs of a device. `filter` says which source addresses the interface's packet filter checks.
    pub(super) fn parse(device_config: &Properties, filter: Filter) -> Result<Self, InvalidKey> {
        let untagged = nic::VLAN.checked_value(device_config)?;
        let tagged = nic::VLAN_TAGGED.text(device_config).map(parse_vlan_ids).transpose();
        let tagged = tagged.map_err(|why| key_error(nic::VLAN_TAGGED.name(), why))?.unwrap_or_default();
        if untagged.is_some_and(|vlan| tagged.contains(&vlan)) {
            return Err(key_error(nic::VLAN_TAGGED.name(), "holds the number in vlan, whose packets have no tag"));
        }
        if !tagged.is_empty() && (filter.filters_ipv4 || filter.filters_ipv6) {
            return Err(key_error(
                nic::VLAN_TAGGED.name(),
                "does not work with filters of IP addresses, which drop all tags",
            ));
        }
        Ok(Vlans { untagged, tagged })
    }

    /// Whether the port keeps the default VLAN settings of the bridge.
    pub fn is_default(&self) -> bool {
        *self == Vlans::default()
    }
}

/// Returns the host interface to attach to: `parent`, or its VLAN interface if `vlan` is set.
pub(super) fn host_link_name(parent: String, device_config: &Properties) -> Result<String, InvalidKey> {
    let Some(number) = nic::VLAN.checked_value(device_config)? else { return Ok(parent) };
    let link = NetworkName::new(format!("{parent}.{number}"));
    link.map(String::from)
        .map_err(|e| key_error(nic::VLAN.name(), format!("the interface {} {}", e.rejected_text, e.why)))
}

/// Parses VLANs such as `10,20-29`.
fn parse_vlan_ids(text: &str) -> Result<BTreeSet<u16>, String> {
    let parse_range = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let ends = first.trim().parse::<u16>().ok().zip(last.trim().parse::<u16>().ok());
        let range = ends.filter(|(first, last)| 0 < *first && first <= last && *last <= MAX_VLAN_ID);
        let range = range.map(|(first, last)| first..=last);
        range.ok_or_else(|| format!("{part:?} is not a VLAN (1 to {MAX_VLAN_ID}), or a range such as 20-29"))
    };
    let ranges: Vec<_> = text.split(',').map(parse_range).collect::<Result<_, String>>()?;
    Ok(ranges.into_iter().flatten().collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::device::tests::map;

    #[test]
    fn vlans_are_numbers_and_ranges() {
        let read = |pairs: &[(&str, &str)]| Vlans::parse(&map(pairs), Filter::default());
        let vlans = read(&[("vlan", "5"), ("vlan.tagged", "10, 20-22,21")]).unwrap();
        assert_eq!(vlans, Vlans { untagged: Some(5), tagged: [10, 20, 21, 22].into() });
        assert!(read(&[]).unwrap().is_default());
        for bad in ["0", "4095", "9-8", "a", "1,,2"] {
            assert_eq!(read(&[("vlan.tagged", bad)]).unwrap_err().key, "vlan.tagged", "{bad}");
        }
        assert_eq!(read(&[("vlan", "5"), ("vlan.tagged", "4-6")]).unwrap_err().key, "vlan.tagged");
        let filter = Filter { filters_ipv4: true, ..Filter::default() };
        assert!(Vlans::parse(&map(&[("vlan.tagged", "4")]), filter).is_err());
        assert!(Vlans::parse(&map(&[("vlan", "4")]), filter).is_ok());
    }
}
