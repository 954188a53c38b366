//! Addresses of routed interfaces, for which the host answers on the interface of its own that leads to others.
//!
//! LXC has it do so when the guest starts, but the kernel forgets that whenever the host's interface is down, or has no
//! cable for a moment.

use std::net::IpAddr;

use basalt_driver::host::interface_exists;
use basalt_driver::{GuestStatus, State};
use basalt_runtime::{ExecError, Invocation, fs};

use super::LxcDriver;
use crate::device::{Device, of_config};
use crate::process::Process;

/// An address, and the host's interface where it is answered for.
type Answer = (IpAddr, String);

impl LxcDriver {
    /// Has the host answer again for the addresses of a running guest. Does nothing while another operation works on
    /// the guest.
    pub(super) async fn renew_answers(&self, found: &GuestStatus) {
        let id = found.id;
        let Some(init) = found.pid.filter(|_| found.state != State::Stopped).and_then(Process::find) else { return };
        let config = fs::read_to_string(self.directory(id).file("config")).unwrap_or_default();
        // An interface that the host has lost may come back.
        let wanted: Vec<Answer> = answers(&config).into_iter().filter(|(_, link)| interface_exists(link)).collect();
        if wanted.is_empty() {
            return;
        }
        let known = match self.neighbours(&["show", "proxy"]).await {
            Ok(shown) => known(&shown),
            Err(error) => {
                tracing::warn!(instance = %id, %error, "cannot list the host's neighbour proxy entries");
                return;
            }
        };
        let Some(_lock) = self.locks.try_lock(id) else { return };
        for (address, link) in wanted.into_iter().filter(|answer| !known.contains(answer)) {
            // When the guest ends, LXC has the host stop.
            if !init.alive() {
                return;
            }
            if let Err(error) = self.neighbours(&["add", "proxy", &address.to_string(), "dev", &link]).await {
                tracing::warn!(instance = %id, %address, %error, "cannot add a neighbour proxy entry on the host");
            }
        }
    }

    async fn neighbours(&self, args: &[&str]) -> Result<String, ExecError> {
        let command = Invocation::new("ip").arg("neigh").args(args.iter().copied());
        self.runner.run(command).await.map(|output| output.text())
    }
}

fn answers(config: &str) -> Vec<Answer> {
    let mut answers = Vec::new();
    for device in of_config(config) {
        if let Device::Interface(interface) = device {
            let link = interface.link.clone().unwrap_or_default();
            answers.extend(interface.answered().into_iter().map(|address| (address, link.clone())));
        }
    }
    answers
}

/// Reads lines such as `192.0.2.5 dev eth0 proxy`.
fn known(shown: &str) -> Vec<Answer> {
    let answer = |line: &str| {
        let mut words = line.split_whitespace();
        Some((words.next()?.parse::<IpAddr>().ok()?, words.skip_while(|word| *word != "dev").nth(1)?.to_owned()))
    };
    shown.lines().filter_map(answer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_answers_only_where_it_was_asked_to() {
        let routed = "lxc.net.0.type = veth\nlxc.net.0.veth.mode = router\nlxc.net.0.link = up0\n\
                      lxc.net.0.l2proxy = 1\nlxc.net.0.ipv4.address = 192.0.2.5/32\n\
                      lxc.net.0.ipv4.gateway = 169.254.0.1\nlxc.net.0.ipv6.address = 2001:db8::5/128\n";
        let shown = "192.0.2.5 dev up0  proxy \n2001:db8::5 dev up0  proxy \n";
        assert_eq!(answers(routed), known(shown));
        assert_eq!(known(shown)[0], ("192.0.2.5".parse().unwrap(), "up0".to_owned()));
        assert_eq!(answers(&routed.replace("lxc.net.0.l2proxy = 1\n", "")), []);
    }
}
