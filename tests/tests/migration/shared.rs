//! Clusters whose default pool is shared: on a real Ceph, or in a directory of this host.

use std::path::PathBuf;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use basalt_facility::ceph::Ceph;
use basalt_tests::compat::{Cli, Client};
use basalt_tests::migration::{
    beside, import_busybox, owner, relocate, successor, wait_for_agent, wait_for_guard, wait_for_leases,
};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};

use crate::migration::counter::{self, last, run};
use crate::migration::vm::{counted, counting_in};
use crate::migration::{SECOND, exec};

enum Storage {
    Ceph(Ceph),
    Directory(PathBuf),
}

impl Storage {
    fn wait_until_empty(&self) -> Result<()> {
        wait::until_true("the volumes are destroyed", 60 * SECOND, || {
            let images = match self {
                Storage::Ceph(ceph) => ceph.run("rbd ls default"),
                Storage::Directory(source) => host::run(&["ls", &source.join("basalt/images").to_string_lossy()])?,
            };
            Ok(!images.contains("vol."))
        })
    }

    fn has_fenced(&self) -> bool {
        matches!(self, Storage::Ceph(ceph) if !ceph.run("ceph osd blocklist ls").trim().is_empty())
    }

    /// Suspends or continues what Ceph has to fence. In a directory, the guard has to end it, which releases its locks.
    fn suspend(&self, suspend: impl FnOnce()) {
        if matches!(self, Storage::Ceph(_)) {
            suspend();
        }
    }
}

/// Defines a test for each driver.
macro_rules! on_both {
    ($test:ident $(, $attribute:meta)?) => {
        mod $test {
            #[test]
            $(#[$attribute])?
            fn on_ceph() {
                basalt_tests::require!(basalt_facility::ceph::missing());
                super::$test("ceph");
            }

            #[test]
            $(#[$attribute])?
            fn in_a_directory() {
                basalt_tests::require!(basalt_facility::missing_exports());
                super::$test("shared");
            }
        }
    };
}

on_both!(a_container_lives_moves_and_outlives_its_frozen_member);
on_both!(containers_are_copied_resized_backed_up_and_change_pools, ignore = "make deep");
on_both!(a_vm_is_migrated_copied_and_survives_its_frozen_member, ignore = "make deep");
on_both!(a_new_cluster_recovers_the_volumes, ignore = "make deep");
on_both!(failovers_lose_no_flushed_write, ignore = "make deep");

#[test]
#[ignore = "make deep"]
fn a_stall_delays_no_local_pool_and_no_later_move_on_ceph() {
    require!(basalt_facility::ceph::missing());
    let (bed, storage, _) = cluster("ceph").unwrap();
    let Storage::Ceph(ceph) = &storage else { unreachable!("the driver is ceph") };
    import_busybox(&bed).unwrap();
    let first = &bed.nodes[0];
    let second = &bed.nodes[1];
    for node in &bed.nodes {
        basalt(first, &format!("storage create local dir --target {}", node.name));
    }
    basalt(first, "storage create local dir");
    basalt(first, &format!("create busybox shared --target {}", first.name));
    basalt(first, &format!("create busybox local --storage local --target {}", second.name));

    ceph.suspend_osd(true);
    second.restart().unwrap();
    let restarted = Instant::now();
    basalt(second, "start local");
    assert!(restarted.elapsed() < 8 * SECOND, "the start took {:?}", restarted.elapsed());
    let is_unavailable = || Ok(basalt(first, "warning list").contains("Storage pool unavailable"));
    wait::until_true("the member reports the stall", 180 * SECOND, is_unavailable).unwrap();

    ceph.suspend_osd(false);
    ceph.run("rbd ls default");
    basalt(first, &format!("move shared --target {}", second.name));
    basalt(first, "start shared");
    basalt(first, "delete shared local --force");
}

/// Returns the cluster with short leases, and when it got those.
fn cluster(driver: &str) -> Result<(Testbed, Storage, Instant)> {
    let bed = Testbed::start(&Options { storage: driver.into(), ..Options::real(3) })?;
    let directory = bed.dir().join(driver);
    let monitor = (bed.fabric.gateway(), 3300).into();
    let storage = match driver {
        "ceph" => Storage::Ceph(Ceph::start(&directory, Some(&bed.fabric.netns()), monitor)),
        _ => Storage::Directory(directory),
    };
    bed.form()?;
    basalt(&bed.nodes[0], "config set cluster.offline_threshold=5");
    let is_ready = || Ok(bed.nodes[0].api().get("/1.0/storage-pools/default")?["status"] == "Created");
    wait::until_true("all members have opened the pool", 60 * SECOND, is_ready)?;
    Ok((bed, storage, Instant::now()))
}

#[track_caller]
fn basalt(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

/// The entries of a directory of the pool on a member.
fn entries(node: &Node, directory: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(node.dir.join("storage-pools/default").join(directory)).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

fn wait_for_release(node: &Node) -> Result<()> {
    wait::until_true(&format!("{} holds no volume", node.name), 90 * SECOND, || Ok(entries(node, "records").is_empty()))
}

/// Sends a signal to the processes that are a member's clients of the storage, and to its guard.
fn signal_clients(node: &Node, signal: &str) {
    let daemons = entries(node, "devices").into_iter().map(|device| device.join("pid"));
    let machines = std::fs::read_dir(node.dir.join("qemu")).unwrap().map(|vm| vm.unwrap().path().join("pid"));
    let pids = daemons.chain(machines).filter_map(|file| std::fs::read_to_string(file).ok());
    for pid in pids {
        let _ = host::run(&["kill", &format!("-{signal}"), pid.trim()]);
    }
    signal_guard(node, signal);
}

fn signal_guard(node: &Node, signal: &str) {
    let _ = host::run(&["pkill", &format!("-{signal}"), "-f", &format!("guard.*{}", node.dir.display())]);
}

fn a_container_lives_moves_and_outlives_its_frozen_member(driver: &str) {
    require!(Cli::missing(Client::Incus));
    let (bed, storage, configured) = cluster(driver).unwrap();
    import_busybox(&bed).unwrap();
    let cli = Cli::new(Client::Incus, &bed).unwrap();
    let [first, second, third] = [0, 1, 2].map(|n| &bed.nodes[n]);
    cli.trust(third, &basalt_tests::compat::token(&bed, "incus").unwrap()).unwrap();
    let incus = |line: &str| cli.run(&line.split(' ').collect::<Vec<_>>());
    incus(&format!("launch busybox c1 --target {} -c replication.failover=true", first.name));
    exec(&cli, "c1", "echo then > /root/note");
    incus("snapshot create c1 s1");
    // Another member holds it.
    incus("storage volume create default data size=32MiB");
    incus("storage volume attach default data c1 /data");
    exec(&cli, "c1", "echo moved | tee /root/note > /data/note");
    let plan = |line: &str| serde_json::from_str::<serde_json::Value>(&basalt(first, line)).unwrap();
    assert_eq!(plan(&format!("move c1 --target {} --plan --format json", second.name))["size"], 0);
    assert_ne!(plan(&format!("cluster fence {} --format json", first.name))[0]["to"].as_str().unwrap(), "");
    incus("stop c1 --force");
    incus(&format!("move c1 --target {}", second.name));
    incus("start c1");
    assert_eq!(exec(&cli, "c1", "cat /root/note /data/note"), "moved\nmoved");
    wait_for_release(first).unwrap();
    assert!(!storage.has_fenced(), "a move fences nobody");

    wait_for_guard(second).unwrap();
    wait_for_leases(configured).unwrap();
    exec(&cli, "c1", "echo flushed | tee /root/note > /data/note; sync /root/note /data/note");
    exec(&cli, "c1", "echo stale | dd of=/data/note conv=notrunc 2> /dev/null");
    second.freeze().unwrap();
    // Its exports keep running: suspended ones would block `sync` in all other tests.
    storage.suspend(|| signal_guard(second, "STOP"));
    let new = successor(&bed, &beside(&bed, second), "c1", second).unwrap();
    assert_eq!(
        exec(&cli, "c1", "cat /root/note; echo newer | dd of=/data/note conv=notrunc,fsync 2> /dev/null"),
        "flushed"
    );
    let mounts = entries(second, "volumes");
    assert_eq!(mounts.len(), if matches!(storage, Storage::Ceph(_)) { 2 } else { 0 }, "the guard releases locks");
    for mount in mounts {
        let agent = second.pid().unwrap().to_string();
        let mount = mount.display().to_string();
        let write = "grep -q \" $0 ext4 \" /proc/mounts && ! echo late | dd of=$0/late conv=fsync";
        let refused = host::run(&["nsenter", "-m", "-t", &agent, "sh", "-c", write, &mount]);
        refused.expect("the former holder has the volume mounted, and cannot write");
    }
    storage.suspend(|| signal_guard(second, "CONT"));
    second.thaw().unwrap();
    wait_for_release(second).unwrap();
    // The next member reads from the storage.
    incus("stop c1 --force");
    incus(&format!("move c1 --target {}", if new.name == first.name { &third.name } else { &first.name }));
    incus("snapshot restore c1 s1");
    incus("storage volume attach default data c1 /data");
    incus("start c1");
    assert_eq!(exec(&cli, "c1", "cat /root/note; head -n 1 /data/note"), "then\nnewer");
    incus("delete c1 --force");
    incus("storage volume delete default data");
    storage.wait_until_empty().unwrap();
}

fn containers_are_copied_resized_backed_up_and_change_pools(driver: &str) {
    require!(Cli::missing(Client::Incus));
    let (bed, storage, _) = cluster(driver).unwrap();
    import_busybox(&bed).unwrap();
    let cli = Cli::connect(Client::Incus, &bed).unwrap();
    let [first, second, third] = [0, 1, 2].map(|n| &bed.nodes[n]);
    let incus = |line: &str| cli.run(&line.split(' ').collect::<Vec<_>>());
    let elsewhere = bed.dir().join("elsewhere");
    std::fs::create_dir_all(elsewhere.join("basalt")).unwrap();
    std::fs::write(elsewhere.join("basalt/one-kernel"), "").unwrap();
    let (source, keys) = match storage {
        Storage::Ceph(_) => ("elsewhere".into(), " ceph.osd.pg_num=4 ceph.user.name=admin"),
        Storage::Directory(_) => (elsewhere.to_string_lossy(), ""),
    };
    for node in &bed.nodes {
        incus(&format!("storage create other {driver} source={source} --target {}", node.name));
    }
    incus(&format!("storage create other {driver}{keys}"));
    incus("storage create local dir");
    incus(&format!("launch busybox c1 --target {} -d root,size=64MiB", first.name));
    let sum = exec(&cli, "c1", "head -c 9000000 /dev/urandom > /root/data; md5sum < /root/data");
    let check = |name: &str| {
        incus(&format!("start {name}"));
        assert_eq!(exec(&cli, name, "md5sum < /root/data"), sum, "{name}");
        incus(&format!("stop {name} --force"));
    };
    // It has no size, because the `dir` pool to which it moves could not enforce one.
    incus("storage volume create default data");
    let to = format!("--destination-target={}", second.name);
    let refusal = first.basalt(&["storage", "volume", "move", "default/data", "default/data", &to]).unwrap_err();
    assert!(format!("{refusal:#}").contains("any member can use"), "{refusal:#}");
    cli.refused(&["storage", "volume", "move", "default/data", "default/data", &to]);
    incus("storage volume copy default/data default/stock");
    basalt(first, &format!("storage volume move default/data local/data {to}"));
    incus(&format!("storage volume move default/stock local/stock {to}"));
    for volume in ["data", "stock"] {
        incus(&format!("storage volume delete local {volume} --target {}", second.name));
    }
    incus("storage volume create default sized size=16MiB");
    basalt(first, "storage volume move default/sized other/sized");
    assert_eq!(incus("storage volume get other sized size").trim(), "16MiB");
    incus("storage volume delete other sized");
    incus("snapshot create c1 s1");
    incus("copy c1 here");
    incus(&format!("copy c1 there --target {}", second.name));
    let file = bed.dir().join("c1.tar.gz").display().to_string();
    incus(&format!("export c1 {file}"));
    incus(&format!("import {file} imported"));
    ["here", "there", "imported"].into_iter().for_each(check);
    relocate(&first.api(), "c1", &third.name, None).unwrap();
    incus("stop c1 --force");
    assert!(cli.refused(&["config", "device", "set", "c1", "root", "size=8MiB"]).contains("cannot shrink"));
    let refusal = first.basalt(&["move", "c1", "--target", &second.name, "-d", "root,size=8MiB"]).unwrap_err();
    assert!(format!("{refusal:#}").contains("cannot shrink"), "{refusal:#}");
    incus("config device set c1 root size=256MiB");
    incus("start c1");
    exec(&cli, "c1", "head -c 100000000 /dev/zero > /root/large && rm /root/large");
    incus("stop c1 --force");
    // A container in a `dir` pool cannot have a size.
    for (pool, size) in [("local", ""), ("other", "256MiB")] {
        basalt(first, &format!("move c1 --storage {pool} --device root,size={size}"));
        check("c1");
    }
    incus("move c1 --storage default");
    check("c1");
    incus("start c1");
    incus("snapshot restore c1 s1");
    exec(&cli, "c1", "head -c 100000000 /dev/zero > /root/large && rm /root/large");
    incus("stop c1 --force");
    check("c1");
    basalt(first, "copy there c1 --refresh --instance-only");
    assert_eq!(incus("config device get c1 root size").trim(), "256MiB", "neither a restore nor a refresh shrinks it");
    check("c1");
    incus("snapshot delete here s1");
    incus("rebuild busybox here");
    incus("start here");
    assert_eq!(exec(&cli, "here", "ls /root"), "");
    incus("delete --force c1 here there imported");
    storage.wait_until_empty().unwrap();
    incus("storage delete other");
    let is_free = || match &storage {
        Storage::Ceph(ceph) => Ok(!ceph.run("rados -p elsewhere ls").contains("basalt.pool")),
        Storage::Directory(_) => Ok(!elsewhere.join("basalt/owner").exists()),
    };
    wait::until_true("its storage is free", 60 * SECOND, is_free).unwrap();
}

fn a_vm_is_migrated_copied_and_survives_its_frozen_member(driver: &str) {
    require!(Cli::missing(Client::Incus).or_else(facility::live_migration));
    let (bed, storage, configured) = cluster(driver).unwrap();
    let bed = counting_in(bed, true).unwrap();
    let cli = Cli::new(Client::Incus, &bed).unwrap();
    let [first, second, third] = [0, 1, 2].map(|n| &bed.nodes[n]);
    cli.trust(third, &basalt_tests::compat::token(&bed, "incus").unwrap()).unwrap();
    let incus = |line: &str| cli.run(&line.split(' ').collect::<Vec<_>>());
    let before = counted(third).unwrap();
    let continues = || {
        exec(&cli, "v1", "sync; echo 3 > /proc/sys/vm/drop_caches");
        let seen = last(&counted(third).unwrap()).unwrap();
        let counts = wait::until_true("it counts", 30 * SECOND, || Ok(last(&counted(third)?)? > seen));
        let state = "date; stat -c %y /root/begun /root/count; ps; cat /proc/tty/driver/serial /proc/interrupts; \
                     for pid in $(pidof sh dd sync sleep); do echo $pid; cat /proc/$pid/stack; done; dmesg | tail -n 20";
        assert!(counts.is_ok(), "{counts:?}\n{}", exec(&cli, "v1", state));
        assert_eq!(run(&counted(third).unwrap()), run(&before), "the counter has restarted");
    };
    incus("snapshot create v1 s1");
    for (from, to) in [(first, second), (second, first)] {
        incus(&format!("move v1 --target {}", to.name));
        wait_for_agent(third, "v1").unwrap();
        continues();
        wait_for_release(from).unwrap();
    }
    assert!(!storage.has_fenced(), "a live migration fences nobody");
    incus("config device override v1 root size=11GiB");
    let has_grown = || Ok(exec(&cli, "v1", "cat /sys/block/sd?/size").contains(&(11 << 21).to_string()));
    wait::until_true("the disk has grown", 30 * SECOND, has_grown).unwrap();
    continues();

    incus("config set v1 replication.failover=true");
    wait_for_guard(first).unwrap();
    wait_for_leases(configured).unwrap();
    let saved = counted(third).unwrap();
    exec(&cli, "v1", "sync");
    first.freeze().unwrap();
    storage.suspend(|| signal_clients(first, "STOP"));
    let new = successor(&bed, &third.api(), "v1", first).unwrap();
    // The old VM continues with its writes, as its agent is still frozen.
    storage.suspend(|| signal_clients(first, "CONT"));
    wait_for_agent(new, "v1").unwrap();
    first.thaw().unwrap();
    wait_for_release(first).unwrap();
    exec(&cli, "v1", "sync; echo 3 > /proc/sys/vm/drop_caches");
    let found = counted(new).unwrap();
    assert!(found.starts_with(&saved), "lines were lost: {found}");
    last(&found).unwrap();

    incus("storage create local dir");
    incus("stop v1 --force");
    incus("config device remove v1 cd data");
    incus("copy v1 copied");
    // In a local pool, failover needs a standby copy.
    incus("config unset v1 replication.failover");
    incus("move v1 --storage local");
    for name in ["v1", "copied"] {
        incus(&format!("start {name}"));
        wait_for_agent(third, name).unwrap();
        assert!(exec(&cli, name, "cat /root/count").starts_with(saved.trim_end()), "{name}");
        incus(&format!("delete {name} --force"));
    }
}

fn a_new_cluster_recovers_the_volumes(driver: &str) {
    require!(facility::containers());
    let (bed, storage, _) = cluster(driver).unwrap();
    import_busybox(&bed).unwrap();
    let [first, second, third] = [0, 1, 2].map(|n| &bed.nodes[n]);
    let shell = |script: &str| first.basalt(&["exec", "c1", "--", "sh", "-c", script]).unwrap();
    basalt(first, &format!("launch busybox c1 --target {} -c user.note=kept", second.name));
    basalt(first, "storage volume create default data size=32MiB");
    basalt(first, "storage volume create default disk size=8MiB --type block");
    basalt(first, "storage volume attach default data c1 /data");
    shell("echo then > /root/note");
    basalt(first, "snapshot create c1 s1");
    shell("echo flushed | tee /root/note > /data/note; sync /root/note /data/note");
    // Records are written within seconds. They are then only in the journal.
    std::thread::sleep(15 * SECOND);
    for node in &bed.nodes {
        node.lose_power().unwrap();
    }

    std::fs::remove_dir_all(&third.dir).unwrap();
    std::fs::create_dir(&third.dir).unwrap();
    third.start().unwrap();
    third.wait_ready().unwrap();
    let refusal = format!("{:#}", third.init().unwrap_err());
    let release = refusal.split('`').find(|part| part.contains("rm ")).expect(&refusal);
    match &storage {
        Storage::Ceph(ceph) => ceph.run(release),
        Storage::Directory(_) => host::run(&["sh", "-c", release]).unwrap(),
    };
    third.init().unwrap();
    basalt(third, "recover --yes --start");
    assert_eq!(basalt(third, "config get c1 user.note").trim(), "kept");
    assert_eq!(basalt(third, "exec c1 -- cat /root/note /data/note").trim(), "flushed\nflushed");
    for line in ["stop c1 --force", "snapshot restore c1 s1", "start c1"] {
        basalt(third, line);
    }
    assert_eq!(basalt(third, "exec c1 -- cat /root/note").trim(), "then");
    for line in ["delete c1 --force", "storage volume delete default data", "storage volume delete default disk"] {
        basalt(third, line);
    }
    storage.wait_until_empty().unwrap();
}

/// Each round ends the member of a container whose counter flushes every line, by a loss of power or by a freeze.
fn failovers_lose_no_flushed_write(driver: &str) {
    require!(facility::containers());
    let (bed, storage, configured) = cluster(driver).unwrap();
    import_busybox(&bed).unwrap();
    basalt(&bed.nodes[0], "launch busybox c1 -c replication.failover=true");
    let program = counter::program("", "echo $n $run > /dev/new; mv /dev/new /dev/flushed", "0.02");
    let install = "printf %s \"$0\" > /root/counter; printf %s \"$1\" >> /etc/inittab; sync; kill -HUP 1";
    bed.nodes[0].basalt(&["exec", "c1", "--", "sh", "-c", install, &program, counter::INIT]).unwrap();
    wait_for_leases(configured).unwrap();
    let rounds = std::env::var("FAILOVERS").map_or(10, |rounds| rounds.parse().unwrap());
    for round in 0..rounds {
        fail_over(&bed, &storage, round % 2 == 0).with_context(|| format!("round {round}")).unwrap();
    }
}

fn fail_over(bed: &Testbed, storage: &Storage, loses_power: bool) -> Result<()> {
    let old = bed.node(&owner(&bed.nodes[0].api(), "c1")?)?;
    let read = |node: &Node, file: &str| node.basalt(&["exec", "c1", "--", "cat", file]);
    wait_for_guard(old)?;
    let flushed = wait::until("it counts", 30 * SECOND, || read(old, "/dev/flushed").map(Some))?;
    if loses_power {
        old.lose_power()?;
    } else {
        old.freeze()?;
        storage.suspend(|| signal_clients(old, "STOP"));
    }
    let new = successor(bed, &beside(bed, old), "c1", old)?;
    if loses_power {
        old.start()?;
    } else {
        storage.suspend(|| signal_clients(old, "CONT"));
        old.thaw()?;
    }
    old.wait_ready()?;
    wait_for_release(old)?;
    let found = read(new, "/root/count")?;
    ensure!(found.contains(&flushed), "{flushed} was flushed, and is lost");
    last(&found)?;
    bed.wait_online(3)
}
