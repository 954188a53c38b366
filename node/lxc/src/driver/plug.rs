//! Plugging single devices into a running guest, and unplugging them.

use std::io;

use async_trait::async_trait;
use basalt_driver::host::interface_exists;
use basalt_model::InstanceId;
use basalt_runtime::{ExecError, Invocation, error_chain, fs};

use super::LxcDriver;
use super::follow::Hotplug;
use crate::device::{Device, Interface, InterfaceKind};
use crate::mount;
use crate::process::Process;

/// A running guest.
#[derive(Debug, Clone, Copy)]
pub(super) struct RunningGuest<'a> {
    pub(super) driver: &'a LxcDriver,
    pub(super) id: InstanceId,
    /// The container's init process.
    pub(super) init: Process,
}

#[async_trait]
impl Hotplug for RunningGuest<'_> {
    async fn plug(&self, device: &Device) -> io::Result<()> {
        let runner = &*self.driver.runner;
        let directory = self.driver.directory(self.id);
        let result = match device {
            Device::Interface(interface) => self.plug_interface(interface).await.map_err(io::Error::other),
            Device::Disk(disk) => return mount::attach(self.init, disk.clone(), directory.path().to_owned()).await,
            Device::CgroupRule(rule) => return self.write_device_rule("devices.allow", rule).await,
            Device::Proxy(proxy) => proxy.listen()?.spawn_forwarder(runner, directory.path(), self.init).await,
        };
        if result.is_err()
            && let Err(error) = self.unplug(device).await
        {
            tracing::warn!(instance = %self.id, error = error_chain(&error), "cannot clean up after a device");
        }
        result
    }

    async fn unplug(&self, device: &Device) -> io::Result<()> {
        let directory = self.driver.directory(self.id);
        match device {
            Device::Interface(interface) => self.unplug_interface(interface).await,
            Device::Disk(disk) => mount::detach(self.init, disk.clone(), directory.path()).await,
            Device::CgroupRule(rule) => self.write_device_rule("devices.deny", rule).await,
            Device::Proxy(proxy) => proxy.stop(directory.path()).await,
        }
    }

    fn has_interface(&self, name: &str) -> bool {
        let net_dev = fs::read_to_string(format!("/proc/{}/net/dev", self.init.pid)).unwrap_or_default();
        net_dev
            .lines()
            .any(|line| line.trim_start().split_once(':').is_some_and(|(interface_name, _)| interface_name == name))
    }
}

impl RunningGuest<'_> {
    async fn unplug_interface(&self, interface: &Interface) -> io::Result<()> {
        let Interface { kind, host_interface_name: host_name, name, .. } = interface;
        let still_exists = || match kind {
            InterfaceKind::Veth => interface_exists(host_name),
            InterfaceKind::Macvlan => self.has_interface(name),
        };
        if !still_exists() {
            return Ok(());
        }
        let delete_command = match kind {
            // Deleting the host end also deletes the guest's end.
            InterfaceKind::Veth => ip_command(&["link", "delete", "dev", host_name]),
            InterfaceKind::Macvlan => self.ip_command_in_guest(&["link", "delete", "dev", name]),
        };
        let result = self.run(delete_command).await;
        result.map(drop).or_else(|error| if still_exists() { Err(io::Error::other(error)) } else { Ok(()) })
    }

    /// Changes what a privileged guest may do with a device, through `lxc-cgroup`. On cgroup version 2, only the
    /// guest's LXC monitor can do that, because the rules are a BPF program that the monitor has loaded.
    async fn write_device_rule(&self, cgroup_file: &str, rule: &str) -> io::Result<()> {
        let path = self.driver.lxc_path.to_string_lossy();
        let args = ["-P", &path, "-n", &self.id.to_string(), cgroup_file, rule].map(str::to_owned);
        self.run(Invocation::new("lxc-cgroup").args(args)).await.map(drop).map_err(io::Error::other)
    }

    /// Creates the interface as LXC does at start.
    async fn plug_interface(&self, interface: &Interface) -> Result<(), ExecError> {
        match interface.kind {
            InterfaceKind::Veth => self.add_veth_pair(interface).await?,
            InterfaceKind::Macvlan => self.add_macvlan(interface).await?,
        }
        self.run(self.ip_command_in_guest(&["link", "set", "dev", &interface.name, "up"])).await?;
        // The hook is a shell command that connects the interface to a userspace switch.
        if let Some(hook) = &interface.switch_hook {
            let pid = self.init.pid.to_string();
            self.run(command_without_module_loading("/bin/sh").args(["-c", hook]).env("LXC_PID", pid)).await?;
        }
        Ok(())
    }

    async fn add_veth_pair(&self, interface: &Interface) -> Result<(), ExecError> {
        // `link` is the bridge, if the interface has one.
        let Interface { host_interface_name: host_name, name, mac, link, .. } = interface;
        let pid = self.init.pid.to_string();
        let bridge_mtu = match link {
            Some(bridge) => parse_mtu(&self.run(ip_command(&["-o", "link", "show", "dev", bridge])).await?),
            None => None,
        };
        let guest_mtu = interface.mtu.as_deref().or(bridge_mtu.as_deref());
        // The host end's MTU is at least the bridge's, as at a container's start, because a port with a smaller MTU
        // would lower the MTU of the whole bridge.
        let to_number = |mtu: &&str| mtu.parse::<u32>().unwrap_or_default();
        let host_mtu = guest_mtu.into_iter().chain(bridge_mtu.as_deref()).max_by_key(to_number);
        let [guest_mtu, host_mtu] = [guest_mtu, host_mtu].map(|mtu| mtu.map_or_else(Vec::new, |mtu| vec!["mtu", mtu]));
        let add_command =
            ip_command(&["link", "add", "dev", host_name]).args(host_mtu).args(["type", "veth", "peer", "name", name]);
        self.run(add_command.args(["address", mac]).args(guest_mtu).args(["netns", &pid])).await?;
        let master: Vec<&str> = link.iter().flat_map(|bridge| ["master", bridge]).collect();
        self.run(ip_command(&["link", "set", "dev", host_name]).args(master).arg("up")).await.map(drop)
    }

    async fn add_macvlan(&self, interface: &Interface) -> Result<(), ExecError> {
        // `link` is the parent interface on the host.
        let Interface { name, mac, mtu, link, .. } = interface;
        let pid = self.init.pid.to_string();
        let link: Vec<&str> = link.iter().flat_map(|link| ["link", link]).collect();
        let mtu: Vec<&str> = mtu.iter().flat_map(|mtu| ["mtu", mtu]).collect();
        let add_command = ip_command(&["link", "add"]).args(link).args(["name", name, "address", mac]).args(mtu);
        self.run(add_command.args(["netns", &pid, "type", "macvlan", "mode", "bridge"])).await.map(drop)
    }

    /// Builds an `ip` command that runs in the guest's network namespace.
    fn ip_command_in_guest(&self, args: &[&str]) -> Invocation {
        let nsenter_args = ["--target", &self.init.pid.to_string(), "--net", "ip"].map(str::to_owned);
        command_without_module_loading("nsenter").args(nsenter_args).args(args.iter().copied())
    }

    /// Runs a program of the host, and returns its output.
    async fn run(&self, command: Invocation) -> Result<String, ExecError> {
        self.driver.runner.run(command).await.map(|output| output.stdout_text())
    }
}

/// Builds a command that cannot load kernel modules, for programs that name an interface of the guest. The guest can
/// rename the interface at any time. When a program asks for an interface that does not exist, the kernel tries to load
/// a module of that name, and the instance's user has chosen the name.
fn command_without_module_loading(program: &str) -> Invocation {
    Invocation::new("setpriv").args(["--bounding-set=-sys_module", "--inh-caps=-sys_module", program])
}

fn ip_command(args: &[&str]) -> Invocation {
    Invocation::new("ip").args(args.iter().copied())
}

/// Reads the MTU from the output of `ip link show`.
fn parse_mtu(ip_output: &str) -> Option<String> {
    ip_output.split_whitespace().skip_while(|word| *word != "mtu").nth(1).map(str::to_owned)
}
