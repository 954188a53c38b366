//! Host ends of the network interfaces of VMs, which are taps.

use std::path::Path;

use basalt_driver::host::interface_exists;
use basalt_driver::{Attachment, Error, Link, Nic, SwitchPort, Traffic};
use basalt_model::Mac;
use basalt_model::device::Vlans;
use basalt_runtime::{CommandRunner, ExecError, Invocation, fs};
use serde::{Deserialize, Serialize};

/// A tap, and the network that it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tap {
    #[serde(rename = "host_name")]
    pub host_interface_name: String,
    pub mtu: Option<u32>,
    /// The Linux bridge that the tap is a port of; `None` if it has none, as on a logical network.
    pub bridge: Option<String>,
    /// The commands, each a program and its arguments, that add the tap to an Open vSwitch with a userspace datapath.
    #[serde(rename = "registration")]
    pub switch_registration_commands: Vec<Vec<String>>,
    /// The tap's VLANs on the bridge.
    #[serde(default, skip_serializing_if = "Vlans::is_default")]
    pub vlans: Vlans,
}

impl Tap {
    /// Fails for interface types that only containers support.
    pub fn from_nic(nic: &Nic) -> Result<Self, Error> {
        let is_allowed_byte = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
        let host_name = nic.host_interface_name.clone();
        // Linux limits interface names to 15 bytes.
        if host_name.is_empty() || host_name.len() > 15 || !host_name.bytes().all(is_allowed_byte) {
            return Err(Error::Unsupported(format!("device {}: interface name {host_name:?}", nic.device)));
        }
        let mut vlans = Vlans::default();
        let (bridge, registration) = match &nic.attachment {
            Attachment::Bridge(bridge) => (Some(bridge.clone()), Vec::new()),
            Attachment::KernelSwitch | Attachment::Unattached => (None, Vec::new()),
            Attachment::BridgeWithVlans(bridge, port_vlans) => {
                vlans = port_vlans.clone();
                (Some(bridge.clone()), Vec::new())
            }
            Attachment::Ipvlan(..) | Attachment::Macvlan(_) | Attachment::Physical(_) | Attachment::Routed(_) => {
                let reason = "only containers can have such an interface; use a port of a bridge";
                return Err(Error::Unsupported(format!("device {}: {reason}", nic.device)));
            }
            Attachment::UserspaceSwitch(port) => (None, registration_commands(&host_name, port)),
        };
        Ok(Tap {
            host_interface_name: host_name,
            mtu: nic.mtu,
            bridge,
            switch_registration_commands: registration,
            vlans,
        })
    }

    /// Makes the tap for an engine that runs as `user`. It stays until [`Self::remove`].
    pub async fn create(&self, runner: &dyn CommandRunner, user: u32) -> Result<(), ExecError> {
        // The engine must be able to open `/dev/net/tun`. udev normally makes it accessible to all users, which is safe
        // because each tap admits only its own user. On a host without udev, the device may still be restricted.
        if let Err(error) = runner.run(Invocation::new("chmod").args(["a+rw", "/dev/net/tun"])).await {
            tracing::debug!(%error, "cannot make the tun device accessible to all users");
        }
        let user = user.to_string();
        let arguments = ["tuntap", "add", "dev", &self.host_interface_name, "mode", "tap", "user", &user];
        runner.run(Invocation::new("ip").args(arguments)).await.map(drop)
    }

    /// Removes the tap if it still exists.
    pub async fn remove(&self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        let name = self.host_interface_name.as_str();
        if !interface_exists(name) {
            return Ok(());
        }
        match runner.run(Invocation::new("ip").args(["link", "delete", "dev", name])).await {
            Err(_) if !interface_exists(name) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Attaches the tap, which exists and is down, to its network.
    pub async fn attach(&self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        self.register(runner).await;
        // This comes last, because a switch that attached the interface may have brought it down.
        self.bring_up(runner).await
    }

    /// Registers the tap with its userspace switch, if it has one.
    pub async fn register(&self, runner: &dyn CommandRunner) {
        for command in &self.switch_registration_commands {
            let Some((program, arguments)) = command.split_first() else { continue };
            if let Err(error) = runner.run(Invocation::new(program).args(arguments)).await {
                // The guest must start even while the switch is down: the switch takes the interface once it is back.
                tracing::warn!(interface = self.host_interface_name, %error, "cannot register the interface with its switch");
            }
        }
    }

    /// Makes the tap a port of its bridge, if it has one, and brings it up.
    pub async fn bring_up(&self, runner: &dyn CommandRunner) -> Result<(), ExecError> {
        if let Some(bridge) = self.bridge.as_deref()
            && !self.vlans.is_default()
        {
            for command in self.vlan_commands(bridge, default_vlan(bridge)?) {
                runner.run(command).await?;
            }
        }
        let mut arguments = vec!["link", "set", "dev", &self.host_interface_name];
        let mtu = self.mtu.map(|mtu| mtu.to_string());
        if let Some(mtu) = &mtu {
            arguments.extend(["mtu", mtu]);
        }
        if let Some(bridge) = &self.bridge {
            arguments.extend(["master", bridge]);
        }
        arguments.push("up");
        runner.run(Invocation::new("ip").args(arguments)).await.map(drop)
    }

    /// Returns the commands that add the tap to `bridge` afresh, and configure its VLANs. The tap is down meanwhile,
    /// because the bridge first puts every new port into the VLAN `default_vlan_id`, which may be the wrong one.
    fn vlan_commands(&self, bridge: &str, default_vlan_id: Option<u16>) -> Vec<Invocation> {
        let name = self.host_interface_name.as_str();
        let link_command = |change: [&str; 2]| Invocation::new("ip").args(["link", "set", "dev", name]).args(change);
        let vlan_command = |verb: &str, id: u16| {
            Invocation::new("bridge").args(["vlan", verb, "dev", name, "vid"]).arg(id.to_string())
        };
        let mut commands = vec![link_command(["down", "nomaster"]), link_command(["master", bridge])];
        if let Some(untagged_vlan) = self.vlans.untagged {
            commands.extend(default_vlan_id.map(|id| vlan_command("del", id)));
            commands.push(vlan_command("add", untagged_vlan).args(["pvid", "untagged"]));
        }
        commands.extend(self.vlans.tagged.iter().map(|id| vlan_command("add", *id)));
        commands
    }

    /// Returns the state and counters of the guest's interface `name`, as read from the tap. The result has no IP
    /// addresses, because the host cannot see them.
    pub fn guest_link(&self, name: &str, mac: Mac) -> Link {
        let directory = Path::new("/sys/class/net").join(&self.host_interface_name);
        let read = |name: &str| fs::read_to_string(directory.join(name)).unwrap_or_default();
        let read_number = |name: String| read(&name).trim().parse().unwrap_or(0);
        let traffic = |direction: &str| {
            let read_counter = |counter: &str| read_number(format!("statistics/{direction}_{counter}"));
            Traffic {
                bytes: read_counter("bytes"),
                packets: read_counter("packets"),
                errors: read_counter("errors"),
                dropped: read_counter("dropped"),
            }
        };
        Link {
            name: name.to_owned(),
            mac: Some(mac),
            mtu: u32::try_from(read_number("mtu".to_owned())).unwrap_or(0),
            // A working tap may report the state `unknown`.
            up: matches!(read("operstate").trim(), "up" | "unknown"),
            addresses: Vec::new(),
            // The guest receives what the host sends.
            received: traffic("tx"),
            sent: traffic("rx"),
        }
    }
}

/// Returns the VLAN that a bridge gives to new ports, if any.
///
/// # Errors
/// The bridge does not filter VLANs. Such a bridge would accept the VLAN settings of a port, but ignore them.
fn default_vlan(bridge: &str) -> Result<Option<u16>, ExecError> {
    let settings = Path::new("/sys/class/net").join(bridge).join("bridge");
    let read = |name: &str| fs::read_to_string(settings.join(name)).ok()?.trim().parse::<u16>().ok();
    if read("vlan_filtering") != Some(1) {
        let reason = format!("{bridge} does not filter VLANs: set vlan_filtering=1 on it");
        return Err(ExecError::Io { program: "bridge".into(), source: std::io::Error::other(reason) });
    }
    Ok(read("default_pvid").filter(|id| *id != 0))
}

/// Returns the commands that register a new interface with a userspace switch: they delete any old port of that name,
/// and add the port again. These are two transactions, because the switch would see no change if both were in one.
fn registration_commands(interface: &str, switch_port: &SwitchPort) -> Vec<Vec<String>> {
    let vsctl = || {
        Invocation::new("ovs-vsctl")
            .args(["--timeout=10".to_owned(), format!("--db=unix:{}", switch_port.database_socket.display())])
    };
    let ids =
        switch_port.external_id_keys.iter().map(|key| format!("external_ids:{key}=\"{}\"", switch_port.logical_port));
    let add_arguments =
        ["--may-exist", "add-port", &switch_port.bridge, interface, "--", "set", "interface", interface];
    let commands = [vsctl().args(["--if-exists", "del-port", interface]), vsctl().args(add_arguments).args(ids)];
    commands.iter().map(Invocation::argv).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_leaves_the_default_vlan_for_its_own() {
        let vlans = Vlans { untagged: Some(5), tagged: [10].into() };
        let tap = Tap {
            host_interface_name: "t1".into(),
            mtu: None,
            bridge: None,
            switch_registration_commands: Vec::new(),
            vlans,
        };
        let lines: Vec<String> = tap.vlan_commands("br1", Some(1)).iter().map(|one| one.argv().join(" ")).collect();
        let expected = [
            "ip link set dev t1 down nomaster",
            "ip link set dev t1 master br1",
            "bridge vlan del dev t1 vid 1",
            "bridge vlan add dev t1 vid 5 pvid untagged",
            "bridge vlan add dev t1 vid 10",
        ];
        assert_eq!(lines, expected);
        assert!(default_vlan("no-such-bridge").is_err());
    }

    #[test]
    fn an_interface_is_registered_again() {
        let port = SwitchPort {
            database_socket: "/run/db.sock".into(),
            bridge: "br-int".into(),
            logical_port: "p1".into(),
            external_id_keys: vec!["iface-id", "own"],
        };
        let lines: Vec<String> = registration_commands("t1", &port).iter().map(|command| command.join(" ")).collect();
        let switch = "ovs-vsctl --timeout=10 --db=unix:/run/db.sock";
        let ids = r#"external_ids:iface-id="p1" external_ids:own="p1""#;
        assert_eq!(
            lines,
            [
                format!("{switch} --if-exists del-port t1"),
                format!("{switch} --may-exist add-port br-int t1 -- set interface t1 {ids}"),
            ]
        );
    }
}
