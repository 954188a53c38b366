//! Changes of devices in a fake QEMU.

use basalt_driver::Medium;
use basalt_model::device::{DiskBus, DiskIo, DiskLimits};
use basalt_runtime::{Answer, ScriptedRunner};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;

use super::*;
use crate::hardware::{Drive, Interface};

const LIMIT: Duration = Duration::from_secs(5);

/// What the fake has.
#[derive(Debug, Default)]
struct Fake {
    devices: BTreeSet<String>,
    backends: BTreeSet<String>,
    /// It refuses to add what has this among its arguments.
    refuses: Option<&'static str>,
    /// It refuses to remove this device.
    keeps: Option<&'static str>,
    commands: Vec<String>,
}

impl Fake {
    /// One that has started with these devices.
    fn with(devices: &Devices) -> Mutex<Self> {
        let (ids, backends) = devices.plugged.iter().map(|attached| (attached.id(), attached.backend_id())).unzip();
        Mutex::new(Fake { devices: ids, backends, ..Fake::default() })
    }

    fn answer(&mut self, message: &Value) -> String {
        let command = message["execute"].as_str().unwrap();
        let arguments = &message["arguments"];
        let id = arguments["id"].as_str().or(arguments["node-name"].as_str()).unwrap_or_default().to_owned();
        self.commands.push(command.to_owned());
        let done = json!({ "return": {} });
        let error = |text: &str| json!({ "error": { "class": "GenericError", "desc": text } });
        match command {
            "qom-list" => {
                let found: Vec<Value> = self.devices.iter().map(|name| json!({ "name": name, "type": "" })).collect();
                json!({ "return": found }).to_string()
            }
            "device_add" | "blockdev-add" | "block_set_io_throttle"
                if self.refuses.is_some_and(|refused| arguments.to_string().contains(refused)) =>
            {
                error("no room for it").to_string()
            }
            "device_add" => {
                self.devices.insert(id);
                done.to_string()
            }
            "device_del" if self.keeps == Some(&*id) => error("Bus 'port4' does not support hotplugging").to_string(),
            "device_del" if self.devices.remove(&id) => {
                format!("{}\r\n{done}", json!({ "event": "DEVICE_DELETED", "data": { "device": id } }))
            }
            "device_del" => error("Device 'x' not found").to_string(),
            "netdev_add" | "blockdev-add" => {
                assert!(self.backends.insert(id), "it exists");
                done.to_string()
            }
            "netdev_del" | "blockdev-del" if self.backends.remove(&id) => done.to_string(),
            "netdev_del" | "blockdev-del" => error("Failed to find node").to_string(),
            "add-fd" => json!({ "return": { "fdset-id": 3, "fd": 20 } }).to_string(),
            _ => done.to_string(),
        }
    }
}

/// Serves one connection.
async fn serve(listener: UnixListener, fake: &Mutex<Fake>) {
    let (stream, _) = listener.accept().await.unwrap();
    let mut stream = BufReader::new(stream);
    stream.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
    let mut line = String::new();
    while stream.read_line(&mut line).await.unwrap() > 0 {
        let answer = fake.lock().answer(&serde_json::from_str(&line).unwrap());
        stream.write_all(format!("{answer}\r\n").as_bytes()).await.unwrap();
        line.clear();
    }
}

/// A VM's directory, and the host's programs.
struct Bed {
    root: tempfile::TempDir,
    runner: ScriptedRunner,
}

impl Bed {
    fn new() -> Self {
        let runner = ScriptedRunner::new();
        runner.on_prefix(&["chmod"], Answer::ok("")).on_prefix(&["ip"], Answer::ok(""));
        let bed = Bed { root: tempfile::tempdir().unwrap(), runner };
        std::fs::create_dir(bed.directory().path()).unwrap();
        bed
    }

    fn directory(&self) -> Directory {
        Directory::for_instance(self.root.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap())
    }

    /// A disk in the file `file`.
    fn drive(&self, name: &str, file: &str) -> Device {
        let path = self.root.path().join(file);
        std::fs::write(&path, "").unwrap();
        let name = name.into();
        let medium = Medium::Disk;
        let limits = DiskLimits::default();
        let io = DiskIo::default();
        let readonly = false;
        let block = false;
        let direct = false;
        Device::Drive(Drive {
            name,
            path,
            readonly,
            is_block_device: block,
            uses_direct_io: direct,
            size: 1 << 20,
            medium,
            limits,
            io,
        })
    }

    /// The devices in the VM's record.
    fn listed(&self) -> Vec<PluggedDevice> {
        let record = std::fs::read(self.directory().file("machine.json")).unwrap();
        serde_json::from_slice::<VmRecord>(&record).unwrap().devices.unwrap().plugged
    }

    /// Makes the changes one after the other, and returns the last result.
    async fn change(&self, fake: &Mutex<Fake>, devices: Devices, changes: &[&[Device]]) -> Result<(), String> {
        self.change_without(fake, devices, changes, &[]).await
    }

    /// The same while the devices with these names are wanted, but cannot be had.
    async fn change_without(
        &self,
        fake: &Mutex<Fake>,
        devices: Devices,
        changes: &[&[Device]],
        unknown: &[&str],
    ) -> Result<(), String> {
        let socket = self.directory().file("qmp.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let client = async {
            let qmp = Qmp::connect(&socket, LIMIT).await.unwrap();
            let runner = &self.runner;
            let directory = self.directory();
            let deadline = Instant::now() + LIMIT;
            let record = VmRecord::default();
            let owner = ClaimingVm {
                id: InstanceId(uuid::Uuid::from_u128(77)),
                name: "v1".into(),
                qemu_uid: 77,
                pci_functions: BTreeSet::new(),
            };
            let mut slots = DeviceChanger {
                runner,
                directory,
                cgroup_procs_files: Vec::new(),
                claiming_vm: owner,
                qmp,
                release_deadline: deadline,
                record,
                devices,
            };
            let mut reported = Vec::new();
            for wanted in changes {
                let failures = slots.apply_changes(wanted, &unknown.iter().copied().collect()).await.unwrap();
                reported =
                    failures.into_iter().map(|(name, why)| format!("device {name}: {}", error_chain(&*why))).collect();
            }
            if reported.is_empty() { Ok(()) } else { Err(reported.join("; ")) }
        };
        let ((), last) = tokio::join!(serve(listener, fake), client);
        std::fs::remove_file(socket).unwrap();
        last
    }
}

fn interface(name: &str, mac: &str) -> Device {
    Device::Interface(Interface {
        name: name.into(),
        host_interface_name: format!("no-{name}"),
        mac: mac.parse().unwrap(),
        mtu: None,
        vlans: basalt_model::device::Vlans::default(),
        bridge: None,
        switch_registration_commands: Vec::new(),
        bus: NicBus::Virtio,
        extra_queue_count: 0,
    })
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|&name| name.to_owned()).collect()
}

fn names_of(plugged: &[PluggedDevice]) -> BTreeSet<String> {
    plugged.iter().map(PluggedDevice::id).collect()
}

#[tokio::test]
async fn devices_come_and_go() {
    let bed = Bed::new();
    let start = [bed.drive("root", "a"), interface("eth0", "00:16:3e:00:00:01")];
    let devices = Devices::at_start(start.to_vec());
    let fake = Fake::with(&devices);
    let more = [start[0].clone(), bed.drive("data", "b"), start[1].clone(), interface("eth1", "00:16:3e:00:00:02")];
    bed.change(&fake, devices.clone(), &[&more]).await.unwrap();
    let listed = bed.listed();
    assert_eq!(names_of(&listed), set(&["dev-incus_data", "dev-incus_root", "dev-nic4", "dev-nic5"]));
    assert_eq!(fake.lock().devices, names_of(&listed));
    let made = "ip tuntap add dev no-eth1 mode tap user 77";
    assert!(bed.runner.argvs().iter().any(|argv| argv.join(" ") == made), "{:?}", bed.runner.argvs());

    let devices = Devices { plugged: listed, ..devices };
    bed.change(&fake, devices, &[&start]).await.unwrap();
    assert_eq!(names_of(&bed.listed()), set(&["dev-incus_root", "dev-nic4"]));
    let fake = fake.lock();
    assert_eq!(fake.devices, names_of(&bed.listed()));
    assert_eq!(fake.backends, set(&["incus_root", "nic4"]));
}

#[tokio::test]
async fn a_refused_device_costs_the_guest_nothing() {
    let bed = Bed::new();
    let start = [bed.drive("root", "a"), bed.drive("data", "b"), interface("eth0", "00:16:3e:00:00:01")];
    let [root, data, eth0] = start.clone();
    let devices = Devices::at_start(start.to_vec());
    let fake = Fake::with(&devices);
    let other = interface("eth0", "00:16:3e:00:00:09");
    let Device::Drive(drive) = data.clone() else { panic!("it is a disk") };
    let locked = Device::Drive(Drive { readonly: true, ..drive });
    for (refused, wanted) in [
        ("\"read-only\":true", [root.clone(), locked, eth0]),
        ("00:16:3e:00:00:09", [root.clone(), data.clone(), other.clone()]),
    ] {
        *fake.lock() = Fake { refuses: Some(refused), ..Fake::with(&devices).into_inner() };
        let error = bed.change(&fake, devices.clone(), &[&wanted, &wanted]).await.unwrap_err();
        assert!(error.contains("no room for it; until its next start"), "{error}");
        let listed = bed.listed();
        let fake = fake.lock();
        assert!(devices.plugged.iter().all(|attached| listed.contains(attached)), "{listed:?}");
        assert_eq!((&fake.devices, listed.len()), (&names_of(&devices.plugged), 3));
        assert_eq!(fake.backends, set(&["incus_data", "incus_root", "nic4"]));
        let removals = fake.commands.iter().filter(|command| *command == "device_del").count();
        assert_eq!(removals, 2, "the old one and what is left of the new one; the second time, nothing");
    }

    // Nor does it keep the others back.
    fake.lock().refuses = Some("incus_more");
    let wanted = [root, bed.drive("more", "c"), data, other.clone()];
    let error = bed.change(&fake, devices, &[&wanted]).await.unwrap_err();
    assert_eq!(error, "device more: QEMU refused blockdev-add: no room for it");
    assert_eq!(bed.listed().last().unwrap().device, other);
}

/// The agent was killed before QEMU connected to it.
#[tokio::test]
async fn the_server_of_a_directory_does_not_stay_without_qemu() {
    let bed = Bed::new();
    let start = [bed.drive("root", "a")];
    let [name, path] = ["files", "/srv"].map(str::to_owned);
    let directory = Device::FileSystem(FileSystem { name, source: "/pool".into(), path, readonly: false });
    let devices = Devices::at_start(vec![start[0].clone(), directory]);
    let fake = Fake::with(&Devices::at_start(start.to_vec()));
    let server = std::os::unix::net::UnixListener::bind(virtiofs::socket_path(bed.directory().path(), 5)).unwrap();
    server.set_nonblocking(true).unwrap();
    bed.change(&fake, devices, &[&start]).await.unwrap();
    server.accept().expect("it ends after its first client");
    assert_eq!(names_of(&bed.listed()), set(&["dev-incus_root"]));
}

#[tokio::test]
async fn each_device_changes_by_itself() {
    let bed = Bed::new();
    let [eth0, eth1, eth2] = [1, 2, 3].map(|n| interface(&format!("eth{}", n - 1), &format!("00:16:3e:00:00:0{n}")));
    let root = bed.drive("root", "a");
    let devices = Devices::at_start(vec![root.clone(), bed.drive("data", "b"), eth0, eth1, eth2]);
    let fake = Fake::with(&devices);
    fake.lock().keeps = Some("dev-nic4");
    let Device::Interface(unbridged) = interface("eth3", "00:16:3e:00:00:04") else { panic!("it is one") };
    let bridged = Device::Interface(Interface { bridge: Some("no-such-bridge".into()), ..unbridged });
    let wanted = [root, bridged, bed.drive("more", "c"), bed.drive("other", "b")];
    let error = bed.change_without(&fake, devices, &[&wanted], &["eth2", "data"]).await.unwrap_err();
    let reasons = [
        "device eth0: QEMU refused device_del: Bus 'port4' does not support hotplugging",
        "device eth3: this member has no bridge no-such-bridge",
        "device other: device data is still in its place",
    ];
    assert_eq!(error, reasons.join("; "));
    let left = set(&["dev-incus_data", "dev-incus_more", "dev-incus_root", "dev-nic4", "dev-nic6"]);
    assert_eq!((&fake.lock().devices, names_of(&bed.listed())), (&left, left.clone()));
}

#[tokio::test]
async fn what_cannot_be_cleared_away_costs_no_other_device() {
    let bed = Bed::new();
    let [root, eth0] = [bed.drive("root", "a"), interface("eth0", "00:16:3e:00:00:01")];
    let devices = Devices::at_start(vec![root.clone(), eth0.clone()]);
    let fake = Fake::with(&devices);
    fake.lock().devices.remove("dev-nic4");
    fake.lock().keeps = Some("dev-nic4");
    let error = bed.change(&fake, devices, &[&[root, eth0, bed.drive("more", "c")]]).await.unwrap_err();
    assert!(error.starts_with("device eth0: QEMU refused device_del"), "{error}");
    assert_eq!(fake.lock().devices, set(&["dev-incus_more", "dev-incus_root"]));
    assert!(names_of(&bed.listed()).contains("dev-nic4"), "the next change begins with it");
}

#[tokio::test]
async fn a_disk_gets_another_name() {
    let bed = Bed::new();
    let devices = Devices::at_start(vec![bed.drive("root", "a"), bed.drive("data", "b")]);
    let fake = Fake::with(&devices);
    bed.change(&fake, devices, &[&[bed.drive("root", "a"), bed.drive("more", "b")]]).await.unwrap();
    let fake = fake.lock();
    let changes = fake.commands.iter().filter(|command| command.starts_with("device_"));
    assert_eq!(changes.collect::<Vec<_>>(), ["device_del", "device_add"], "QEMU opens a disk only once");
    assert_eq!(bed.listed().last().unwrap().device.name(), "more");
}

#[tokio::test]
async fn an_interrupted_change_is_completed() {
    let bed = Bed::new();
    let start = [bed.drive("root", "a"), bed.drive("data", "b"), interface("eth0", "00:16:3e:00:00:01")];
    let devices = Devices::at_start(start.to_vec());
    let fake = Fake::with(&devices);
    for lost in ["dev-incus_data", "dev-nic4"] {
        fake.lock().devices.remove(lost);
    }
    // The disk is no longer wanted, and the interface is.
    bed.change(&fake, devices, &[&[start[0].clone(), start[2].clone()]]).await.unwrap();
    assert_eq!(names_of(&bed.listed()), set(&["dev-incus_root", "dev-nic4"]));
    let fake = fake.lock();
    assert_eq!(fake.devices, names_of(&bed.listed()));
    assert_eq!(fake.backends, set(&["incus_root", "nic4"]));
}

#[tokio::test]
async fn a_guest_learns_once_that_its_disk_has_grown() {
    let bed = Bed::new();
    let Device::Drive(root) = bed.drive("root", "a") else { panic!("it is a disk") };
    let devices = Devices::at_start(vec![Device::Drive(root.clone())]);
    let fake = Fake::with(&devices);
    let grown = [Device::Drive(Drive { size: 2 << 20, ..root })];
    bed.change(&fake, devices, &[&grown, &grown]).await.unwrap();
    let fake = fake.lock();
    assert_eq!(fake.commands.iter().filter(|command| *command == "block_resize").count(), 1);
    assert_eq!(bed.listed()[0].device, grown[0]);
}

#[tokio::test]
async fn a_disk_that_stays_gets_new_limits() {
    let bed = Bed::new();
    let [Device::Drive(root), Device::Drive(data)] = [bed.drive("root", "a"), bed.drive("data", "b")] else {
        panic!("they are disks")
    };
    let devices = Devices::at_start(vec![Device::Drive(root.clone())]);
    let fake = Fake::with(&devices);
    let limits = DiskLimits { read_requests: Some(500), ..DiskLimits::default() };
    let slow = [root, data].map(|drive| Device::Drive(Drive { limits, ..drive }));
    bed.change(&fake, devices, &[&slow, &slow]).await.unwrap();
    let fake = fake.lock();
    let limited = fake.commands.iter().filter(|command| *command == "block_set_io_throttle").count();
    assert_eq!(limited, 2, "each disk once");
    assert_eq!(bed.listed().iter().map(|attached| attached.device.clone()).collect::<Vec<_>>(), slow);
}

#[tokio::test]
async fn a_disk_on_usb_has_an_adapter_of_its_own() {
    let bed = Bed::new();
    let [root, Device::Drive(data)] = [bed.drive("root", "a"), bed.drive("data", "b")] else {
        panic!("they are disks")
    };
    let devices = Devices::at_start(vec![root.clone()]);
    let fake = Fake::with(&devices);
    let io = DiskIo { bus: DiskBus::Usb, ..DiskIo::default() };
    let limits = DiskLimits { read_requests: Some(500), ..DiskLimits::default() };
    let usb = Device::Drive(Drive { io, limits, ..data.clone() });
    bed.change(&fake, devices.clone(), &[&[root.clone(), usb.clone()]]).await.unwrap();
    assert_eq!(fake.lock().devices, set(&["dev-incus_data", "dev-incus_root", "usb-incus_data"]));
    assert!(fake.lock().commands.contains(&"qom-set".to_owned()), "the guest sees it");
    let devices = Devices { plugged: bed.listed(), ..devices };

    // Another connection waits, as the guest would lose the disk for it.
    let waits = bed.change(&fake, devices.clone(), &[&[root.clone(), Device::Drive(data)]]).await.unwrap_err();
    assert_eq!(waits, "device data: io.bus and io.cache change at its next start");
    assert_eq!(bed.listed()[1].device.name(), "data");
    bed.change(&fake, devices, &[&[root]]).await.unwrap();
    assert_eq!(fake.lock().devices, set(&["dev-incus_root"]));
}

#[tokio::test]
async fn limits_are_written_down_once_they_hold() {
    let bed = Bed::new();
    let root = bed.drive("root", "a");
    let Device::Drive(data) = bed.drive("data", "b") else { panic!("it is a disk") };
    let devices = Devices::at_start(vec![root.clone()]);
    let fake = Fake::with(&devices);
    let limits = DiskLimits { read_requests: Some(500), ..DiskLimits::default() };
    let wanted = [root, Device::Drive(Drive { limits, ..data.clone() })];
    fake.lock().refuses = Some("\"iops_rd\":500");
    let error = bed.change(&fake, devices.clone(), &[&wanted]).await.unwrap_err();
    assert_eq!(error, "device data: QEMU refused block_set_io_throttle: no room for it");
    assert_eq!(bed.listed()[1].device, Device::Drive(data), "the guest has the disk");
    fake.lock().refuses = None;
    bed.change(&fake, Devices { plugged: bed.listed(), ..devices }, &[&wanted]).await.unwrap();
    assert_eq!(bed.listed()[1].device, wanted[1]);
}
