//! Debian's Prometheus scrapes every member with a metrics certificate, and gets the metrics of each. `promtool` finds
//! no fault in the page, in any of its formats. The scripts in `metrics/` test the alert rules and the dashboard.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use basalt_tests::compat::{Cli, Client};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, host, image, require, wait};
use serde_json::{Value, json};

/// Deadline for metrics, which are measured periodically; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Names from LXD and Incus that promtool objects to; we keep them for compatibility.
const KNOWN_FAULTS: &[&str] = &[
    "procs_total non-counter metrics should not have \"_total\" suffix",
    "cpu_effective_total non-counter metrics should not have \"_total\" suffix",
    "operations_total non-counter metrics should not have \"_total\" suffix",
    "warnings_total non-counter metrics should not have \"_total\" suffix",
    "memory_MemTotal_bytes metric names should be written in 'snake_case' not 'camelCase'",
    "memory_MemFree_bytes metric names should be written in 'snake_case' not 'camelCase'",
    "memory_MemAvailable_bytes metric names should be written in 'snake_case' not 'camelCase'",
    "memory_OOM_kills_total metric names should be written in 'snake_case' not 'camelCase'",
];

fn missing_tools() -> facility::Missing {
    let absent = |program: &str| host::which(program).is_none().then(|| format!("{program} is not installed"));
    let yaml = std::path::Path::new("/usr/lib/python3/dist-packages/yaml").exists();
    let no_yaml = || (!yaml).then(|| "python3-yaml is not installed".to_owned());
    absent("prometheus").or_else(|| absent("promtool")).or_else(no_yaml)
}

/// Debian's Python, which has the module for YAML.
const PYTHON: &str = "/usr/bin/python3";
const QUERIES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/metrics/queries.py");
const RULES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/metrics/rules.py");

/// Creates and registers a certificate that can only read metrics.
fn metrics_certificate(client: &Cli, bed: &Testbed) {
    let line = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-384 -nodes -days 2 -subj /CN=metrics \
                -keyout metrics.key -out metrics.crt";
    let output = client.tool(&["sh", "-ec", line]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let pem = std::fs::read_to_string(client.home().join("metrics.crt")).unwrap();
    let inner: String = pem.lines().filter(|l| !l.starts_with("-----")).collect();
    let body = json!({"name": "metrics", "type": "metrics", "certificate": inner});
    bed.nodes[0].api().run("POST", "/1.0/certificates", &body).unwrap();
}

/// Requests a URL with that certificate and user agent.
fn get(client: &Cli, url: &str, agent: &str) -> String {
    let curl = ["curl", "-sk", "-A", agent, "--cert", "metrics.crt", "--key", "metrics.key", url];
    String::from_utf8_lossy(&client.tool(&curl).output().unwrap().stdout).into_owned()
}

fn check(page: &str, prefix: &str) {
    let mut promtool = Command::new("promtool")
        .args(["check", "metrics"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    promtool.stdin.take().unwrap().write_all(page.as_bytes()).unwrap();
    let output = promtool.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    let known =
        |line: &&str| prefix != "basalt_" && KNOWN_FAULTS.iter().any(|fault| **line == format!("{prefix}{fault}"));
    let faults: Vec<&str> = text.lines().filter(|l| !l.is_empty() && !known(l)).collect();
    assert!(faults.is_empty(), "{prefix}: {faults:#?}");
    assert!(page.ends_with("# EOF\n"));
}

/// Runs a query in Prometheus, and returns its result.
fn query(client: &Cli, expression: &str) -> Vec<Value> {
    let curl = ["curl", "-s", "-G", "--data-urlencode", &format!("query={expression}"), "127.0.0.1:9090/api/v1/query"];
    let out = client.tool(&curl).output().unwrap().stdout;
    let response: Value = serde_json::from_slice(&out).unwrap_or(Value::Null);
    response["data"]["result"].as_array().cloned().unwrap_or_default()
}

fn scrape(client: &Cli, bed: &Testbed) {
    let targets: Vec<String> = bed.nodes.iter().map(basalt_tests::testbed::Node::api_address).collect();
    let members: Vec<Value> = bed
        .nodes
        .iter()
        .map(|node| json!({"targets": [node.api_address()], "labels": {"member": node.name}}))
        .collect();
    let tls = json!({"insecure_skip_verify": true, "cert_file": "metrics.crt", "key_file": "metrics.key"});
    let config = json!({"global": {"scrape_interval": "1s"}, "scrape_configs": [{
        "job_name": "lxd", "scheme": "https", "metrics_path": "/1.0/metrics",
        "tls_config": tls, "static_configs": [{"targets": targets}],
    }, {
        "job_name": "basalt", "scheme": "https", "metrics_path": "/1.0/metrics", "params": {"format": ["basalt"]},
        "tls_config": tls, "static_configs": members,
    }]});
    // JSON is valid YAML.
    std::fs::write(client.home().join("prometheus.yml"), config.to_string()).unwrap();
    let line = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=prometheus", "--log.level=warn"];
    let listen = "--web.listen-address=127.0.0.1:9090";
    let mut server =
        client.service(&[&line[..], &[listen]].concat()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let scraped = wait::until("every member is scraped", TIMEOUT, || {
        let up = query(client, "up{job='lxd'} == 1");
        Ok((up.len() == bed.nodes.len() && query(client, "lxd_memory_RSS_bytes").len() == 2).then_some(()))
    });
    // The members are scraped at different moments, and there may have been an election in between.
    let led = || Ok((!query(client, "sum(basalt_raft_is_leader{job='lxd'}) == 1").is_empty()).then_some(()));
    let scraped = scraped.and_then(|()| wait::until("one member leads", TIMEOUT, led));
    let results = scraped.map(|()| {
        let memory = query(client, "lxd_memory_RSS_bytes{name=\"m1\"}");
        let applied = query(client, "min(basalt_raft_applied_index)");
        (memory, applied, client.tool(&[PYTHON, "-B", QUERIES, "http://127.0.0.1:9090"]).output())
    });
    let _ = server.kill();
    let output = server.wait_with_output().unwrap();
    let (memory, applied, queries) =
        results.unwrap_or_else(|e| panic!("{e:#}: {}", String::from_utf8_lossy(&output.stderr)));
    let queries = queries.unwrap();
    assert!(queries.status.success(), "{}", String::from_utf8_lossy(&queries.stderr));
    let value = |result: &[Value]| result[0]["value"][1].as_str().unwrap().parse::<f64>().unwrap();
    assert!(value(&applied) > 1.0);
    assert!(value(&memory) > 0.0);
    // Each member reports its own instances.
    assert_eq!(memory.len(), 1);
    assert_eq!(memory[0]["metric"]["instance"], bed.nodes[1].api_address());
    assert_eq!(memory[0]["metric"]["project"], "default");
}

#[test]
fn prometheus_scrapes_every_member() {
    require!(facility::containers().or_else(missing_tools));
    let bed = Cli::cluster().unwrap();
    let client = Cli::named(Client::Basalt, &bed, "metrics").unwrap();
    metrics_certificate(&client, &bed);
    let api = bed.nodes[0].api();
    for (name, node) in [("m1", &bed.nodes[1]), ("m2", &bed.nodes[2])] {
        api.create(name, "busybox", Some(&node.name), &json!({"limits.memory": "64MiB"})).unwrap();
        api.act(name, "start", false).unwrap();
    }
    scrape(&client, &bed);

    let url = format!("{}/1.0/metrics", bed.nodes[1].url());
    let lxd = get(&client, &url, "LXD 5.0.2");
    let incus = get(&client, &url, "Incus 6.0.4");
    let ours = get(&client, &format!("{url}?format=basalt"), "curl");
    check(&lxd, "lxd_");
    check(&incus, "incus_");
    check(&ours, "basalt_");
    assert!(
        incus.contains("incus_memory_MemTotal_bytes{name=\"m1\",project=\"default\",type=\"container\"} 67108864\n")
    );
    assert!(
        ours.contains(
            "basalt_instance_memory_limit_bytes{name=\"m1\",project=\"default\",type=\"container\"} 67108864\n"
        )
    );
    assert!(ours.contains("basalt_instance_running{name=\"m1\",project=\"default\"} 1\n"), "{ours}");
    assert!(!ours.contains("lxd_") && !ours.contains("incus_"), "{ours}");
    // Metrics for operators of the cluster.
    for name in [
        "basalt_raft_term",
        "basalt_raft_is_leader",
        "basalt_raft_applied_index",
        "basalt_raft_commit_seconds_count",
        "basalt_raft_fsync_seconds_count",
        "basalt_agent_passes_total",
        "basalt_agent_pass_seconds_count",
        "basalt_scheduler_passes_total",
        "basalt_scheduler_pass_seconds_count",
        "basalt_api_request_duration_seconds_count",
    ] {
        assert!(ours.lines().any(|l| l.starts_with(name)), "{name}: {ours}");
    }
    // The certificate has no other rights, and an unknown format is reported.
    assert!(get(&client, &format!("{}/1.0/instances", bed.nodes[1].url()), "curl").contains("not authorized"));
    assert!(get(&client, &format!("{url}?format=xml"), "curl").contains("format"));
}

#[test]
fn each_alert_fires_in_its_case_and_in_no_other() {
    require!(missing_tools());
    let output = Command::new(PYTHON).args(["-B", RULES]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A file system on its own block device, below the testbed's directory.
struct Device {
    mount: std::path::PathBuf,
    /// E.g. `loop0` and `7:0`.
    name: String,
    number: String,
}

impl Device {
    fn new(bed: &Testbed) -> Self {
        let file = bed.dir().join("device.img");
        let mount = bed.dir().join("device");
        std::fs::create_dir(&mount).unwrap();
        let file = file.to_str().unwrap();
        let at = mount.to_str().unwrap();
        host::run(&["truncate", "-s", "64M", file]).unwrap();
        host::run(&["mkfs.ext4", "-q", file]).unwrap();
        host::run(&["mount", "-o", "loop", file, at]).unwrap();
        // Root of the guest is unprivileged here.
        host::run(&["chmod", "0777", at]).unwrap();
        let text = host::run(&["losetup", "--noheadings", "--output", "NAME,MAJ:MIN", "--associated", file]).unwrap();
        let [name, number] = text.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{text}") };
        Device { mount, name: name.trim_start_matches("/dev/").into(), number: number.into() }
    }

    /// Enables counting in cgroups version 1, which covers only devices that ever had a limit. Version 2 always counts.
    fn enable_counting(&self, group: &str) {
        let file = format!("/sys/fs/cgroup/blkio{group}/blkio.throttle.write_bps_device");
        if std::path::Path::new("/sys/fs/cgroup/blkio").exists() {
            std::fs::write(file, format!("{} 1073741824", self.number)).unwrap();
        }
    }
}

impl Drop for Device {
    fn drop(&mut self) {
        host::try_run(&["umount", self.mount.to_str().unwrap()]);
    }
}

/// The guest's cgroup in the hierarchy that counts disk accesses.
fn group(pid: &Value) -> String {
    let text = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap();
    let path = text.lines().find_map(|line| line.split_once(":blkio:").or_else(|| line.split_once("0::"))).unwrap().1;
    format!("{}/payload", path.split("/payload").next().unwrap())
}

#[test]
fn disk_accesses_of_a_guest_are_counted() {
    let missing = |program: &str| host::which(program).is_none().then(|| format!("{program} is not installed"));
    let absent = ["mkfs.ext4", "losetup", "promtool"].iter().find_map(|program| missing(program));
    require!(facility::containers().or(absent));
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    bed.nodes[0].basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    let device = Device::new(&bed);
    let api = bed.nodes[0].api();
    let source = device.mount.to_str().unwrap();
    let body = json!({
        "name": "d1", "source": {"type": "image", "alias": "busybox"},
        "devices": {"data": {"type": "disk", "source": source, "path": "/data"}},
    });
    api.run("POST", "/1.0/instances", &body).unwrap();
    api.act("d1", "start", false).unwrap();
    let page = || String::from_utf8(api.call("GET", "/1.0/metrics", &Value::Null).unwrap().bytes).unwrap();
    let labels = format!("{{device=\"{}\",name=\"d1\",project=\"default\",type=\"container\"}} ", device.name);
    let value = |name: &str| {
        let start = format!("lxd_disk_{name}_total{labels}");
        page().lines().find_map(|line| line.strip_prefix(&start)?.parse::<f64>().ok())
    };
    device.enable_counting(&group(&api.get("/1.0/instances/d1/state").unwrap()["pid"]));
    let script =
        "dd if=/dev/zero of=/data/x bs=64k count=32 conv=fsync && dd if=/data/x of=/dev/null iflag=direct bs=64k";
    let output = bed.nodes[0].basalt_raw(&["exec", "d1", "--", "sh", "-c", script]).unwrap();
    assert!(output.status.success(), "{output:?}");
    const BYTES: f64 = (32 * 64 * 1024) as f64;
    // The metrics may be from the middle of the script.
    for name in ["written_bytes", "read_bytes"] {
        let counted = || Ok(value(name).is_some_and(|bytes| bytes >= BYTES));
        wait::until_true(name, TIMEOUT, counted).unwrap_or_else(|e| panic!("{e:#}: {}", page()));
    }
    assert!(value("writes_completed").unwrap() >= 1.0 && value("reads_completed").unwrap() >= 1.0);
    check(&page(), "lxd_");
    api.act("d1", "stop", true).unwrap();
    wait::until_true("a stopped guest has no disk metrics", TIMEOUT, || Ok(!page().contains("lxd_disk_"))).unwrap();
}
