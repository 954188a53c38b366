//! Changes of a fake guest.

use parking_lot::Mutex;

use super::*;
use crate::config::PROXY_KEY_PREFIX;
use crate::device::ConfigParts;
use crate::proxy::{Proxy, settings_of};

/// Notes what it gains (`+`) and loses (`-`).
#[derive(Debug, Default)]
struct Fake {
    log: Mutex<Vec<String>>,
    /// Changes that fail.
    refuses: &'static [&'static str],
}

impl Fake {
    fn refusing(refuses: &'static [&'static str]) -> Self {
        Fake { refuses, ..Fake::default() }
    }

    fn note(&self, change: char, device: &Device) -> io::Result<()> {
        let change = match device {
            Device::Interface(interface) => format!("{change}{} {}", interface.host_interface_name, interface.name),
            Device::Disk(disk) => format!("{change}{} {}", disk.source.display(), disk.path.display()),
            Device::Proxy(proxy) => {
                let settings: basalt_model::device::Proxy = serde_json::from_str(&proxy.settings_json).unwrap();
                format!("{change}{}", settings.listen)
            }
            Device::CgroupRule(_) => panic!("there are none"),
        };
        let refuses = self.refuses.contains(&change.as_str());
        self.log.lock().push(change);
        if refuses { Err(io::Error::other("no")) } else { Ok(()) }
    }

    /// What has happened since the last call.
    fn log(&self) -> Vec<String> {
        std::mem::take(&mut *self.log.lock())
    }
}

#[async_trait]
impl Hotplug for Fake {
    async fn plug(&self, device: &Device) -> io::Result<()> {
        self.note('+', device)
    }

    async fn unplug(&self, device: &Device) -> io::Result<()> {
        self.note('-', device)
    }

    fn has_interface(&self, name: &str) -> bool {
        name == "lo"
    }
}

/// An interface that is called `inside` in the guest, with another setting.
fn nic(name: &str, inside: &str, setting: &str) -> String {
    let settings = ["type = veth".into(), format!("veth.pair = {name}"), format!("name = {inside}"), setting.into()];
    format!("# device = {name}\n{}", settings.map(|line: String| format!("lxc.net.0.{line}\n")).concat())
}

fn disk(name: &str, source: &str, path: &str) -> String {
    format!("# device = {name}\nlxc.mount.entry = {source} {path} none rbind,create=dir 0 0\n")
}

/// A proxy that listens at a port in the guest.
fn proxy(port: &str) -> String {
    let listen = format!("tcp:127.0.0.1:{port}");
    let settings = settings_of(&[("bind", "instance"), ("listen", &*listen), ("connect", "tcp:127.0.0.1:80")]);
    let proxy = Proxy::new(&basalt_driver::Proxy { device: "web".into(), settings }).unwrap();
    format!("{PROXY_KEY_PREFIX}web = {}\n", proxy.settings_json)
}

fn follower<'a>(guest: &'a Fake, previous: &[String], wanted: &[String]) -> DeviceReconciler<'a> {
    let [previous, wanted] = [previous, wanted].map(|config| ConfigParts::parse(&config.concat()).devices);
    let failures = Failures::new();
    let spoiled = Vec::new();
    DeviceReconciler {
        guest,
        current: previous.clone(),
        previous,
        desired: wanted,
        failures,
        devices_not_to_retry: spoiled,
    }
}

/// The names of those that fail, with the beginning of the reason.
fn failed<'a>(follower: &'a DeviceReconciler<'_>) -> Vec<(&'a str, &'a str)> {
    let reason = |failure: &'a Failure| match failure {
        Failure::NeedsRestart(why) | Failure::Failed(why) | Failure::Refused(why) => why.split(':').next().unwrap(),
    };
    follower.failures.iter().map(|(name, failure)| (name.as_str(), reason(failure))).collect()
}

#[tokio::test]
async fn a_device_that_fails_costs_the_guest_no_other() {
    let fake = Fake::refusing(&["+/etc /late"]);
    let previous = [nic("a", "eth0", "mtu = 1400"), disk("gone", "/usr", "gone"), disk("kept", "/usr", "kept")];
    let wanted = [
        nic("a", "eth0", "link = no-such-bridge"),
        nic("b", "eth1", "mtu = 1400"),
        nic("c", "lo", "mtu = 1400"),
        disk("good", "/usr", "good"),
        disk("kept", "/no/such", "kept"),
        disk("late", "/etc", "late"),
    ];
    let mut follower = follower(&fake, &previous, &wanted);
    let devices = follower.reconcile().await;
    assert_eq!(fake.log(), ["+b eth1", "+/usr /good", "+/etc /late", "-/usr /gone"]);
    let names: Vec<_> = devices.iter().map(|entry| entry.id().into_owned()).collect();
    assert_eq!(names, ["b", "a", "good", "kept"]);
    let bridge = "this member has no bridge no-such-bridge";
    assert_eq!(failed(&follower), [("a", bridge), ("c", "name"), ("kept", "source"), ("late", "no")]);
    assert!(matches!(&follower.failures["c"], Failure::Failed(_)), "a restart frees the name");
    assert!(matches!(&follower.failures["a"], Failure::Refused(_)), "a restart would fail");
    assert!(follower.devices_not_to_retry.is_empty(), "the next attempt costs nothing");
}

#[tokio::test]
async fn only_a_bridge_has_ports() {
    let fake = Fake::default();
    let mut follower = follower(&fake, &[], &[nic("a", "eth0", "link = lo")]);
    follower.reconcile().await;
    assert_eq!((fake.log(), failed(&follower)), (Vec::new(), vec![("a", "lo is not a bridge")]));
}

#[tokio::test]
async fn what_a_device_replaces_comes_back_once() {
    let fake = Fake::refusing(&["+/etc /data"]);
    let previous = [disk("data", "/usr", "data")];
    let wanted = [disk("data", "/etc", "data")];
    let mut first = follower(&fake, &previous, &wanted);
    let devices = first.reconcile().await;
    assert_eq!(fake.log(), ["-/usr /data", "+/etc /data", "+/usr /data"]);
    assert_eq!(devices, first.previous);
    assert_eq!(failed(&first), [("data", "no; until its next start, the instance keeps the previous configuration")]);
    let mut second = DeviceReconciler {
        devices_not_to_retry: first.devices_not_to_retry.clone(),
        ..follower(&fake, &previous, &wanted)
    };
    second.reconcile().await;
    assert_eq!((fake.log(), &second.failures), (Vec::new(), &first.failures), "nothing is touched again");
    let mut other = DeviceReconciler {
        devices_not_to_retry: second.devices_not_to_retry,
        ..follower(&fake, &previous, &[disk("data", "/", "data")])
    };
    other.reconcile().await;
    assert_eq!((fake.log().len(), other.failures.len(), other.devices_not_to_retry.len()), (2, 0, 0), "another change");

    let fake = Fake::refusing(&["+/etc /data", "+/usr /data"]);
    assert_eq!(
        follower(&fake, &previous, &wanted).reconcile().await,
        [],
        "a reboot must not fail for what cannot come back"
    );
}

#[tokio::test]
async fn a_proxy_that_cannot_listen_in_the_guest_is_tried_once() {
    let fake = Fake::refusing(&["+tcp:127.0.0.1:81"]);
    let previous = [proxy("80")];
    let wanted = [proxy("81")];
    let mut first = follower(&fake, &previous, &wanted);
    assert_eq!(first.reconcile().await, first.previous);
    assert_eq!(fake.log(), ["-tcp:127.0.0.1:80", "+tcp:127.0.0.1:81", "+tcp:127.0.0.1:80"]);
    assert!(matches!(&first.failures["web"], Failure::Failed(_)), "the port may be free after a restart");
    let mut second = DeviceReconciler {
        devices_not_to_retry: first.devices_not_to_retry.clone(),
        ..follower(&fake, &previous, &wanted)
    };
    second.reconcile().await;
    assert!(fake.log().is_empty(), "the guest keeps the other one");
}

#[tokio::test]
async fn devices_take_the_places_of_others() {
    // A device is gone, and another one has its path.
    let fake = Fake::default();
    let mut one = follower(&fake, &[disk("a", "/usr", "mnt")], &[disk("b", "/etc", "mnt")]);
    one.reconcile().await;
    assert_eq!((fake.log(), one.failures.len()), (vec!["-/usr /mnt".into(), "+/etc /mnt".into()], 0));
    let mut missing = follower(&fake, &[disk("a", "/usr", "mnt")], &[disk("b", "/no/such", "mnt")]);
    assert_eq!(missing.reconcile().await, [], "the user has removed the first one");
    assert_eq!((fake.log(), failed(&missing)), (vec!["-/usr /mnt".into()], vec![("b", "source")]));

    // Two exchange their names, and one cannot.
    let previous = [nic("a", "eth0", "mtu = 1400"), nic("b", "eth1", "mtu = 1400")];
    let wanted = [nic("a", "eth1", "mtu = 1400"), nic("b", "eth0", "mtu = 1400")];
    let fake = Fake::refusing(&["+a eth1"]);
    let mut exchange = follower(&fake, &previous, &wanted);
    assert_eq!(exchange.reconcile().await, exchange.previous);
    assert_eq!(fake.log(), ["-a eth0", "-b eth1", "+a eth1", "+a eth0", "+b eth1"]);
    assert_eq!(failed(&exchange)[1], ("b", "device a is still in its place"));
    let id = "00000000-0000-4000-8000-000000000001".parse().unwrap();
    let reported = exchange.failures["b"].clone().into_error(id, "b").user_message();
    assert!(reported.ends_with(": device b: device a is still in its place"), "{reported}");

    // The same if the other one, which can, comes first. The guest loses both only once.
    let [a, b] = wanted;
    let wanted = [b, a];
    let mut first = follower(&fake, &previous, &wanted);
    assert_eq!(first.reconcile().await, first.previous);
    assert_eq!(fake.log(), ["-a eth0", "-b eth1", "+b eth0", "+a eth1", "-b eth0", "+a eth0", "+b eth1"]);
    let mut second = DeviceReconciler {
        devices_not_to_retry: first.devices_not_to_retry.clone(),
        ..follower(&fake, &previous, &wanted)
    };
    second.reconcile().await;
    assert_eq!((fake.log(), second.failures), (Vec::new(), first.failures));
}

#[tokio::test]
async fn disks_on_others_are_mounted_again() {
    let fake = Fake::default();
    let previous = [disk("a", "/usr", "a"), disk("b", "/usr", "a/b")];
    follower(&fake, &previous, &[disk("a", "/etc", "a"), disk("b", "/usr", "a/b")]).reconcile().await;
    assert_eq!(fake.log(), ["-/usr /a/b", "-/usr /a", "+/etc /a", "+/usr /a/b"]);
}

#[tokio::test]
async fn what_only_a_start_can_change_waits_alone() {
    let fake = Fake::default();
    let previous = [nic("a", "eth0", "ipv4.address = 192.0.2.5/32")];
    let wanted = [nic("b", "eth0", "mtu = 1400"), nic("c", "eth2", "veth.vlan.id = 5"), nic("d", "eth3", "mtu = 1400")];
    let mut follower = follower(&fake, &previous, &wanted);
    follower.reconcile().await;
    assert_eq!(fake.log(), ["+d eth3"]);
    assert_eq!(follower.failures.keys().collect::<Vec<_>>(), ["a", "b", "c"]);
    for (name, failure) in follower.failures {
        assert!(
            matches!(&failure, Failure::NeedsRestart(why) if why.ends_with("at its next start")),
            "{name}: {failure:?}"
        );
    }
}

#[tokio::test]
async fn a_device_that_cannot_go_stays() {
    let fake = Fake::refusing(&["-a eth0"]);
    let mut follower = follower(&fake, &[nic("a", "eth0", "mtu = 1400"), nic("b", "eth1", "mtu = 1400")], &[]);
    assert_eq!(follower.reconcile().await, follower.previous[..1]);
    assert_eq!((fake.log(), failed(&follower)), (vec!["-a eth0".into(), "-b eth1".into()], vec![("a", "no")]));
}
