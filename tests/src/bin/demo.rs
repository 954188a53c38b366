//! `make demo` and `make demo-down`: starts three nodes on this host, shows what they can do, and leaves them running.
//!
//! `demo up DIR` writes `DIR/env`, a shell file with everything that a script needs; `demo down DIR` removes
//! everything. `up` may be repeated: it first removes a demo that is up, or only half up.

#![allow(clippy::disallowed_methods)] // it runs commands as a user would

use std::fmt::Write as _;
use std::path::{Path, absolute};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use basalt_tests::testbed::{Node, Options, Slot, Testbed, basalt, basaltd, programs, sweep};
use basalt_tests::{census, facility, host, image, migration, wait};

/// Enough for the image with the default firmware. Less memory makes the move of the VM shorter.
const VM_MEMORY: &str = "limits.memory=256MiB";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let result = match arguments.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        // The nodes have different working directories.
        ["up", directory] => {
            absolute(directory).context("find the demo's directory").and_then(|directory| up(&directory))
        }
        ["down", directory] => down(Path::new(directory)),
        _ => Err(anyhow::anyhow!("usage: demo up|down DIRECTORY")),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("demo: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn down(directory: &Path) -> Result<()> {
    if let Some(record) = Slot::demo_record() {
        sweep::remove(&record)?;
        Slot::clear_demo();
        println!("Demo removed.");
    }
    if directory.exists() {
        std::fs::remove_dir_all(directory).context("remove the demo's directory")?;
    }
    Ok(())
}

fn up(directory: &Path) -> Result<()> {
    if let Some(missing) = facility::containers() {
        bail!("{missing}");
    }
    down(directory)?;
    std::fs::create_dir_all(directory).context("make the demo's directory")?;

    heading("Starting three hosts: namespaces on one bridge, each with its own agent");
    let mut options = Options::real(3);
    options.host_link = true;
    options.arguments.extend(["--backup-keys".to_owned(), directory.display().to_string()]);
    options.storage.clear();
    let no_ovn = facility::ovn();
    options.ovn = no_ovn.is_none();
    let bed = Testbed::start_demo(&options)?;
    let first = &bed.nodes[0];
    form_cluster(&bed)?;
    import_image(first, directory)?;
    // Before any other guest runs, as a whole host is lost.
    lose_host(&bed)?;
    launch_containers(&bed)?;
    cross_members(&bed)?;
    confine_tenants(&bed, directory)?;
    hot_plug(first, directory)?;
    share_volume(first)?;
    back_up(first, directory)?;
    restore_file(first, directory)?;
    let vm = vm_image(first, directory)?;
    let mut running = 3 + usize::from(vm);
    match no_ovn {
        None => running += overlay(&bed, vm)?,
        Some(why) => {
            heading(&format!("Skipping logical networks: {why}"));
            if vm {
                show(first, &["launch", "tiny", "v1", "--vm", "-c", VM_MEMORY])?;
                exec_in_vm(first)?;
            }
        }
    }
    fail_over(&bed, running)?;
    let hindrance = if vm { facility::live_migration() } else { None };
    if let Some(why) = &hindrance {
        heading(&format!("Not moving the virtual machine: {why}"));
    }
    relocate(&bed, if vm && hindrance.is_none() { &["c1", "v1"] } else { &["c1"] })?;

    let token = last_word(&first.basalt(&["trust", "token", "demo"])?)?;
    std::fs::write(directory.join("env"), environment(&bed, &token)).context("write env")?;
    print_next_steps(&bed, directory, &token);
    print_login_link(first)
}

/// Comes last, as the link expires.
fn print_login_link(node: &Node) -> Result<()> {
    heading("The web console. Open this link on this host, and accept the cluster's self-signed certificate");
    println!("It works once, within 5 minutes; `basalt web` prints another.");
    print!("{}", node.basalt(&["web"])?);
    Ok(())
}

fn form_cluster(bed: &Testbed) -> Result<()> {
    let [first, others @ ..] = &bed.nodes[..] else { bail!("no nodes") };
    heading("Creating a cluster on the first; the others join with a token");
    first.init()?;
    println!("{}$ basalt init --auto --name {} --address {}", first.name, first.name, first.api_address());
    for node in others {
        let token = first.join_token(&node.name)?;
        println!("{}$ basalt cluster token {}\n{}...", first.name, node.name, token.get(..48).unwrap_or(&token));
        node.join(&token)?;
        println!("{}$ basalt cluster join TOKEN --address {}", node.name, node.api_address());
    }
    bed.wait_online(3)?;
    show(first, &["cluster", "list"])
}

fn import_image(first: &Node, directory: &Path) -> Result<()> {
    heading("Building an image from Debian's busybox");
    let file = directory.join("busybox.tar.gz");
    image::busybox(&file)?;
    let file = file.to_str().context("the directory has a plain name")?;
    show(first, &["image", "import", file, "--alias", "busybox"])
}

/// Kills the agent and the guest of a host. Another one continues from its copies of the container and its volume.
fn lose_host(bed: &Testbed) -> Result<()> {
    let [first, _, lost] = &bed.nodes[..] else { bail!("three nodes") };
    let api = first.api();
    let host = &lost.name;
    let run = |line: &str| show(first, &line.split(' ').collect::<Vec<_>>());
    heading("Launching db with its data on a storage volume; another host keeps a standby copy of both");
    run(&format!("create busybox db --target {host}"))?;
    run(&format!("storage volume create default records --target {host}"))?;
    run("storage volume attach default records db /data")?;
    run("start db")?;
    show(first, &["exec", "db", "--", "sh", "-c", "echo order 1 is paid > /data/orders"])?;
    run("config set db replication.targets=1 replication.failover=true")?;
    migration::wait_for_copy(&api, "db")?;
    migration::wait_for_guard(lost)?;
    run("list -c nsLr")?;

    heading(&format!("Killing the agent and the guest of {host}; db fails over when its lease of 20 s has expired"));
    let guests = census::guests(lost);
    // Not `lose_power`: the logical network needs this host's switch later.
    lost.kill();
    for guest in guests.values() {
        host::run(&["kill", "-9", &guest.pid.to_string()])?;
    }
    migration::successor(bed, &api, "db", lost)?;
    run("list -c nsL")?;
    run("exec db -- cat /data/orders")?;

    heading(&format!("Starting {host} again, which keeps its old volumes: they may hold later writes"));
    lost.start()?;
    lost.wait_ready()?;
    bed.wait_online(3)?;
    for name in ["db-lost-1", "records-lost-1"] {
        let path = format!("/1.0/storage-pools/default/volumes/custom/{name}");
        wait::until_true(&format!("{name} exists"), Duration::from_secs(60), || api.get(&path).map(|_| true))?;
    }
    run("storage volume list default")?;
    run("delete --force db")?;
    ["records", "db-lost-1", "records-lost-1"]
        .iter()
        .try_for_each(|name| run(&format!("storage volume delete default {name}")))
}

fn launch_containers(bed: &Testbed) -> Result<()> {
    let [first, second, _] = &bed.nodes[..] else { bail!("three nodes") };
    heading("Launching a container on each host, all through the first");
    for (number, node) in bed.nodes.iter().enumerate() {
        show(first, &["launch", "busybox", &format!("c{}", number + 1), "--target", &node.name])?;
    }
    wait_addresses(first, 3)?;
    show(second, &["exec", "c1", "--", "sh", "-c", "echo hello from $(hostname); ip -4 addr show eth0"])
}

/// Shows that the default network spans the hosts. `c2` is back on its host afterwards.
fn cross_members(bed: &Testbed) -> Result<()> {
    let [first, second, third] = &bed.nodes[..] else { bail!("three nodes") };
    heading("c1 reaches c2 on another host by name, and at the same address after c2 has moved");
    // A guest's IPv6 address works some seconds later than its IPv4 address, so one success says nothing about the other.
    let ping = ["exec", "c1", "--", "ping", "-4", "-c", "1", "-W", "3", "c2"];
    let reach = || {
        wait::until_true("c1 reaches c2", Duration::from_secs(30), || first.basalt(&ping).map(|_| true))?;
        show(first, &ping)
    };
    reach()?;
    show(first, &["move", "c2", "--target", &third.name])?;
    reach()?;
    show(first, &["move", "c2", "--target", &second.name])
}

/// Shows what the guest of a restricted project reaches. The internet is a web server in the namespace between the hosts.
fn confine_tenants(bed: &Testbed, directory: &Path) -> Result<()> {
    const OUTSIDE: &str = "203.0.113.1";
    let [first, second, _] = &bed.nodes[..] else { bail!("three nodes") };
    let pages = directory.join("outside");
    std::fs::create_dir(&pages).context("create the directory of the web server")?;
    std::fs::write(pages.join("index.html"), "hello from outside\n").context("write its page")?;
    let fabric = bed.fabric.netns();
    host::run(&["ip", "-n", &fabric, "address", "add", OUTSIDE, "dev", "lo"])?;
    host::run(&["ip", "-n", &first.netns, "route", "add", OUTSIDE, "via", &bed.fabric.gateway().to_string()])?;
    let server = format!("busybox httpd -p {OUTSIDE}:80 -h \"$0\" >/dev/null 2>&1");
    host::run(&["nsenter", &format!("--net=/run/netns/{fabric}"), "sh", "-c", &server, &pages.display().to_string()])?;

    heading("Two tenants share the default network; red reaches the outside, but neither the hosts nor blue");
    let run = |line: &str| show(first, &line.split(' ').collect::<Vec<_>>());
    for project in ["red", "blue"] {
        run(&format!(
            "project create {project} -c restricted=true -c features.images=false -c features.profiles=false"
        ))?;
        run(&format!("launch busybox web --project {project} --target {}", first.name))?;
    }
    let fetch = ["exec", "web", "--project", "red", "--", "wget", "-qO-", &format!("http://{OUTSIDE}/")];
    wait::until_true("red reaches the outside", Duration::from_secs(30), || first.basalt(&fetch).map(|_| true))?;
    show(first, &fetch)?;
    let neighbour = wait::until("blue has an address", Duration::from_secs(30), || {
        let listed = first.basalt(&["list", "--project", "blue", "-c", "4", "-f", "csv"])?;
        Ok(listed.split_whitespace().next().map(str::to_owned))
    })?;
    let targets = format!("{0}:8443 {1}:8443 {neighbour}:80", first.address, second.address);
    let probe = format!("for to in {targets}; do nc -w 2 $to </dev/null && echo $to answers; done 2>&1; true");
    for (project, instance, answers) in [("red", "web", 0), ("default", "c1", 3)] {
        let arguments = ["exec", instance, "--project", project, "--", "sh", "-c", &probe];
        wait::until_true(&format!("{answers} listeners answer {project}"), Duration::from_secs(30), || {
            Ok(first.basalt(&arguments)?.matches("answers").count() == answers)
        })?;
        show(first, &arguments)?;
    }
    for project in ["red", "blue"] {
        run(&format!("delete --force web --project {project}"))?;
        run(&format!("project delete {project}"))?;
    }
    Ok(())
}

/// Plugs a network interface and a directory of the host into a running container, and takes them out again.
fn hot_plug(node: &Node, directory: &Path) -> Result<()> {
    heading("Plugging an interface and a host directory into the running c1, and taking them out again");
    let shared = directory.join("shared");
    std::fs::create_dir_all(&shared).context("make a directory to share")?;
    std::fs::write(shared.join("note"), "a file of the host\n").context("write a file to share")?;
    let source = format!("source={}", shared.display());
    let seen = ["exec", "c1", "--", "sh", "-c", "ls /sys/class/net | xargs; cat /data/note || true"];
    let is_there = |there: bool| {
        wait::until_true("the devices of c1 change", Duration::from_secs(10), || {
            let output = node.basalt(&seen)?;
            Ok(output.contains("eth1") == there && output.contains("host") == there)
        })
    };
    show(node, &["config", "device", "add", "c1", "eth1", "nic", "network=basaltbr0"])?;
    show(node, &["config", "device", "add", "c1", "data", "disk", &source, "path=/data"])?;
    is_there(true)?;
    show(node, &seen)?;
    show(node, &["config", "device", "remove", "c1", "eth1", "data"])?;
    is_there(false)?;
    show(node, &seen)
}

/// Shares a storage volume between two containers on one host, and restores a file from a snapshot of it.
fn share_volume(node: &Node) -> Result<()> {
    heading("Creating a storage volume, which c1 and a second container on its host share");
    let volume = |line: &str| show(node, &["storage", "volume"].into_iter().chain(line.split(' ')).collect::<Vec<_>>());
    let shell = |name: &str, script: &str| show(node, &["exec", name, "--", "sh", "-c", script]);
    show(node, &["launch", "busybox", "reader", "--target", &node.name])?;
    volume(&format!("create default shared snapshots.schedule=@daily --target {}", node.name))?;
    for name in ["c1", "reader"] {
        volume(&format!("attach default shared {name} /srv/shared"))?;
        wait::until_true(&format!("{name} has the volume"), Duration::from_secs(10), || {
            Ok(node.basalt(&["exec", name, "--", "cat", "/proc/mounts"])?.contains(" /srv/shared "))
        })?;
    }
    shell("c1", "echo written by c1 > /srv/shared/note")?;
    shell("reader", "cat /srv/shared/note; ls -l /srv/shared")?;

    heading("Taking a snapshot of it; its files outlive the containers");
    volume("snapshot create default shared before")?;
    shell("c1", "rm /srv/shared/note")?;
    show(node, &["delete", "--force", "reader"])?;
    volume("detach default shared c1")?;
    volume("snapshot restore default shared before")?;
    volume("file pull default shared/note -")?;
    volume("info default shared")
}

/// Saves a running container as a file, and makes it again of that.
fn back_up(node: &Node, directory: &Path) -> Result<()> {
    heading("Exporting the running c1 as a backup file, and importing that beside it");
    let shell = |name: &str, script: &str| show(node, &["exec", name, "--", "sh", "-c", script]);
    shell("c1", "echo worth keeping > /root/letter")?;
    let file = directory.join("c1.tar.gz");
    let file = file.to_str().context("the directory has a plain name")?;
    show(node, &["export", "c1", file])?;
    show(node, &["import", file, "c1-again"])?;
    show(node, &["start", "c1-again"])?;
    shell("c1-again", "cat /root/letter")?;
    show(node, &["delete", "--force", "c1-again"])
}

/// Backs up a container to a backup target, and restores one file from there.
fn restore_file(node: &Node, directory: &Path) -> Result<()> {
    heading("Backing up c1 to an encrypted backup target, and restoring a single deleted file");
    let run = |line: &str| show(node, &line.split(' ').collect::<Vec<_>>());
    std::fs::create_dir(directory.join("nas")).context("create the directory of the backup target")?;
    let directory = directory.display();
    run(&format!("backup key {directory}/nas.key"))?;
    run(&format!("backup target create nas dir path={directory}/nas --target {}", node.name))?;
    run("backup run nas c1")?;
    run("exec c1 -- rm /root/letter")?;
    run("backup file list nas c1 /root")?;
    run(&format!("backup file pull nas c1 /root/letter {directory}/letter"))?;
    run(&format!("file push {directory}/letter c1/root/"))?;
    run("exec c1 -- cat /root/letter")
}

/// Kills the leader and brings it back; `running` instances have an address before.
fn fail_over(bed: &Testbed, running: usize) -> Result<()> {
    let first = &bed.nodes[0];
    let leader = bed.leader()?;
    heading(&format!("Killing the leader, {} (kill -9); its container keeps running", leader.name));
    leader.kill();
    let survivor = bed.nodes.iter().find(|n| n.name != leader.name).context("two are left")?;
    wait::until_true("the other members launch a container", Duration::from_secs(30), || {
        survivor.basalt(&["launch", "busybox", "c4", "--target", &survivor.name]).map(|_| true)
    })?;
    println!("{}$ basalt launch busybox c4 --target {}", survivor.name, survivor.name);
    show(survivor, &["cluster", "list"])?;
    println!("{} counts as offline only after 20 s (cluster.offline_threshold).", leader.name);

    heading("Starting its agent again, which finds the container running");
    leader.start()?;
    leader.wait_ready()?;
    bed.wait_online(3)?;
    wait_addresses(first, running + 1)?;
    show(first, &["list"])
}

/// Moves running instances.
fn relocate(bed: &Testbed, instances: &[&str]) -> Result<()> {
    let first = &bed.nodes[0];
    heading("Moving instances to other hosts while they run; each command says for how long its guest was down");
    for name in instances {
        let owner = first.api().get(&format!("/1.0/instances/{name}"))?["location"].clone();
        let other = bed.nodes.iter().find(|node| owner != *node.name).context("two are left")?;
        show(first, &["move", name, "--target", &other.name])?;
    }
    Ok(())
}

/// Imports the image `tiny`. Returns `false`, and prints why, if virtual machines cannot run here.
fn vm_image(node: &Node, directory: &Path) -> Result<bool> {
    let file = directory.join("tiny.tar.gz");
    let mut missing = facility::machines();
    if missing.is_none() {
        heading("Building an image for virtual machines: the same busybox, with Debian's kernel");
        missing = image::machine(&file).err().map(|error| format!("{error:#}"));
    }
    if let Some(why) = missing {
        heading(&format!("Skipping virtual machines: {why}"));
        return Ok(false);
    }
    show(node, &["image", "import", file.to_str().context("the directory has a plain name")?, "--alias", "tiny"])?;
    Ok(true)
}

/// Runs a command in `v1` as soon as its agent responds: without KVM it takes a while to start.
fn exec_in_vm(node: &Node) -> Result<()> {
    println!("Waiting for v1 to boot, which takes about half a minute without KVM");
    wait::until_true("the agent in v1 responds", Duration::from_secs(120), || {
        Ok(node.basalt_raw(&["exec", "v1", "--", "true"])?.status.success())
    })?;
    show(node, &["exec", "v1", "--", "uname", "-a"])
}

/// Connects two containers on two hosts, and with `vm` a VM on the third, over an OVN network. Returns the number
/// of containers.
fn overlay(bed: &Testbed, vm: bool) -> Result<usize> {
    let [first, second, third] = &bed.nodes[..] else { bail!("three nodes") };
    heading("Creating a logical network with OVN: one switch and one router across all hosts");
    let northbound = format!("network.ovn.northbound_connection={}", bed.central()?.northbound());
    show(first, &["config", "set", &northbound])?;
    let mut uplink = vec!["network", "create", "uplink", "--type", "physical"];
    let keys = bed.fabric.uplink();
    uplink.extend(keys.iter().map(String::as_str));
    show(first, &uplink)?;
    show(first, &["network", "create", "mesh", "--type", "ovn", "network=uplink"])?;
    if vm {
        // It boots while the containers are launched.
        show(first, &["launch", "tiny", "v1", "--vm", "-c", VM_MEMORY, "--network", "mesh", "--target", &third.name])?;
    }
    for (name, node) in [("m1", first), ("m2", second)] {
        show(first, &["launch", "busybox", name, "--network", "mesh", "--target", &node.name])?;
    }
    let address = address_on_mesh(first, "m2")?;
    let (gateway, _) = bed.fabric.outside();
    let gateway = gateway.split('/').next().unwrap_or_default();
    for target in [address.as_str(), gateway] {
        wait_reached(first, "m1", target)?;
    }
    show(first, &["exec", "m1", "--", "ping", "-c", "3", &address])?;
    heading(
        "The same container reaches the outside world through the network's router, which replaces its address (NAT)",
    );
    show(first, &["exec", "m1", "--", "ping", "-c", "1", gateway])?;
    if vm {
        heading("A virtual machine on the same network, with its own kernel, and the containers reach each other");
        exec_in_vm(first)?;
        for (from, to) in [("v1", address), ("m1", address_on_mesh(first, "v1")?)] {
            wait_reached(first, from, &to)?;
            show(first, &["exec", from, "--", "ping", "-c", "1", &to])?;
        }
    }
    show(first, &["network", "info", "mesh"])?;
    Ok(2)
}

fn address_on_mesh(node: &Node, name: &str) -> Result<String> {
    wait::until(&format!("{name} has an address on mesh"), Duration::from_secs(60), || {
        let leases = node.api().get("/1.0/networks/mesh/leases")?;
        let wanted = |l: &&serde_json::Value| l["hostname"] == name && l["address"].as_str().is_some_and(is_ipv4);
        Ok(leases.as_array().into_iter().flatten().find(wanted).and_then(|l| l["address"].as_str().map(str::to_owned)))
    })
}

fn wait_reached(node: &Node, from: &str, address: &str) -> Result<()> {
    wait::until_true(&format!("{from} reaches {address}"), Duration::from_secs(60), || {
        Ok(node.basalt_raw(&["exec", from, "--", "ping", "-c", "1", "-W", "1", address])?.status.success())
    })
}

fn is_ipv4(text: &str) -> bool {
    text.parse::<std::net::Ipv4Addr>().is_ok()
}

fn heading(text: &str) {
    println!("\n== {text}");
}

/// Runs `basalt` on a node, and prints the command and its output as in a terminal session.
fn show(node: &Node, arguments: &[&str]) -> Result<()> {
    let shown: Vec<String> =
        arguments.iter().map(|a| if a.contains(' ') { format!("'{a}'") } else { (*a).to_owned() }).collect();
    println!("{}$ basalt {}", node.name, shown.join(" "));
    print!("{}", node.basalt(arguments)?);
    Ok(())
}

/// Waits until `count` instances have an IPv4 address.
fn wait_addresses(node: &Node, count: usize) -> Result<()> {
    wait::until_true(&format!("{count} addresses"), Duration::from_secs(60), || {
        let list = node.api().get("/1.0/instances?recursion=2")?;
        let with_address = list.as_array().into_iter().flatten().filter(|i| {
            // The interface is called eth0 in containers, and enp5s0 in virtual machines.
            let interfaces = i["state"]["network"].as_object().into_iter().flat_map(|all| all.values());
            let mut addresses = interfaces.filter_map(|one| one["addresses"].as_array()).flatten();
            addresses.any(|a| a["family"] == "inet" && a["scope"] == "global")
        });
        Ok(with_address.count() >= count)
    })
}

fn last_word(text: &str) -> Result<String> {
    text.split_whitespace().last().map(str::to_owned).context("no token was printed")
}

/// The file that scripts source.
fn environment(bed: &Testbed, token: &str) -> String {
    let names: Vec<&str> = bed.nodes.iter().map(|n| n.name.as_str()).collect();
    let mut text = format!(
        "# Written by `make demo`.\nBASALT={}\nBASALTD={}\nBASALT_NODES=\"{}\"\n",
        basalt().display(),
        basaltd().display(),
        names.join(" ")
    );
    for node in &bed.nodes {
        let _ = writeln!(
            text,
            "BASALT_API_{0}={1}\nBASALT_NETNS_{0}={2}\nBASALT_DIR_{0}={3}\nBASALT_PIDFILE_{0}={3}/basaltd.pid\n\
             BASALT_LOG_{0}={4}\n# To start its agent again: nsenter --target HOLDER --net --mount -- COMMAND\n\
             BASALT_HOLDER_{0}={5}\nBASALT_COMMAND_{0}=\"{6}\"",
            node.name,
            node.url(),
            node.netns,
            node.dir.display(),
            node.log().display(),
            node.holder(),
            node.command_line().join(" "),
        );
    }
    if let Ok(central) = bed.central() {
        let _ =
            writeln!(text, "BASALT_NORTHBOUND={}\nBASALT_SOUTHBOUND={}", central.northbound(), central.southbound());
    }
    let _ = writeln!(text, "BASALT_TOKEN={token}");
    text
}

fn print_next_steps(bed: &Testbed, directory: &Path, token: &str) {
    let first = &bed.nodes[0];
    heading("The cluster keeps running. From this host:");
    println!("  export PATH={}:$PATH BASALT_DIR={}", programs().display(), first.dir.display());
    println!("  basalt list");
    if host::which("lxc").is_some() {
        println!("  lxc remote add demo {} --accept-certificate --password {token}", first.url());
    }
    println!("  curl -sk {}/1.0", first.url());
    println!("  metrics: curl -s --unix-socket {}/unix.socket http://basalt/1.0/metrics", first.dir.display());
    println!("           or {}/1.0/metrics with a trusted client certificate", first.url());
    if let Ok(central) = bed.central() {
        let netns = bed.fabric.netns();
        println!("  northbound database of OVN: ip netns exec {netns} ovn-nbctl --db {} show", central.northbound());
    }
    println!("  for scripts: . {}/env", directory.display());
    println!("  make demo-down removes everything.");
}
