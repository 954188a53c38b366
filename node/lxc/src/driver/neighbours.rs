//! Proxy ARP/NDP entries on the host's parent interface, for the addresses of routed interfaces.
//!
//! LXC adds them when the guest starts, but the kernel drops them whenever the parent goes down or briefly loses
//! carrier.

use std::net::IpAddr;

use basalt_driver::host::interface_exists;
use basalt_driver::{GuestStatus, State};
use basalt_runtime::{ExecError, Invocation, fs};

use super::LxcDriver;
use crate::device::{Device, parse_devices};
use crate::process::Process;

/// A proxy entry: an address, and the host interface that answers for it.
type ProxyEntry = (IpAddr, String);

impl LxcDriver {
    /// Restores the missing proxy entries of a running guest. Does nothing while another operation works on the guest.
    pub(super) async fn restore_neighbour_proxies(&self, status: &GuestStatus) {
        let id = status.id;
        if status.state == State::Stopped {
            return;
        }
        let Some(init) = status.pid.and_then(Process::find) else { return };
        let lxc_config = fs::read_to_string(self.directory(id).file("config")).unwrap_or_default();
        // Skip missing parent interfaces; they may come back later.
        let needed_entries: Vec<ProxyEntry> =
            needed_proxy_entries(&lxc_config).into_iter().filter(|(_, link)| interface_exists(link)).collect();
        if needed_entries.is_empty() {
            return;
        }
        let existing_entries = match self.run_ip_neigh(&["show", "proxy"]).await {
            Ok(ip_output) => parse_proxy_entries(&ip_output),
            Err(error) => {
                tracing::warn!(instance = %id, %error, "cannot list the host's neighbour proxy entries");
                return;
            }
        };
        let Some(_lock) = self.locks.try_lock(id) else { return };
        for (address, link) in needed_entries.into_iter().filter(|entry| !existing_entries.contains(entry)) {
            // LXC removes the entries when the guest stops, so do not add any afterwards.
            if !init.is_alive() {
                return;
            }
            if let Err(error) = self.run_ip_neigh(&["add", "proxy", &address.to_string(), "dev", &link]).await {
                tracing::warn!(instance = %id, %address, %error, "cannot add a neighbour proxy entry on the host");
            }
        }
    }

    async fn run_ip_neigh(&self, args: &[&str]) -> Result<String, ExecError> {
        let command = Invocation::new("ip").arg("neigh").args(args.iter().copied());
        self.runner.run(command).await.map(|output| output.stdout_text())
    }
}

/// Returns the proxy entries for the interfaces in the text of an LXC configuration file.
fn needed_proxy_entries(config: &str) -> Vec<ProxyEntry> {
    let mut proxy_entries = Vec::new();
    for device in parse_devices(config) {
        if let Device::Interface(interface) = device {
            let link = interface.link.clone().unwrap_or_default();
            proxy_entries.extend(interface.proxied_addresses().into_iter().map(|address| (address, link.clone())));
        }
    }
    proxy_entries
}

/// Reads lines such as `192.0.2.5 dev eth0 proxy`.
fn parse_proxy_entries(ip_output: &str) -> Vec<ProxyEntry> {
    let parse_entry = |line: &str| {
        let mut words = line.split_whitespace();
        Some((words.next()?.parse::<IpAddr>().ok()?, words.skip_while(|word| *word != "dev").nth(1)?.to_owned()))
    };
    ip_output.lines().filter_map(parse_entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_entries_are_needed_only_with_l2proxy() {
        let routed = "lxc.net.0.type = veth\nlxc.net.0.veth.mode = router\nlxc.net.0.link = up0\n\
                      lxc.net.0.l2proxy = 1\nlxc.net.0.ipv4.address = 192.0.2.5/32\n\
                      lxc.net.0.ipv4.gateway = 169.254.0.1\nlxc.net.0.ipv6.address = 2001:db8::5/128\n";
        let shown = "192.0.2.5 dev up0  proxy \n2001:db8::5 dev up0  proxy \n";
        assert_eq!(needed_proxy_entries(routed), parse_proxy_entries(shown));
        assert_eq!(parse_proxy_entries(shown)[0], ("192.0.2.5".parse().unwrap(), "up0".to_owned()));
        assert_eq!(needed_proxy_entries(&routed.replace("lxc.net.0.l2proxy = 1\n", "")), []);
    }
}
