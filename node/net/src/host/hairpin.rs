//! Lets guests reach themselves through a network forward or a proxy device.
//!
//! With br_netfilter, the bridge translates the destination itself, and has to send the frame back out of the port that
//! it came from. That requires hairpin mode, which would also return a guest's own broadcasts to it, so an nftables
//! table drops those broadcasts.

use super::{Host, find_link, netlink_error};
use crate::state::StateDirectory;
use crate::table::{Table, base_chain};
use crate::{Error, HwAddr, IfName, netlink};

const TABLE_NAME: &str = "basalt__hairpins";
/// The file that lists the bridge ports that may be in hairpin mode.
const PORTS_FILE: &str = "ports";

/// A guest interface to which a network forward or a proxy device sends traffic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hairpin {
    /// The interface on the host.
    pub port: IfName,
    pub mac: HwAddr,
}

impl Host {
    /// Installs the broadcast filters that these ports need before [`Host::enable_hairpins`], and turns hairpin mode
    /// off on ports that only an earlier call listed. The caller must not make concurrent calls.
    pub async fn ensure_hairpins(&self, hairpins: &[Hairpin]) -> Result<(), Error> {
        let state = StateDirectory::for_hairpins(&self.state_dir);
        for former_port in state.read(PORTS_FILE)?.unwrap_or_default().lines() {
            if let Ok(former_port) = IfName::new(former_port)
                && hairpins.iter().all(|hairpin| hairpin.port != former_port)
            {
                set_hairpin_mode(&former_port, false).await?;
            }
        }
        state.create()?;
        state
            .write(PORTS_FILE, &hairpins.iter().map(|hairpin| hairpin.port.as_str()).collect::<Vec<_>>().join("\n"))?;
        let format_rule = |Hairpin { port, mac }: &Hairpin| {
            format!("iifname \"{port}\" oifname \"{port}\" ether daddr != {mac} drop")
        };
        let rules: Vec<String> = hairpins.iter().map(format_rule).collect();
        let chains: Vec<String> =
            base_chain("forward", "filter hook forward priority -200", &rules).into_iter().collect();
        let error_context = IfName::new("hairpins").expect("this is a valid interface name");
        Table {
            family: "bridge",
            name: TABLE_NAME.to_owned(),
            state_directory: &state,
            interface_for_errors: &error_context,
        }
        .ensure(&*self.runner, &chains)
        .await
    }

    /// Puts the ports into hairpin mode, skipping those that do not exist. This must be repeated after each start of a
    /// guest, because the guest then gets a new port.
    pub async fn enable_hairpins(&self, hairpins: &[Hairpin]) -> Result<(), Error> {
        for hairpin in hairpins {
            set_hairpin_mode(&hairpin.port, true).await?;
        }
        Ok(())
    }
}

async fn set_hairpin_mode(port: &IfName, is_on: bool) -> Result<(), Error> {
    match find_link(port).await? {
        Some(link) if link.master_index.is_some() => {
            netlink::set_hairpin(link.index, is_on).await.map_err(netlink_error(port, "set its hairpin mode"))
        }
        Some(_) | None => Ok(()),
    }
}
