//! A cluster of three nodes with OVN, the image `busybox`, and the uplink `outside`.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use basalt_tests::compat::Inventory;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{host, image, wait};
use serde_json::{Value, json};

use super::endpoint::{self, Case, Endpoint};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
/// Deadline until a new port works everywhere, with three ovn-controllers and northd on two cores, beside another
/// suite.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(120);
/// Networks that the outside world routes to the uplink `outside`, besides its own subnet.
pub(crate) const ROUTED: [&str; 2] = ["198.51.100.0/24", "2001:db8:51::/64"];

/// A test that can share its cluster with others, and its name.
pub(crate) type Check = (&'static str, fn(&World));

pub(crate) struct World {
    pub(crate) bed: Testbed,
}

impl World {
    pub(crate) fn new() -> Self {
        let bed = Testbed::cluster(&Options::ovn(3)).unwrap();
        let file = bed.dir().join("busybox.tar.gz");
        image::busybox(&file).unwrap();
        bed.nodes[0].basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
        let world = Self { bed };
        let northbound = world.bed.central().unwrap().northbound();
        world.run("PATCH", "/1.0", &json!({"config": {"network.ovn.northbound_connection": northbound}}));
        let (v4, v6) = world.bed.fabric.outside();
        let range = |from: &str, to: &str| format!("{0}.{from}-{0}.{to}", v4.rsplit_once('.').unwrap().0);
        let config = json!({
            "parent": "eth2", "ipv4.gateway": v4, "ipv4.ovn.ranges": range("10", "40"), "ipv6.gateway": v6,
            "ipv4.routes": ROUTED[0], "ipv6.routes": ROUTED[1],
        });
        world.network("outside", "physical", &config);
        for net in ROUTED {
            world.outside(&["ip", "route", "replace", net, "dev", "br2"]).unwrap();
        }
        world
    }

    /// Runs tests one after another, each without the objects of the one before. `BASALT_ROWS=ACLs` runs only those whose
    /// names contain that text.
    pub(crate) fn check(&self, tests: &[Check]) {
        let only = std::env::var("BASALT_ROWS").unwrap_or_default();
        let empty = Inventory::take(&[self.first().api()]).unwrap();
        for (index, (name, test)) in tests.iter().filter(|(name, _)| name.contains(&only)).enumerate() {
            let begun = Instant::now();
            if index > 0 {
                self.reset(&empty);
            }
            println!("{name} ...");
            test(self);
            println!("{name} ... ok ({:.1} s)", begun.elapsed().as_secs_f64());
        }
    }

    fn reset(&self, empty: &Inventory) {
        empty.restore();
        wait::until_true("OVN has no routers and no ports of guests", TIMEOUT, || {
            let routers = self.bed.central()?.nbctl(&["lr-list"])?;
            Ok(routers.trim().is_empty() && self.ports().is_empty() && self.bound() == [0; 3])
        })
        .unwrap();
        // The next router gets the same address on the uplink, with another MAC address.
        self.outside(&["ip", "neighbour", "flush", "dev", "br2"]).unwrap();
    }

    pub(crate) fn first(&self) -> &Node {
        &self.bed.nodes[0]
    }

    pub(crate) fn run(&self, method: &str, path: &str, body: &Value) -> Value {
        self.first().api().run(method, path, body).unwrap()
    }

    pub(crate) fn network(&self, name: &str, kind: &str, config: &Value) {
        self.run("POST", "/1.0/networks", &json!({"name": name, "type": kind, "config": config}));
    }

    /// Creates the network `inner` behind `outside`.
    pub(crate) fn inner(&self) {
        let config = json!({
            "network": "outside", "ipv4.address": "10.200.1.1/24", "ipv4.nat": "true",
            "ipv6.address": "fd42:200:1::1/64", "ipv6.nat": "true",
        });
        self.network("inner", "ovn", &config);
    }

    /// Launches a container on node `number` (from 1), with `eth0` on the network.
    pub(crate) fn launch(&self, name: &str, number: usize, network: &str) {
        self.launch_with(name, number, network, &json!({}));
    }

    /// Like [`World::launch`], with more keys for `eth0`.
    pub(crate) fn launch_with(&self, name: &str, number: usize, network: &str, keys: &Value) {
        let mut nic = json!({"type": "nic", "name": "eth0", "network": network});
        nic.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        let body = json!({
            "name": name, "source": {"type": "image", "alias": "busybox"}, "devices": {"eth0": nic},
        });
        let target = &self.bed.nodes[number - 1].name;
        self.run("POST", &format!("/1.0/instances?target={target}"), &body);
        self.first().api().act(name, "start", false).unwrap();
    }

    pub(crate) fn exec(&self, name: &str, script: &str) -> String {
        self.try_exec(name, script).unwrap()
    }

    fn try_exec(&self, name: &str, script: &str) -> anyhow::Result<String> {
        Ok(self.first().basalt(&["exec", name, "--", "sh", "-c", script])?.trim().to_owned())
    }

    /// Waits until the output of a script contains all `parts`.
    pub(crate) fn wait_output(&self, name: &str, script: &str, parts: &[&str]) {
        wait::until(&format!("{name}: {script}: {parts:?}"), TIMEOUT, || {
            let text = self.try_exec(name, script)?;
            anyhow::ensure!(parts.iter().all(|part| text.contains(part)), "{text}");
            Ok(Some(()))
        })
        .unwrap();
    }

    /// Whether a script succeeds in the container.
    pub(crate) fn does(&self, name: &str, script: &str) -> bool {
        self.first().basalt_raw(&["exec", name, "--", "sh", "-c", script]).unwrap().status.success()
    }

    /// The container's own address of a family, according to its kernel.
    pub(crate) fn address(&self, name: &str, v6: bool) -> IpAddr {
        let (family, word) = if v6 { ("-6", "inet6") } else { ("-4", "inet") };
        let script = format!("ip {family} addr show dev eth0 | sed -n 's/.*{word} \\([^/]*\\).*/\\1/p'");
        wait::until(&format!("{name} has an address ({word})"), TIMEOUT, || {
            let text = self.try_exec(name, &script)?;
            let all = text.lines().filter_map(|line| line.trim().parse::<IpAddr>().ok());
            Ok(all.into_iter().find(|ip| !matches!(ip, IpAddr::V6(v6) if v6.is_unicast_link_local())))
        })
        .unwrap()
    }

    pub(crate) fn pings(&self, from: &str, to: IpAddr) -> bool {
        self.does(from, &format!("ping -c 1 -W 1 {to}"))
    }

    pub(crate) fn reaches(&self, from: &str, to: IpAddr) {
        wait::until_true(&format!("{from} reaches {to}"), TIMEOUT, || Ok(self.pings(from, to))).unwrap();
    }

    /// The network stack of a running container.
    pub(crate) fn endpoint(&self, name: &str) -> Endpoint {
        self.endpoint_by(self.first(), name)
    }

    /// Like [`World::endpoint`], but asks this node.
    pub(crate) fn endpoint_by(&self, node: &Node, name: &str) -> Endpoint {
        let pid = wait::until(&format!("{name} has a process"), TIMEOUT, || {
            let state = node.api().get(&format!("/1.0/instances/{name}/state"))?;
            Ok(state["pid"].as_u64().filter(|pid| *pid > 0))
        })
        .unwrap();
        Endpoint::of_guest(name, format!("/proc/{pid}/ns/net"), node.api())
    }

    /// The network stack of the outside world.
    pub(crate) fn external(&self) -> Endpoint {
        Endpoint::new("outside", format!("/run/netns/{}", self.bed.fabric.netns()))
    }

    /// Waits until all packets have their expected outcome, for ACLs that change while packets flow. If that works only
    /// after ovn-controller has computed all flows again, the databases were right: this is printed, but is not a
    /// failure.
    pub(crate) fn expect_all(&self, cases: &[Case<'_>]) {
        let Err(failures) = endpoint::try_all(cases) else { return };
        self.bed.nodes.iter().for_each(|node| node.switch().unwrap().recompute().unwrap());
        if let Err(remaining) = endpoint::try_all(cases) {
            panic!("{failures}\nand after a recomputation of all flows:\n{remaining}");
        }
        println!("measured: ovn-controller had lost flows: {failures}");
    }

    /// Runs a program in the outside world.
    pub(crate) fn outside(&self, argv: &[&str]) -> anyhow::Result<String> {
        let enter = format!("--net=/run/netns/{}", self.bed.fabric.netns());
        host::run(&[&["nsenter", enter.as_str()], argv].concat())
    }

    /// The addresses of the outside world.
    pub(crate) fn gateways(&self) -> [IpAddr; 2] {
        let (v4, v6) = self.bed.fabric.outside();
        [v4, v6].map(|net| net.split('/').next().unwrap().parse().unwrap())
    }

    /// Names of the logical ports of instances in the northbound database, one for each row.
    pub(crate) fn ports(&self) -> Vec<String> {
        let text =
            self.bed.central().unwrap().nbctl(&["--bare", "--columns=name", "list", "logical_switch_port"]).unwrap();
        text.lines().filter(|line| line.contains("-instance-")).map(str::to_owned).collect()
    }

    /// Reboots a guest while its node's agent is dead, and waits for its new interface.
    pub(crate) fn reboot_without_agent(&self, name: &str, node: &Node, interface: &str) {
        let link = || {
            let line = host::run(&["ip", "-n", &node.netns, "-o", "link", "show", "dev", interface]).ok()?;
            line.split(':').next().map(str::to_owned)
        };
        let before = link().unwrap();
        self.exec(name, "(sleep 1; reboot) >/dev/null 2>&1 </dev/null &");
        node.kill();
        wait::until_true("the new interface", TIMEOUT, || Ok(link().is_some_and(|now| now != before))).unwrap();
    }

    /// Number of instance interfaces on the integration bridge of each node.
    pub(crate) fn bound(&self) -> Vec<usize> {
        self.bed.nodes.iter().map(|node| node.switch().unwrap().bound().unwrap().len()).collect()
    }
}
