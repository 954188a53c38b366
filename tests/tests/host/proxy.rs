//! Proxies other than those from a port of the member to one of a container, which `hotplug` covers.

use std::io::Write;
use std::os::unix::net::UnixListener;

use basalt_tests::{facility, host, require, wait};
use serde_json::{Value, json};

use super::{TIMEOUT, address, cluster, exec, launch};

#[test]
fn a_container_reaches_a_server_of_its_member() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    launch(&api, "c1", None, &Value::Null);
    let path = bed.dir().join("server");
    let server = UnixListener::bind(&path).unwrap();
    std::thread::spawn(move || {
        for client in server.incoming() {
            let _ = client.and_then(|mut client| client.write_all(b"outside"));
        }
    });
    let connect = format!("connect=unix:{}", path.display());
    let add = |name: &str, more: &[&str]| {
        let device = ["config", "device", "add", "c1", name, "proxy", "bind=instance", &connect];
        node.basalt(&[&device[..], more].concat())
    };
    exec(node, "c1", "ip link set lo up; mkdir -p /srv");
    add("web", &["listen=tcp:127.0.0.1:7000"]).unwrap();
    let prints = |script: &str, expected: &str| -> anyhow::Result<bool> {
        let output = node.basalt_raw(&["exec", "c1", "--", "sh", "-c", script])?;
        Ok(output.stdout.trim_ascii_end() == expected.as_bytes())
    };
    let works = || prints("sleep 1 | nc 127.0.0.1 7000", "outside");
    wait::until_true("the member answers", TIMEOUT, works).unwrap();
    let error = format!("{:#}", add("again", &["listen=tcp:127.0.0.1:7000"]).unwrap_err());
    assert!(error.contains("device again: listen: tcp:127.0.0.1:7000"), "{error}");

    // A socket with a file, which the container may lose.
    add("agent", &["listen=unix:/srv/agent", "uid=7", "gid=8", "mode=0660"]).unwrap();
    let file = || prints("stat -c '%F %a %u %g' /srv/agent", "socket 660 7 8");
    wait::until_true("the file belongs to the user", TIMEOUT, file).unwrap();
    exec(node, "c1", "rm /srv/agent");
    wait::until_true("the file is back", TIMEOUT, file).unwrap();
    node.basalt(&["config", "device", "remove", "c1", "agent"]).unwrap();
    wait::until_true("the file is gone", TIMEOUT, || prints("ls /srv", "")).unwrap();

    node.kill();
    node.start().unwrap();
    node.wait_ready().unwrap();
    wait::until_true("the member answers after a crash of the agent", TIMEOUT, works).unwrap();
    api.act("c1", "restart", true).unwrap();
    exec(node, "c1", "ip link set lo up");
    wait::until_true("the member answers after a restart of the container", TIMEOUT, works).unwrap();
}

#[test]
fn the_firewall_leads_into_a_container_while_it_runs() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    node.basalt(&["network", "create", "lab", "ipv4.address=10.77.6.1/24"]).unwrap();
    let nic = json!({"type": "nic", "name": "eth0", "network": "lab", "ipv4.address": "10.77.6.20"});
    let source = json!({"type": "image", "alias": "busybox"});
    let body = json!({"name": "c1", "source": source, "devices": {"eth0": nic}});
    api.run("POST", "/1.0/instances", &body).unwrap();
    api.act("c1", "start", false).unwrap();
    address(&api, "c1");
    let own = node.address.to_string();
    let add = |name: &str, port: u16, connect: &str| {
        let listen = format!("listen=tcp:{own}:{port}");
        node.basalt(&["config", "device", "add", "c1", name, "proxy", "nat=true", &listen, connect])
    };
    // From an external host. The image serves its name on port 80.
    let outside = format!("--net=/run/netns/{}", bed.fabric.netns());
    let works = || {
        let script = format!("printf 'GET / HTTP/1.0\\r\\n\\r\\n' | busybox nc -w 2 {own} 8000");
        let page = host::try_run(&["nsenter", &outside, "sh", "-c", &script]);
        Ok(page.is_some_and(|page| page.contains("<h1>c1</h1>")))
    };
    add("web", 8000, "connect=tcp:0.0.0.0:80").unwrap();
    wait::until_true("the proxy works", TIMEOUT, works).unwrap();
    let error = format!("{:#}", add("other", 8001, "connect=tcp:10.77.6.21:80").unwrap_err());
    assert!(error.contains("devices.other.connect"), "{error}");
    let error = format!("{:#}", add("api", 8443, "connect=tcp:10.77.6.20:80").unwrap_err());
    assert!(error.contains(&format!("tcp port 8443 of {own} is used by the API")), "{error}");
    let dns = "config device add c1 dns proxy nat=true listen=tcp:10.77.6.1:53 connect=tcp:10.77.6.20:80";
    let error = format!("{:#}", node.basalt(&dns.split(' ').collect::<Vec<_>>()).unwrap_err());
    assert!(error.contains("device dns: listen: tcp:10.77.6.1:53"), "dnsmasq listens there: {error}");

    node.kill();
    wait::until_true("the proxy works without the agent", TIMEOUT, works).unwrap();
    node.start().unwrap();
    node.wait_ready().unwrap();
    wait::until_true("the proxy works with the next agent", TIMEOUT, works).unwrap();
    api.act("c1", "stop", true).unwrap();
    let netns = format!("--net=/run/netns/{}", node.netns);
    let rules = || host::run(&["nsenter", &netns, "nft", "list", "tables"]);
    wait::until_true("nothing is left", TIMEOUT, || Ok(!rules()?.contains("proxies"))).unwrap();
}
