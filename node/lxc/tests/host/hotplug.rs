//! Devices that are plugged into running guests, changed and unplugged.

use std::path::Path;
use std::time::Instant;

use basalt_driver::{Attachment, Disk, Error, GuestSpec, InstanceDriver, Nic, testing};
use basalt_lxc::LxcDriver;
use basalt_model::{Generation, InstanceId, Mac};

use crate::bed::{FORCE, RootKind, TestBed, control, driver_file, launch, sh, text};
use crate::network::{in_netns, ip};
use crate::reboot::reboot;

fn nic(name: &str, bridge: &str) -> Nic {
    Nic {
        device: format!("nic-{name}"),
        name: name.into(),
        host_interface_name: format!("vtest-{name}"),
        attachment: Attachment::Bridge(bridge.into()),
        mac: "00:16:3e:01:02:03".parse().unwrap(),
        mtu: None,
    }
}

fn disk(source: &Path, path: &str, readonly: bool) -> Disk {
    Disk { device: "data".into(), source: source.into(), path: Some(path.into()), readonly, ..Disk::default() }
}

async fn output(driver: &LxcDriver, id: InstanceId, script: &str) -> String {
    text(&sh(driver, id, script).await)
}

async fn interfaces_change_at_once() {
    let Some(bed) = TestBed::new() else { return };
    ip("link add br7 up type bridge").await.unwrap();
    ip("link add br8 up type bridge").await.unwrap();
    ip("link set br8 mtu 1400").await.unwrap();
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    let seen = "cd /sys/class/net; echo *; cat eth5/address eth5/mtu eth5/operstate";
    for (bridge, mtu) in [("br7", 1500), ("br8", 1400)] {
        guest.nics = vec![nic("eth5", bridge)];
        let begun = Instant::now();
        driver.prepare(&guest).await.unwrap();
        println!("plugged in after {:?}", begun.elapsed());
        let found = output(&driver, guest.id, seen).await;
        assert!(found.contains("eth5") && found.ends_with(&format!("00:16:3e:01:02:03\n{mtu}\nup")), "{found}");
        assert!(ip("link show vtest-eth5").await.unwrap().contains(&format!("master {bridge}")));
    }

    // A device that fails costs the guest no other, and the guest keeps what it has of it.
    let wrong = [
        (nic("eth5", "missing"), "no bridge missing"),
        (nic("lo", "br7"), "name: "),
        // Found only when the old one is gone.
        (Nic { mac: Mac([1, 0, 0, 0, 0, 0]), ..nic("eth5", "br7") }, "until its next start"),
    ];
    for (wrong, why) in wrong {
        let others = guest.nics.iter().filter(|held| held.device != wrong.device).cloned();
        let nics = others.chain([wrong.clone(), nic("eth6", "br7")]).collect();
        let broken = GuestSpec { nics, generation: Generation(7), ..guest.clone() };
        for _ in 0..2 {
            let error = driver.prepare(&broken).await.unwrap_err().to_string();
            assert!(error.contains(&format!("device {}: ", wrong.device)) && error.contains(why), "{error}");
            assert!(ip("link show vtest-eth5").await.unwrap().contains("master br8"));
            assert_ne!(testing::status(&driver, guest.id).await.generation, Generation(7), "to be tried again");
        }
        reboot(&driver, guest.id).await;
        assert!(output(&driver, guest.id, seen).await.contains("eth5 eth6 lo"));
        driver.prepare(&guest).await.unwrap();
    }
    let found = output(&driver, guest.id, seen).await;
    assert!(found.contains("00:16:3e:01:02:03\n1400\n"), "{found}");

    guest.nics.push(nic("eth6", "br7"));
    driver.prepare(&guest).await.unwrap();
    for _ in 0..3 {
        reboot(&driver, guest.id).await;
        assert!(output(&driver, guest.id, seen).await.contains("eth5 eth6 lo"));
    }
    guest.nics.remove(0);
    driver.prepare(&guest).await.unwrap();
    assert_eq!(output(&driver, guest.id, "cd /sys/class/net; echo *").await, "eth6 lo");
    assert!(ip("link show vtest-eth5").await.is_err());
    for start in 2..5 {
        guest.nics = vec![nic("eth5", "br7"), nic("eth6", "br7")];
        driver.prepare(&guest).await.unwrap();
        driver.stop(guest.id, FORCE).await.unwrap();
        guest.start_number = start;
        guest.nics.clear();
        launch(&driver, &guest).await;
    }
    driver.destroy(guest.id).await.unwrap();
}

#[test]
fn interfaces_are_plugged_in_changed_and_unplugged() {
    in_netns(true, interfaces_change_at_once);
}

async fn shared_interfaces_change_at_once() {
    let Some(bed) = TestBed::new() else { return };
    ip("link add up0 up type veth peer name up1").await.unwrap();
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let shared = |name: &str, parent: &str, mac: &str| Nic {
        attachment: Attachment::Macvlan(parent.into()),
        mac: mac.parse().unwrap(),
        ..nic(name, "")
    };
    guest.nics = vec![shared("eth5", "up0", "00:16:3e:01:02:05")];
    launch(&driver, &guest).await;
    let seen = "cd /sys/class/net; echo *; cat eth*/address";
    assert_eq!(output(&driver, guest.id, seen).await, "eth5 lo\n00:16:3e:01:02:05");
    guest.nics.push(shared("eth6", "up0", "00:16:3e:01:02:06"));
    driver.prepare(&guest).await.unwrap();
    let both = "eth5 eth6 lo\n00:16:3e:01:02:05\n00:16:3e:01:02:06";
    assert_eq!(output(&driver, guest.id, seen).await, both);
    reboot(&driver, guest.id).await;
    assert_eq!(output(&driver, guest.id, seen).await, both);
    let wrong = shared("eth7", "missing", "00:16:3e:01:02:07");
    let wrong = GuestSpec { nics: guest.nics.iter().cloned().chain([wrong]).collect(), ..guest.clone() };
    let error = driver.prepare(&wrong).await.unwrap_err().to_string();
    assert!(error.contains("no interface missing"), "{error}");
    assert_eq!(output(&driver, guest.id, seen).await, both);
    guest.nics.remove(0);
    driver.prepare(&guest).await.unwrap();
    assert_eq!(output(&driver, guest.id, seen).await, "eth6 lo\n00:16:3e:01:02:06");
    driver.destroy(guest.id).await.unwrap();
}

#[test]
fn interfaces_that_share_one_of_the_host_are_plugged_in_and_unplugged() {
    in_netns(true, shared_interfaces_change_at_once);
}

async fn an_interface_of_the_host_moves() {
    let Some(bed) = TestBed::new() else { return };
    ip("link add up0 type veth peer name up1").await.unwrap();
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    guest.nics = vec![Nic { attachment: Attachment::Physical("up0".into()), mtu: Some(1400), ..nic("eth5", "") }];
    launch(&driver, &guest).await;
    let seen = "cd /sys/class/net; echo *; cat eth5/mtu";
    assert_eq!(output(&driver, guest.id, seen).await, "eth5 lo\n1400");
    assert!(ip("link show up0").await.is_err());
    driver.prepare(&guest).await.unwrap();
    // What must wait for a restart holds nothing else up.
    ip("link add br7 up type bridge").await.unwrap();
    let renamed = Nic { name: "eth6".into(), ..guest.nics[0].clone() };
    for mut nics in [Vec::new(), vec![renamed]] {
        nics.push(nic("eth7", "br7"));
        // Not a refusal that would keep the guest from being restarted.
        let error = driver.prepare(&GuestSpec { nics, ..guest.clone() }).await.unwrap_err();
        let Error::DeferredToNextStart { detail, .. } = &error else { panic!("{error:?}") };
        assert!(detail.starts_with("device nic-eth5: ") && detail.ends_with("at its next start"), "{detail}");
        assert_eq!(output(&driver, guest.id, seen).await, "eth5 eth7 lo\n1400");
    }
    reboot(&driver, guest.id).await;
    assert_eq!(output(&driver, guest.id, seen).await, "eth5 eth7 lo\n1400");
    driver.stop(guest.id, FORCE).await.unwrap();
    assert!(ip("link show up0").await.unwrap().contains("mtu 1500"), "it is back as it was");
    driver.destroy(guest.id).await.unwrap();
}

#[test]
fn an_interface_of_the_host_moves_into_a_guest_and_comes_back() {
    in_netns(true, an_interface_of_the_host_moves);
}

#[tokio::test(flavor = "multi_thread")]
async fn disks_are_plugged_in_changed_and_unplugged() {
    for kind in [RootKind::Mapped, RootKind::Privileged, RootKind::Shifted] {
        let Some(bed) = TestBed::new() else { return };
        let driver = bed.driver();
        let mut guest = bed.guest(kind);
        let data = bed.directory.path().join("my data");
        std::fs::create_dir(&data).unwrap();
        std::fs::write(data.join("file"), "of the host").unwrap();
        let open = std::os::unix::fs::PermissionsExt::from_mode(0o777);
        std::fs::set_permissions(&data, open).unwrap();
        launch(&driver, &guest).await;
        let id = guest.id;

        guest.disks = vec![disk(&data, "/mnt/my data", false), disk(&data.join("file"), "/etc/one", true)];
        let begun = Instant::now();
        driver.prepare(&guest).await.unwrap();
        println!("mounted after {:?}", begun.elapsed());
        let read = "cat '/mnt/my data/file' /etc/one; echo x > '/mnt/my data/new' && echo written";
        assert_eq!(output(&driver, id, read).await, "of the hostof the hostwritten", "{kind:?}");
        assert_eq!(output(&driver, id, "busybox stat -c %u /mnt '/mnt'").await, "0\n0");

        guest.disks[0].readonly = true;
        driver.prepare(&guest).await.unwrap();
        let write = "echo x > '/mnt/my data/new' || echo refused";
        assert_eq!(output(&driver, id, write).await, "refused");
        reboot(&driver, id).await;
        assert_eq!(output(&driver, id, write).await, "refused");

        let shared = "busybox grep mnt/my /proc/self/mountinfo | busybox grep -c shared:";
        guest.disks[0].options.propagation = Some("rprivate");
        driver.prepare(&guest).await.unwrap();
        assert_eq!(output(&driver, id, shared).await, "0");
        guest.disks[0].options.propagation = Some("rshared");
        driver.prepare(&guest).await.unwrap();
        assert_eq!(output(&driver, id, shared).await, "1");
        reboot(&driver, id).await;
        assert_eq!(output(&driver, id, shared).await, "1");

        let more = Disk { device: "more".into(), ..disk(&data, "/more", false) };
        let mut missing = GuestSpec { disks: vec![disk(Path::new("/no/such"), "/data", false), more], ..guest.clone() };
        missing.limits.processes = Some(77);
        let error = driver.prepare(&missing).await.unwrap_err();
        assert!(
            matches!(&error, Error::Unsupported(why) if why.starts_with("device data: source: /no/such")),
            "{error}"
        );
        let others = "cat '/mnt/my data/file' /more/file";
        assert_eq!(output(&driver, id, others).await, "of the hostof the host");
        assert_eq!(control(&bed, &guest, "pids.max", "pids.max"), "77");
        reboot(&driver, id).await;
        assert_eq!(output(&driver, id, others).await, "of the hostof the host");

        for (source, path, why) in [(".", "/etc/passwd", "a file there"), ("file", "/tmp", "a directory there")] {
            let wrong = Disk { device: "wrong".into(), ..disk(&data.join(source), path, false) };
            let disks = guest.disks.iter().cloned().chain([wrong]).collect();
            let error = driver.prepare(&GuestSpec { disks, ..guest.clone() }).await.unwrap_err().to_string();
            assert!(error.contains(&format!("device wrong: path: {path}: the instance has {why}")), "{error}");
        }

        guest.disks.clear();
        driver.prepare(&guest).await.unwrap();
        assert_eq!(output(&driver, id, "ls /mnt; ls /etc/one || busybox grep -c host /proc/1/mountinfo").await, "0");
        driver.destroy(id).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_the_host_has_lost_holds_up_no_other_change() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let data = bed.directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    guest.disks = vec![disk(&data, "/data", false)];
    launch(&driver, &guest).await;
    let mut changed = GuestSpec { disks: Vec::new(), ..guest.clone() };
    changed.missing_devices.insert("data".into(), "device data: source: it is gone".into());
    changed.limits.processes = Some(77);
    let error = driver.prepare(&changed).await.unwrap_err();
    assert!(matches!(&error, Error::Unsupported(why) if why == "device data: source: it is gone"), "{error}");
    assert_eq!(control(&bed, &guest, "pids.max", "pids.max"), "77");
    assert_eq!(output(&driver, guest.id, "ls -d /data").await, "/data", "the guest keeps it");
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn directories_of_the_guest_outlive_the_disks_on_them() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let data = bed.directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    std::fs::write(data.join("of-the-host"), "").unwrap();
    guest.disks = vec![disk(&data, "/tmp", false), disk(&data, "/made", false)];
    launch(&driver, &guest).await;
    guest.disks.extend([disk(&data, "/root", false), disk(&data, "/made-too", false)]);
    driver.prepare(&guest).await.unwrap();
    guest.disks.clear();
    driver.prepare(&guest).await.unwrap();
    let left = "cd /; echo made*; ls -d root tmp; ls root tmp | busybox grep -c host";
    assert_eq!(output(&driver, guest.id, left).await, "made*\nroot\ntmp\n0");
    driver.destroy(guest.id).await.unwrap();
}

/// A driver that was killed between any two steps of a change: what is in only one of the two configs may be there or not.
#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_change_is_repaired() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    let data = bed.directory.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let file = |name: &str| driver_file(&bed, guest.id, name);
    let [config, begun] = [file("config"), file("config.begun")];
    guest.disks = vec![disk(&data, "/old", false)];
    launch(&driver, &guest).await;
    let old = std::fs::read(&config).unwrap();
    let directories = "ls -d /old /new 2>/dev/null; busybox grep -c -e ' /old ' -e ' /new ' /proc/1/mountinfo";
    let changed = GuestSpec { disks: vec![disk(&data, "/new", false)], ..guest.clone() };
    for after in [&guest, &changed, &GuestSpec { disks: Vec::new(), ..guest.clone() }] {
        driver.prepare(&changed).await.unwrap();
        assert!(!begun.exists());
        // As if the driver had been killed before it wrote the new config.
        std::fs::rename(&config, &begun).unwrap();
        std::fs::write(&config, &old).unwrap();
        let next = bed.driver();
        next.prepare(after).await.unwrap();
        let expected = after.disks.iter().map(|disk| format!("{}\n1", disk.path.as_ref().unwrap())).next();
        assert_eq!(output(&next, guest.id, directories).await, expected.unwrap_or("0".into()));
        assert!(!begun.exists());
    }
    assert!(testing::status(&driver, guest.id).await.pid.is_some());
    driver.destroy(guest.id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn lxc_checks_the_lines_of_a_user() {
    let Some(bed) = TestBed::new() else { return };
    let driver = bed.driver();
    let mut guest = bed.guest(RootKind::Mapped);
    launch(&driver, &guest).await;
    testing::container(&mut guest).raw_lxc = Some("lxc.tty.max = 3".into());
    driver.prepare(&guest).await.unwrap();
    for (line, processes) in [("lxc.foo = 1", 77), ("lxc.tty.max = many", 78)] {
        testing::container(&mut guest).raw_lxc = Some(format!("# mine\n{line}\n"));
        guest.limits.processes = Some(processes);
        let error = driver.prepare(&guest).await.unwrap_err();
        assert!(
            matches!(&error, Error::Unsupported(why) if why.starts_with("raw.lxc") && why.contains(line)),
            "{error}"
        );
        let config = std::fs::read_to_string(driver_file(&bed, guest.id, "config")).unwrap();
        assert!(config.ends_with("# raw.lxc\nlxc.tty.max = 3\n"), "the last ones that LXC accepted: {config}");
        assert_eq!(control(&bed, &guest, "pids.max", "pids.max"), processes.to_string());
    }
    testing::container(&mut guest).raw_lxc = Some("lxc.tty.max = 2".into());
    driver.prepare(&guest).await.unwrap();
    let left = std::fs::read_dir(bed.directory.path().join("state/lxc")).unwrap().count();
    assert_eq!(left, 1, "only the guest's own directory");
    driver.destroy(guest.id).await.unwrap();
}
