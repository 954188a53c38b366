//! Configuration of containers as the guest sees it: image templates, data for cloud-init, limits.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::process::Command;
use std::time::Duration;

use basalt_tests::api::Api;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, image, require, wait};
use serde_json::{Value, json};

/// Deadline for asynchronous changes in a guest and on its host; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Template rules as distributions have them in the metadata of their images.
const RULES: &str = "  /etc/hostname:
    when: [create, copy]
    template: hostname.tpl
  /etc/motd:
    when:
      - start
    template: motd.tpl
    properties:
      greeting: Welcome
  /etc/issue:
    when: [rename]
    template: hostname.tpl
  /etc/kept:
    when: [create]
    create_only: true
    template: motd.tpl
  /etc/passwd:
    when: [create]
    create_only: true
    template: motd.tpl
  /var/lib/cloud/seed/nocloud-net/meta-data:
    when: [create, copy]
    template: meta.tpl
  /var/lib/cloud/seed/nocloud-net/user-data:
    when: [create, copy]
    template: user.tpl
    properties:
      default: |
        #cloud-config
        {}
  /var/lib/cloud/seed/nocloud-net/network-config:
    when: [create, copy]
    template: network.tpl
";

const TEMPLATES: &[(&str, &str)] = &[
    ("hostname.tpl", "{{ container.name }}\n"),
    (
        "motd.tpl",
        "{{ properties.greeting }} to {{ instance.name }} ({{ config_get(\"user.colour\", \"grey\") }}), {{ trigger }}\n",
    ),
    (
        "meta.tpl",
        "#cloud-config\ninstance-id: {{ container.name }}\nlocal-hostname: {{ container.name }}\n{{ config_get(\"user.meta-data\", \"\") }}\n",
    ),
    ("user.tpl", "{{ config_get(\"cloud-init.user-data\", properties.default) }}"),
    (
        "network.tpl",
        "{% if config_get(\"cloud-init.network-config\", \"\") == \"\" %}version: 1\nconfig:\n  - type: physical\n    name: \
         {% if instance.type == \"virtual-machine\" %}enp5s0{% else %}eth0{% endif %}\n{% else %}\
         {{- config_get(\"cloud-init.network-config\", \"\") -}}{% endif %}\n",
    ),
];

const SEED: &str = "/var/lib/cloud/seed/nocloud-net";

fn node(bed: &Testbed) -> (&Node, Api) {
    (&bed.nodes[0], bed.nodes[0].api())
}

fn exec(node: &Node, name: &str, script: &str) -> String {
    node.basalt(&["exec", name, "--", "sh", "-c", script]).unwrap()
}

fn restart(api: &Api, name: &str) {
    api.act(name, "stop", true).unwrap();
    api.act(name, "start", false).unwrap();
}

#[test]
fn templates_are_filled_in_before_the_guest_starts() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let (node, api) = node(&bed);
    let file = bed.dir().join("templated.tar.gz");
    image::templated(&file, RULES, TEMPLATES).unwrap();
    node.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "templated"]).unwrap();
    let user_data = "#cloud-config\npackages: [\"a & b\"]\n";
    let config = json!({"cloud-init.user-data": user_data, "user.colour": "blue"});
    api.create("t1", "templated", None, &config).unwrap();
    api.create("t2", "templated", None, &Value::Null).unwrap();
    for name in ["t1", "t2"] {
        api.act(name, "start", false).unwrap();
    }
    assert_eq!(exec(node, "t1", "cat /etc/hostname; stat -c %u:%g:%a /etc/hostname"), "t1\n0:0:644\n");
    assert_eq!(exec(node, "t1", "cat /etc/motd"), "Welcome to t1 (blue), start\n");
    assert_eq!(exec(node, "t1", "cat /etc/kept"), " to t1 (blue), create\n");
    assert!(exec(node, "t1", "cat /etc/passwd").starts_with("root:"), "an existing file is kept");
    assert_eq!(exec(node, "t1", &format!("cat {SEED}/user-data")), user_data);
    assert_eq!(exec(node, "t2", &format!("cat {SEED}/user-data")), "#cloud-config\n{}\n");
    assert!(exec(node, "t2", &format!("cat {SEED}/network-config")).contains("name: eth0\n"));
    assert!(exec(node, "t2", &format!("cat {SEED}/meta-data")).contains("local-hostname: t2\n"));

    // Templates for `start` follow the configuration; files from `create` belong to the guest.
    exec(node, "t1", "echo mine > /etc/hostname");
    api.run("PATCH", "/1.0/instances/t1", &json!({"config": {"user.colour": "red"}})).unwrap();
    restart(&api, "t1");
    assert_eq!(exec(node, "t1", "cat /etc/hostname /etc/motd"), "mine\nWelcome to t1 (red), start\n");

    // Templates for `rename` are applied once, at the next start.
    assert_eq!(exec(node, "t1", "ls /etc/issue 2>&1 || true"), "ls: /etc/issue: No such file or directory\n");
    api.act("t1", "stop", true).unwrap();
    api.run("POST", "/1.0/instances/t1", &json!({"name": "t3"})).unwrap();
    api.act("t3", "start", false).unwrap();
    assert_eq!(exec(node, "t3", "cat /etc/issue; rm /etc/issue"), "t3\n");
    restart(&api, "t3");
    exec(node, "t3", "! test -e /etc/issue");
    api.act("t3", "stop", true).unwrap();
    api.run("POST", "/1.0/instances/t3", &json!({"name": "t1"})).unwrap();
    api.act("t1", "start", false).unwrap();

    // Clients can ask for templates again, for one start.
    api.run("PATCH", "/1.0/instances/t1", &json!({"config": {"volatile.apply_template": "create"}})).unwrap();
    restart(&api, "t1");
    assert_eq!(exec(node, "t1", "cat /etc/hostname; echo mine > /etc/hostname"), "t1\n");
    restart(&api, "t1");
    assert_eq!(exec(node, "t1", "cat /etc/hostname"), "mine\n");

    // An immutable file outlasts restarts, but does not give a renamed container its former name.
    let protect = |name: &str, flag: &str, file: &str| {
        let state = node.basalt(&["query", &format!("/1.0/instances/{name}/state")]).unwrap();
        let pid = serde_json::from_str::<Value>(&state).unwrap()["pid"].clone();
        host::run(&["chattr", flag, &format!("/proc/{pid}/root{file}")]).unwrap();
    };
    exec(node, "t1", "echo mine > /etc/motd");
    protect("t1", "+i", "/etc/motd");
    protect("t1", "+i", "/etc/issue");
    restart(&api, "t1");
    assert_eq!(exec(node, "t1", "cat /etc/motd /etc/issue"), "mine\nt1\n");
    api.act("t1", "stop", true).unwrap();
    api.run("POST", "/1.0/instances/t1", &json!({"name": "t3"})).unwrap();
    let refused = format!("{:#}", api.act("t3", "start", false).unwrap_err());
    assert!(refused.contains("/etc/issue: the file is immutable") && refused.contains("metadata edit t3"), "{refused}");
    api.act("t3", "stop", true).unwrap();
    api.run("POST", "/1.0/instances/t3", &json!({"name": "t1"})).unwrap();
    // The file already has what this asks for.
    api.run("PATCH", "/1.0/instances/t1", &json!({"config": {"volatile.apply_template": "rename"}})).unwrap();
    api.act("t1", "start", false).unwrap();
    protect("t1", "-i", "/etc/motd");
    protect("t1", "-i", "/etc/issue");

    // A link in the guest must not lead outside of it.
    let outside = bed.dir().join("outside");
    std::fs::write(&outside, "untouched").unwrap();
    exec(node, "t1", &format!("ln -sf {} /etc/motd", outside.display()));
    let started = api.act("t1", "stop", true).and_then(|_| api.act("t1", "start", false));
    assert_eq!(std::fs::read_to_string(&outside).unwrap(), "untouched", "{started:?}");
    let _ = started.unwrap_err();

    // Templates can be edited; an error names the file.
    let template = |name: &str| format!("/1.0/instances/t2/metadata/templates?path={name}");
    let put = |name: &str, text: &str| {
        let response =
            api.connect().unwrap().request("POST", &template(name), "application/octet-stream", text.as_bytes());
        assert_eq!(response.unwrap().status, 200);
    };
    put("motd.tpl", "edited {{ instance.name }}");
    restart(&api, "t2");
    assert_eq!(exec(node, "t2", "cat /etc/motd"), "edited t2");
    for (bad, reason) in [
        ("{{ nothing(", "motd.tpl"),
        ("{% for a in range(9999) %}{% for b in range(9999) %}x{% endfor %}{% endfor %}", "fuel"),
    ] {
        put("motd.tpl", bad);
        api.act("t2", "stop", true).unwrap();
        let error = format!("{:#}", api.act("t2", "start", false).unwrap_err());
        assert!(error.contains("/etc/motd") && error.contains(reason), "{error}");
        put("motd.tpl", "fine");
        api.act("t2", "start", false).unwrap();
    }
}

#[test]
fn lxc_edits_metadata_and_templates() {
    require!(
        facility::containers().or_else(|| host::which("lxc").is_none().then(|| "lxc is not installed".to_owned()))
    );
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let (node, api) = node(&bed);
    let file = bed.dir().join("templated.tar.gz");
    image::templated(&file, RULES, TEMPLATES).unwrap();
    node.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "templated"]).unwrap();
    api.create("t1", "templated", None, &Value::Null).unwrap();
    let lxc = |arguments: &[&str], input: &str| {
        use std::io::Write as _;
        let mut child = Command::new("lxc")
            .args(arguments)
            .env("LXD_DIR", &node.dir)
            .env("LXD_CONF", bed.dir().join("lxc-conf"))
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .stderr(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
        let output = child.wait_with_output().unwrap();
        let error = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "lxc {}: {error}", arguments.join(" "));
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let shown = lxc(&["config", "metadata", "show", "t1"], "");
    assert!(shown.contains("os: Busybox") && shown.contains("template: hostname.tpl"), "{shown}");
    lxc(&["config", "metadata", "edit", "t1"], &shown.replace("os: Busybox", "os: Edited"));
    assert!(lxc(&["config", "metadata", "show", "t1"], "").contains("os: Edited"));
    assert!(lxc(&["config", "template", "list", "t1"], "").contains("hostname.tpl"));
    lxc(&["config", "template", "edit", "t1", "motd.tpl"], "by lxc\n");
    assert_eq!(lxc(&["config", "template", "show", "t1", "motd.tpl"], ""), "by lxc\n");
    lxc(&["config", "template", "create", "t1", "new.tpl"], "");
    lxc(&["config", "template", "delete", "t1", "new.tpl"], "");
    assert!(!lxc(&["config", "template", "list", "t1"], "").contains("new.tpl"));
    api.act("t1", "start", false).unwrap();
    assert_eq!(exec(node, "t1", "cat /etc/motd"), "by lxc\n");
    // The console log can be cleared. It is complete once the guest waits for input.
    let asks = || Ok(lxc(&["console", "t1", "--show-log"], "").contains("login:"));
    wait::until_true("the console shows the login prompt", TIMEOUT, asks).unwrap();
    api.run("DELETE", "/1.0/instances/t1/console", &Value::Null).unwrap();
    let log = api.call("GET", "/1.0/instances/t1/console", &Value::Null).unwrap();
    assert_eq!((log.status, log.bytes.len()), (200, 0));
}

#[test]
fn limits_and_kernel_settings() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let (node, api) = node(&bed);
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    node.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    let config = json!({
        "limits.kernel.nofile": "1000:2000",
        "limits.kernel.core": "0",
        "linux.sysctl.net.ipv4.ip_forward": "1",
        "linux.sysctl.net.ipv4.ip_default_ttl": "77",
        "limits.cpu.priority": "4",
        "limits.memory": "64MiB",
        "limits.memory.enforce": "soft",
        "limits.memory.swap": "false",
    });
    api.create("k1", "busybox", None, &config).unwrap();
    api.act("k1", "start", false).unwrap();
    let limits = exec(node, "k1", "cat /proc/1/limits");
    let line = |name: &str| {
        let line = limits.lines().find(|l| l.starts_with(name)).unwrap();
        line[name.len()..].split_whitespace().take(2).collect::<Vec<_>>().join(":")
    };
    assert_eq!((line("Max open files"), line("Max core file size")), ("1000:2000".into(), "0:0".into()));
    assert_eq!(exec(node, "k1", "cat /proc/sys/net/ipv4/ip_forward /proc/sys/net/ipv4/ip_default_ttl"), "1\n77\n");
    let id = exec(node, "k1", "cat /proc/1/cgroup");
    assert!(!id.is_empty());

    // The limits that the kernel enforces, in either version of cgroups.
    let directories = host::run(&["find", "/sys/fs/cgroup", "-path", &format!("*{}/*/payload", node.cgroup)]).unwrap();
    let value = |file: &str| {
        directories
            .lines()
            .find_map(|f| std::fs::read_to_string(format!("{f}/{file}")).ok())
            .map(|v| v.trim().to_owned())
    };
    let one_of = |one: (&str, &str), two: (&str, &str)| {
        let found = (value(one.0), value(two.0));
        assert!(found.0.as_deref() == Some(one.1) || found.1.as_deref() == Some(two.1), "{one:?} {two:?}: {found:?}");
    };
    let bytes = (64 << 20).to_string();
    // Weights are those of the whole instance, one group above.
    one_of(("../cpu.shares", "1018"), ("../cpu.weight", "94"));
    // Newer kernels accept a soft limit on version 1 and discard it: then a warning says so.
    let soft = [value("memory.soft_limit_in_bytes"), value("memory.high")].contains(&Some(bytes.clone()));
    let is_warned = || {
        let all = api.get("/1.0/warnings?recursion=1")?;
        let is_open = |warning: &Value| {
            let reported = warning["last_message"].to_string();
            let is_about =
                warning["entity_url"] == "/1.0/instances/k1" && reported.contains("limits.memory.enforce=hard");
            is_about && warning["status"] != "resolved"
        };
        Ok(all.as_array().unwrap().iter().any(is_open))
    };
    wait::until_true("a soft limit holds, or is warned of", TIMEOUT, || is_warned().map(|warned| warned != soft))
        .unwrap();
    one_of(("memory.swappiness", "0"), ("memory.swap.max", "0"));
    // Limits of a running guest change at once.
    api.run(
        "PATCH",
        "/1.0/instances/k1",
        &json!({"config": {"limits.cpu.priority": "", "limits.memory.enforce": "hard"}}),
    )
    .unwrap();
    wait::until_true("limits reach the guest", TIMEOUT, || {
        let hard = [value("memory.limit_in_bytes"), value("memory.max")].into_iter().flatten().any(|v| v == bytes);
        let weights = [value("../cpu.shares"), value("../cpu.weight")];
        let even = weights.into_iter().flatten().any(|v| v == "1024" || v == "100");
        Ok(hard && even && !is_warned()?)
    })
    .unwrap();

    for (key, bad) in
        [("limits.kernel.nofile", "2:1"), ("limits.kernel.everything", "1"), ("limits.cpu.priority", "11")]
    {
        let response = api.call("PATCH", "/1.0/instances/k1", &json!({"config": {key: bad}})).unwrap();
        let error = response.json()["error"].to_string();
        assert!(response.status == 400 && error.contains(key), "{error}");
    }
}

#[test]
fn a_running_container_keeps_its_privilege() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let (node, api) = node(&bed);
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    node.basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    api.create("k1", "busybox", None, &json!({"security.privileged": "true"})).unwrap();
    api.act("k1", "start", false).unwrap();
    let change = json!({"config": {"security.privileged": "false", "limits.processes": "77"}});
    api.run("PATCH", "/1.0/instances/k1", &change).unwrap();
    let limit = format!("*{}/*/payload/pids.max", node.cgroup);
    wait::until_true("the change reaches the container", TIMEOUT, || {
        let files = host::run(&["find", "/sys/fs/cgroup", "-path", &limit]).unwrap();
        Ok(files.lines().any(|file| std::fs::read_to_string(file).is_ok_and(|value| value.trim() == "77")))
    })
    .unwrap();
    assert_eq!(exec(node, "k1", "echo x > /dev/null && echo works"), "works\n");
    restart(&api, "k1");
    assert!(exec(node, "k1", "cat /proc/self/uid_map").split_whitespace().nth(1) != Some("0"));
}
