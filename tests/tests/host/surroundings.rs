//! What a container notices of its host: its own share of the resources, its own users, and the host's shutdown.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Stdio;

use basalt_tests::{census, facility, host, require, testbed, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, cluster, exec, launch, runs};

/// Where lxcfs has its files.
const LXCFS: &str = "/var/lib/lxcfs";

#[test]
fn a_container_sees_its_own_memory_and_cpus() {
    let lxcfs = || host::which("lxcfs").is_none().then(|| "lxcfs is not installed".to_owned());
    let fuse = || (!Path::new("/dev/fuse").exists()).then(|| "there is no /dev/fuse, which lxcfs needs".to_owned());
    require!(facility::containers().or_else(lxcfs).or_else(fuse));
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    // Only in the node: the host does not see the mount.
    let pid = bed.dir().join("lxcfs.pid");
    let mut lxcfs = node.inside(Path::new("lxcfs"));
    lxcfs.args(["-f", "-p", pid.to_str().unwrap(), LXCFS]);
    let mut lxcfs = lxcfs.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap();
    let up = || Ok(node.inside(Path::new("test")).args(["-e", &format!("{LXCFS}/proc/meminfo")]).status()?.success());
    wait::until_true("lxcfs has its files", TIMEOUT, up).unwrap();

    launch(&api, "c1", None, &json!({"limits.memory": "64MiB", "limits.cpu": "1"}));
    assert_eq!(exec(node, "c1", "grep MemTotal /proc/meminfo | tr -s ' '"), "MemTotal: 65536 kB");
    assert_eq!(exec(node, "c1", "grep -c ^processor /proc/cpuinfo"), "1");
    api.act("c1", "stop", true).unwrap();
    lxcfs.kill().unwrap();
    lxcfs.wait().unwrap();
}

#[test]
fn a_guest_gets_no_file_or_ignored_signal_that_the_agent_has_inherited() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let directory = bed.dir().join("wrapper");
    std::fs::create_dir(&directory).unwrap();
    let script =
        format!("#!/bin/sh\ntrap '' HUP USR2 37\nexec 7<\"$0\"\nexec {} \"$@\"\n", testbed::basaltd().display());
    std::fs::write(directory.join("basaltd"), script).unwrap();
    std::fs::set_permissions(directory.join("basaltd"), PermissionsExt::from_mode(0o755)).unwrap();
    std::os::unix::fs::symlink(testbed::basalt(), directory.join("basalt")).unwrap();
    node.install(&directory);
    node.restart().unwrap();
    launch(&node.api(), "c1", None, &Value::Null);
    let open = exec(node, "c1", "ls /proc/$$/fd; true");
    assert_eq!(open.split_whitespace().collect::<Vec<_>>(), ["0", "1", "2"]);
    let guest = *census::of(node).unwrap().guests.values().next().unwrap();
    let init = std::fs::read_to_string(format!("/proc/{}/status", guest.pid)).unwrap();
    for status in [init, exec(node, "c1", "cat /proc/self/status")] {
        let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:\t")).unwrap();
        assert_eq!(u64::from_str_radix(mask, 16).unwrap() & (1 | 1 << 11 | 1 << 36), 0, "{status}");
    }
    let agent = nix::unistd::Pid::from_raw(node.pid().unwrap());
    nix::sys::signal::kill(agent, nix::sys::signal::Signal::SIGHUP).unwrap();
    assert_eq!(exec(node, "c1", "echo the agent runs"), "the agent runs");
}

/// Directory services number their users from far above 65535, and a container in a container needs a range of its own.
#[test]
fn a_container_has_a_million_users() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    launch(&node.api(), "c1", None, &Value::Null);
    let own = "touch /root/own && chown 200000:999999 /root/own && stat -c %u:%g /root/own";
    assert_eq!(exec(node, "c1", own), "200000:999999");
}

#[test]
fn a_user_of_the_host_is_one_of_the_container() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let directory = bed.dir().join("shared");
    std::fs::create_dir(&directory).unwrap();
    std::fs::write(directory.join("file"), "").unwrap();
    std::os::unix::fs::chown(directory.join("file"), Some(1234), Some(1234)).unwrap();
    let source = format!("source={}", directory.display());
    let create = ["create", "busybox", "c1", "-c", "raw.idmap=both 1234 1234"];
    node.basalt(&create).unwrap();
    node.basalt(&["config", "device", "add", "c1", "shared", "disk", &source, "path=/shared"]).unwrap();
    if let Err(error) = api.act("c1", "start", false) {
        // Old kernels, and some file systems.
        assert!(format!("{error:#}").contains("has no id-mapped mounts"), "{error:#}");
        return facility::skip(module_path!(), "the file system of the testbed has no id-mapped mounts");
    }
    runs(&api, "c1");
    assert_eq!(exec(node, "c1", "stat -c %u:%g /shared/file"), "1234:1234");
}

#[test]
fn containers_that_share_ids_see_the_same_owners() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let directory = bed.dir().join("shared");
    std::fs::create_dir(&directory).unwrap();
    std::fs::set_permissions(&directory, PermissionsExt::from_mode(0o777)).unwrap();
    let source = format!("source={}", directory.display());
    for name in ["c1", "c2"] {
        launch(&api, name, None, &json!({"security.idmap.isolated": "false"}));
        node.basalt(&["config", "device", "add", name, "shared", "disk", &source, "path=/shared"]).unwrap();
    }
    exec(node, "c1", "touch /shared/file && chown 7:8 /shared/file");
    assert_eq!(exec(node, "c2", "stat -c %u:%g /shared/file"), "7:8");
}

#[test]
fn a_container_has_the_ids_and_system_calls_that_are_configured() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let config = json!({
        "security.idmap.base": "2000000",
        "security.idmap.size": "100000",
        "security.syscalls.deny": "mkdir errno 1\nmkdirat errno 1",
    });
    launch(&node.api(), "c1", None, &config);
    let ids = exec(node, "c1", "cat /proc/self/uid_map");
    assert_eq!(ids.split_whitespace().collect::<Vec<_>>(), ["0", "2000000", "100000"]);
    assert!(exec(node, "c1", "mkdir /root/new 2>&1 || true").ends_with("Operation not permitted"));
}

#[test]
fn a_tenant_does_not_escape_its_quota_through_subvolumes() {
    require!(facility::containers().or_else(facility::btrfs));
    let bed = cluster(1, "btrfs");
    let node = &bed.nodes[0];
    let program = bed.dir().join("subvolume").display().to_string();
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/host/subvolume.c");
    host::run(&["cc", "-static", "-o", &program, source]).unwrap();
    let run = |line: &str| node.basalt(&line.split(' ').collect::<Vec<_>>());
    run("profile device set default root size=40MiB").unwrap();
    run("project set default restricted=true limits.disk=100MiB restricted.containers.nesting=allow").unwrap();
    run("project set default restricted.containers.lowlevel=allow").unwrap();
    // 25 is ENOTTY, as on other file systems.
    for (name, key, errors) in
        [("c1", "security.syscalls.deny_default=false", "25 25 25 25"), ("c2", "security.nesting=true", "0 0 0 0")]
    {
        run(&format!("launch busybox {name} -c {key}")).unwrap();
        run(&format!("file push {program} {name}/root/subvolume --mode 0755")).unwrap();
        assert_eq!(exec(node, name, "cd /root; ./subvolume"), errors, "{name}");
    }
    let pattern = format!("*{}/*/payload/pids.max", node.cgroup);
    let files = host::run(&["find", "/sys/fs/cgroup", "-ignore_readdir_race", "-path", &pattern]).unwrap();
    let limits: String = files.lines().map(|file| std::fs::read_to_string(file).unwrap()).collect();
    assert_eq!(limits, "10000\n10000\n", "each container of a tenant has the default limit on processes");
    // What was allowed earlier ends with the permission, but blocks no change of the running container.
    run("project unset default restricted.containers.lowlevel").unwrap();
    run("config set c1 limits.processes=500").unwrap();
    assert!(files.lines().any(|file| std::fs::read_to_string(file).unwrap() == "500\n"));
    run("stop c1 --force").unwrap();
    let refused = format!("{:#}", run("start c1").unwrap_err());
    assert!(refused.contains("security.syscalls.deny_default: would let the container reach"), "{refused}");
    run("project set default restricted.containers.lowlevel=allow").unwrap();
    run("config set c1 security.syscalls.allow=ioctl").unwrap();
    let refused = format!("{:#}", run("start c1").unwrap_err());
    assert!(refused.contains("could create Btrfs subvolumes"), "{refused}");
}

/// Unless the host shuts down, guests outlive the agent.
#[test]
fn a_host_that_shuts_down_stops_its_guests_cleanly() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &Value::Null);
    runs(&api, "c1");
    // A guest that is killed does not do this.
    exec(node, "c1", "echo '::shutdown:/bin/touch /root/clean' >>/etc/inittab; kill -HUP 1");
    let guest = *census::of(node).unwrap().guests.values().next().unwrap();
    // The node finds this `systemctl` before that of the host.
    let directory = bed.dir().join("bin");
    std::fs::create_dir(&directory).unwrap();
    let program = directory.join("systemctl");
    std::fs::write(&program, "#!/bin/sh\necho stopping\n").unwrap();
    std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
    let mount = node.inside(Path::new("mount")).arg("--bind").arg(&directory).arg("/usr/local/bin").status().unwrap();
    assert!(mount.success());

    node.stop().unwrap();
    assert!(!guest.is_running());
    node.start().unwrap();
    node.wait_ready().unwrap();
    wait::until_true("the guest has shut down by itself", TIMEOUT, || {
        let path = "/1.0/instances/c1/files?path=/root/clean";
        Ok(api.call("GET", path, &Value::Null)?.status == 200)
    })
    .unwrap();
}
