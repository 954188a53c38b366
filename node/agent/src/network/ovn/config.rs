//! The `[ovn]` section of the agent's configuration file, which sets up this host as an OVN chassis.
//!
//! Every key is optional. Unset keys leave the host's own setup unchanged: Debian's packages give a switch its
//! `system-id`, and an administrator may have set the rest with `ovs-vsctl`.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::Deserialize;

/// The section as written in the file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RawOvn {
    /// Socket of the Open vSwitch database, as `unix:/path`.
    pub switch: Option<String>,
    /// Integration bridge, which has the guests' interfaces as ports.
    pub integration_bridge: Option<String>,
    /// This host's chassis name (`system-id`).
    pub chassis: Option<String>,
    /// Tunnel protocol between chassis: `geneve` or `vxlan`.
    pub encap_type: Option<String>,
    /// This host's tunnel address.
    pub encap_address: Option<String>,
    /// The southbound database, `tcp:` or `ssl:` remotes separated by commas.
    pub southbound: Option<String>,
    /// `system` for the kernel's datapath, or `netdev` for the userspace datapath on hosts whose kernel has none.
    pub datapath: Option<String>,
    /// Log file of ovn-controller; it includes the packets matched by logged rules.
    pub log: Option<String>,
}

/// The validated section with defaults applied. `RawOvn` describes the fields.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OvnConfig {
    /// Whether the section exists. Without it, a host that has no switch is not an error.
    pub is_configured: bool,
    /// The socket of the switch's database.
    pub switch_socket: PathBuf,
    pub integration_bridge: String,
    pub chassis: Option<String>,
    pub encap_type: Option<String>,
    pub encap_address: Option<IpAddr>,
    pub southbound: Option<String>,
    pub datapath: Option<String>,
    pub controller_log: PathBuf,
}

impl OvnConfig {
    /// Validates the section and adds every mistake to `mistakes`.
    pub fn resolve(section: Option<RawOvn>, mistakes: &mut Vec<String>) -> Self {
        let is_configured = section.is_some();
        let section = section.unwrap_or_default();
        let mut add_mistake =
            |key: &str, value: &str, problem: &str| mistakes.push(format!("ovn.{key}: {value:?} is {problem}"));
        let switch = section.switch.unwrap_or_else(|| "unix:/run/openvswitch/db.sock".into());
        let socket = switch.strip_prefix("unix:").map(PathBuf::from).filter(|path| path.is_absolute());
        if socket.is_none() {
            add_mistake("switch", &switch, "not unix: followed by an absolute path");
        }
        let integration_bridge = section.integration_bridge.unwrap_or_else(|| "br-int".into());
        if !is_interface_name(&integration_bridge) {
            add_mistake("integration_bridge", &integration_bridge, "not a valid interface name");
        }
        if let Some(chassis) = section.chassis.as_ref().filter(|name| !is_chassis_name(name)) {
            add_mistake("chassis", chassis, "not a name of letters, digits, '-', '_', '.' and ':'");
        }
        if let Some(kind) = section.encap_type.as_ref().filter(|kind| !matches!(kind.as_str(), "geneve" | "vxlan")) {
            add_mistake("encap_type", kind, "neither geneve nor vxlan");
        }
        let encap_address = section.encap_address.as_ref().and_then(|text| match text.parse::<IpAddr>() {
            Ok(address) if !address.is_unspecified() && !address.is_multicast() => Some(address),
            Ok(_) | Err(_) => {
                add_mistake("encap_address", text, "not an address of this host");
                None
            }
        });
        if let Some(remotes) = section.southbound.as_ref().filter(|text| !text.split(',').all(is_remote)) {
            add_mistake("southbound", remotes, "not a list of remotes such as tcp:10.0.0.1:6642");
        }
        if let Some(datapath) = section.datapath.as_ref().filter(|kind| !matches!(kind.as_str(), "system" | "netdev")) {
            add_mistake("datapath", datapath, "neither system nor netdev");
        }
        let log = section.log.map_or_else(|| PathBuf::from("/var/log/ovn/ovn-controller.log"), PathBuf::from);
        if !log.is_absolute() {
            add_mistake("log", &log.display().to_string(), "not an absolute path");
        }
        OvnConfig {
            is_configured,
            switch_socket: socket.unwrap_or_default(),
            integration_bridge,
            chassis: section.chassis,
            // A chassis with a tunnel address also needs a tunnel protocol, which defaults to Geneve.
            encap_type: section.encap_type.or_else(|| encap_address.map(|_| "geneve".into())),
            encap_address,
            southbound: section.southbound,
            datapath: section.datapath,
            controller_log: log,
        }
    }
}

fn is_interface_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= 15 && !name.contains(['/', ' ', '\t', '\n']) && name != "." && name != ".."
}

fn is_chassis_name(name: &str) -> bool {
    let is_allowed_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | ':');
    !name.is_empty() && name.len() <= 64 && name.chars().all(is_allowed_char)
}

/// Whether `text` is `tcp:host:port`, `ssl:host:port` or `unix:/path`; IPv6 hosts are in brackets.
fn is_remote(text: &str) -> bool {
    let text = text.trim();
    let Some((kind, address)) = text.split_once(':') else { return false };
    match kind {
        "unix" => address.starts_with('/'),
        "tcp" | "ssl" => address
            .rsplit_once(':')
            .is_some_and(|(host, port)| !host.is_empty() && !host.contains(' ') && port.parse::<u16>().is_ok()),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resolve(text: &str) -> Result<OvnConfig, Vec<String>> {
        let mut mistakes = Vec::new();
        let ovn = OvnConfig::resolve(Some(toml::from_str(text).unwrap()), &mut mistakes);
        if mistakes.is_empty() { Ok(ovn) } else { Err(mistakes) }
    }

    #[test]
    fn a_missing_section_yields_the_defaults() {
        let mut mistakes = Vec::new();
        let ovn = OvnConfig::resolve(None, &mut mistakes);
        assert!(mistakes.is_empty() && !ovn.is_configured && ovn.encap_type.is_none());
        assert_eq!(ovn.switch_socket, PathBuf::from("/run/openvswitch/db.sock"));
        assert_eq!(ovn.integration_bridge, "br-int");
    }

    #[test]
    fn a_tunnel_address_implies_geneve() {
        let ovn =
            resolve("encap_address = \"fd00::1\"\nsouthbound = \"tcp:10.0.0.1:6642,ssl:[fd00::2]:6642\"").unwrap();
        assert_eq!(ovn.encap_type.as_deref(), Some("geneve"));
        assert_eq!(ovn.encap_address, "fd00::1".parse().ok());
        assert!(ovn.is_configured);
    }

    #[test]
    fn mistakes_are_named_together() {
        let text = "switch = \"tcp:1.2.3.4:5\"\nintegration_bridge = \"a b\"\nchassis = \"x y\"\nencap_type = \"gre\"\n\
                    encap_address = \"0.0.0.0\"\nsouthbound = \"10.0.0.1\"\ndatapath = \"dpdk\"";
        let mistakes = resolve(text).unwrap_err();
        assert_eq!(mistakes.len(), 7, "{mistakes:?}");
        for (mistake, key) in mistakes.iter().zip(["switch", "integration_bridge", "chassis"]) {
            assert!(mistake.starts_with(&format!("ovn.{key}: ")), "{mistake}");
        }
        assert!(toml::from_str::<RawOvn>("bridge = \"br-int\"").is_err());
    }
}
