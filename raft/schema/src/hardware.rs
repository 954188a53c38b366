//! Identifiers of host hardware: PCI addresses, vendor and product IDs, and NUMA nodes.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::limit::{Cpu, parse_cpu};

/// The address of one function of a PCI device, as `lspci -D` prints it: `0000:03:00.0`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PciAddress {
    domain: u32,
    bus: u8,
    slot: u8,
    function: u8,
}

impl PciAddress {
    /// Whether both are functions of one card.
    pub fn shares_slot(self, other: Self) -> bool {
        (self.domain, self.bus, self.slot) == (other.domain, other.bus, other.slot)
    }
}

/// The domain defaults to 0, because `lspci` omits it by default.
impl FromStr for PciAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse_address = || {
            let (rest, function) = text.split_once('.')?;
            let (domain, bus, slot) = match rest.split(':').collect::<Vec<_>>()[..] {
                [domain, bus, slot] => (domain, bus, slot),
                [bus, slot] => ("0", bus, slot),
                _ => return None,
            };
            let parse_below =
                |digits, limit| u8::try_from(parse_hexadecimal(digits, 2).filter(|number| *number < limit)?).ok();
            let domain = parse_hexadecimal(domain, 8)?;
            let bus = parse_below(bus, 256)?;
            Some(PciAddress { domain, bus, slot: parse_below(slot, 32)?, function: parse_below(function, 8)? })
        };
        parse_address().ok_or_else(|| format!("{text:?} is not a PCI address such as 0000:03:00.0"))
    }
}

/// Formats the address as the kernel names the device.
impl fmt::Display for PciAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04x}:{:02x}:{:02x}.{}", self.domain, self.bus, self.slot, self.function)
    }
}

/// The ID of a vendor or a product, as `lspci -n` and `lsusb` print it: `10de`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardwareId(u16);

/// Accepts the prefix `0x`, which the kernel writes before PCI IDs.
impl FromStr for HardwareId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let digits = Some(text.trim_prefix("0x")).filter(|digits| digits.len() == 4);
        let id = digits.and_then(|digits| u16::try_from(parse_hexadecimal(digits, 4)?).ok());
        id.map(HardwareId).ok_or_else(|| format!("{text:?} is not an ID of four hexadecimal digits, such as 10de"))
    }
}

impl fmt::Display for HardwareId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:04x}", self.0)
    }
}

/// Parses a hexadecimal number of at most `max_digits` digits, without a sign.
fn parse_hexadecimal(digits: &str, max_digits: usize) -> Option<u32> {
    let is_plain = digits.len() <= max_digits && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
    if is_plain { u32::from_str_radix(digits, 16).ok() } else { None }
}

/// `limits.cpu.nodes`: the NUMA nodes of its member that a virtual machine runs on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NumaNodes {
    /// The node that other VMs use least.
    Balanced,
    /// Node numbers, sorted.
    Set(Vec<u32>),
}

impl FromStr for NumaNodes {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "balanced" => Ok(NumaNodes::Balanced),
            _ => parse_set(text)
                .map(NumaNodes::Set)
                .ok_or_else(|| format!("{text:?} is neither balanced nor a set of NUMA nodes such as 0 or 0-1")),
        }
    }
}

/// Parses numbers and ranges as the kernel lists CPUs and nodes: `1`, `0-3,8-11`.
pub fn parse_set(text: &str) -> Option<Vec<u32>> {
    // `parse_cpu` parses `limits.cpu`, in which a single number is a count of CPUs. Repeating the text makes it a list.
    match parse_cpu(&format!("{text},{text}")) {
        Ok(Cpu::Set(set)) => Some(set),
        Ok(Cpu::Count(_)) | Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_have_the_form_of_the_kernel() {
        for (text, name) in
            [("3:0.1", "0000:03:00.1"), ("0000:AF:1f.7", "0000:af:1f.7"), ("10000:01:00.0", "10000:01:00.0")]
        {
            assert_eq!(text.parse::<PciAddress>().unwrap().to_string(), name);
        }
        for text in ["", "03:00", "03:20.0", "03:00.8", "+3:00.0", "0:0:03:00.0", "../03:00.0", "003:00.0"] {
            assert!(text.parse::<PciAddress>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_single_number_is_a_numa_node_not_a_count() {
        assert_eq!(
            ["0", "0-1,3"].map(|text| text.parse()),
            [Ok(NumaNodes::Set(vec![0])), Ok(NumaNodes::Set(vec![0, 1, 3]))]
        );
        assert_eq!(parse_set(""), None);
    }
}
