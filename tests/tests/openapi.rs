//! Tests a real agent against its OpenAPI document: schemathesis sends valid and invalid requests, and every response
//! must be one that the document describes. It describes no 5xx other than 503.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::{Path, PathBuf};
use std::process::Command;

use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, python, require};
use serde_json::{Value, json};

/// The version whose options and findings are known.
const SCHEMATHESIS: &str = "schemathesis==4.32.5";
/// The seed, unless `SCHEMATHESIS_SEED` gives one.
const SEED: &str = "5";

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn missing() -> facility::Missing {
    let absent = ["openssl", "curl"].into_iter().find(|p| basalt_tests::host::which(p).is_none())?;
    Some(format!("{absent} is not installed"))
}

/// Creates a trusted client certificate, and returns a file with it and its key.
fn trusted(bed: &Testbed) -> PathBuf {
    let file = bed.dir().join("client.pem");
    let key = bed.dir().join("client.key");
    let certificate = bed.dir().join("client.crt");
    let output = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"])
        .args(["-subj", "/CN=schemathesis", "-keyout"])
        .arg(&key)
        .arg("-out")
        .arg(&certificate)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let pem = std::fs::read_to_string(&certificate).unwrap();
    std::fs::write(&file, std::fs::read_to_string(&key).unwrap() + &pem).unwrap();
    let inner: String = pem.lines().filter(|l| !l.starts_with("-----")).collect();
    let body = json!({"name": "schemathesis", "type": "client", "certificate": inner});
    bed.nodes[0].api().run("POST", "/1.0/certificates", &body).unwrap();
    file
}

/// Fingerprint of the certificate with that name.
fn fingerprint(bed: &Testbed, name: &str) -> String {
    let certificates = bed.nodes[0].api().get("/1.0/certificates?recursion=1").unwrap();
    let found = certificates.as_array().unwrap().iter().find(|c| c["name"] == name).unwrap();
    found["fingerprint"].as_str().unwrap().to_owned()
}

/// Creates an object of every kind, and returns their names.
fn create_objects(bed: &Testbed) -> Value {
    let api = bed.nodes[0].api();
    api.create("c1", "", None, &Value::Null).unwrap();
    api.act("c1", "start", false).unwrap();
    api.create("c2", "", None, &Value::Null).unwrap();
    for (path, body) in [
        ("/1.0/profiles", json!({"name": "p1"})),
        ("/1.0/projects", json!({"name": "j1"})),
        ("/1.0/cluster/groups", json!({"name": "g1"})),
        ("/1.0/networks", json!({"name": "b1", "type": "bridge", "config": {"ipv4.address": "none"}})),
        ("/1.0/network-acls", json!({"name": "acl1"})),
        ("/1.0/network-address-sets", json!({"name": "set1", "addresses": ["192.0.2.1"]})),
        ("/1.0/network-zones", json!({"name": "lab.example"})),
        ("/1.0/network-zones/lab.example/records", json!({"name": "www"})),
        ("/1.0/storage-pools/default/volumes/custom", json!({"name": "v1"})),
    ] {
        api.run("POST", path, &body).unwrap();
    }
    // A second certificate, which the run may delete without losing its own access.
    let output = Command::new("openssl")
        .args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2"])
        .args(["-subj", "/CN=other", "-keyout", "/dev/null"])
        .output()
        .unwrap();
    let pem = String::from_utf8(output.stdout).unwrap();
    let inner: String = pem.lines().filter(|l| !l.starts_with("-----")).collect();
    api.run("POST", "/1.0/certificates", &json!({"name": "other", "certificate": inner})).unwrap();
    json!({
        "instances": ["c1", "c2"],
        "profiles": ["default", "p1"],
        "projects": ["default", "j1"],
        "networks": ["basaltbr0", "b1"],
        "network-acls": ["acl1"],
        "network-address-sets": ["set1"],
        "network-zones": ["lab.example"],
        "zone": ["lab.example"],
        "storage-pools": ["default"],
        "members": [bed.nodes[0].name],
        "groups": ["default", "g1"],
        "fingerprint": [fingerprint(bed, "other")],
        "kind": ["container", "custom"],
        "volume": ["c1", "c2", "v1"],
        "file": ["lxc.log", "console.log"],
        "paths": ["/", "/etc/hostname", "/tmp/x"],
    })
}

/// The start of each section in which schemathesis reports failures.
fn summary(output: &str) -> String {
    let from = |heading: &str| {
        output
            .lines()
            .skip_while(|line| !(line.starts_with('=') && line.contains(heading)))
            .take(40)
            .collect::<Vec<_>>()
    };
    ["ERRORS", "FAILURES", "SUMMARY"].map(from).concat().join("\n")
}

#[test]
#[ignore = "make deep"]
fn every_response_is_described_by_the_document() {
    // No time limit: on a busy host, it would end the run before it has reached every operation.
    fuzz(&["--phases", "fuzzing", "--max-examples", "3"]);
}

#[test]
#[ignore = "make deep"]
fn responses_to_the_bounds_of_each_field_are_described() {
    fuzz(&["--phases", "coverage,fuzzing", "--max-examples", "3"]);
}

#[test]
#[ignore = "make deep"]
fn every_response_of_a_long_run_is_described() {
    let seconds = std::env::var("SCHEMATHESIS_SECONDS").unwrap_or_else(|_| "120".into());
    fuzz(&["--phases", "coverage,fuzzing,stateful", "--max-examples", "20", "--max-time", &seconds]);
}

/// Runs schemathesis with these options for the extent of the run.
fn fuzz(extent: &[&str]) {
    require!(facility::testbed().or_else(missing));
    let program = match python::with(SCHEMATHESIS) {
        Ok(python) => python.with_file_name("st"),
        Err(error) => return facility::skip("openapi", &format!("{SCHEMATHESIS} is not available: {error:#}")),
    };
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let certificate = trusted(&bed);
    let known = create_objects(&bed);
    // The document as the server returns it.
    let document = node.api().call("GET", "/1.0/openapi.json", &Value::Null).unwrap();
    assert_eq!(document.status, 200);
    let operations = document.json()["paths"].as_object().unwrap().len();
    assert!(operations > 40, "{operations}");
    let file = bed.dir().join("openapi.json");
    std::fs::write(&file, &document.bytes).unwrap();

    // With gzip, it is less than an eighth of the size.
    let url = format!("{}/1.0/openapi.json", node.url());
    let netns = format!("--net=/run/netns/{}", bed.fabric.netns());
    let fetch = |option: &str| {
        let words = [&*netns, "curl", "-sk", "-H", "Accept-Encoding: gzip", option, &url];
        Command::new("nsenter").args(words).output().unwrap().stdout
    };
    let packed = fetch("--http1.1");
    let whole = fetch("--compressed");
    assert_eq!(whole, document.bytes);
    assert!(packed.len() < whole.len() / 8, "{} of {}", packed.len(), whole.len());

    let seed = std::env::var("SCHEMATHESIS_SEED").unwrap_or_else(|_| SEED.into());
    println!("SCHEMATHESIS_SEED={seed}");
    let report = bed.dir().join("report.json");
    let config = bed.dir().join("schemathesis.toml");
    let hooks = root().join("tests/schemathesis/hooks.py");
    let checks = "[checks.not_a_server_error]\nexpected-statuses = [\"2xx\", \"3xx\", \"4xx\", 503]\n";
    std::fs::write(&config, format!("hooks = {hooks:?}\n{checks}")).unwrap();
    let output = Command::new("nsenter")
        .arg(format!("--net=/run/netns/{}", bed.fabric.netns()))
        .arg(&program)
        .arg("--config-file")
        .arg(&config)
        .args(["--no-color", "run"])
        .arg(&file)
        .args(["--url", &node.url(), "--tls-verify", "false", "--request-cert"])
        .arg(&certificate)
        .args(extent)
        .args(["--exclude-deprecated", "--continue-on-failure", "--checks", CHECKS, "--seed", &seed, "--no-shrink"])
        .args(["--request-timeout", "20", "--generation-database", "none", "--suppress-health-check", "all"])
        .args(["--warnings", "off", "--report", "json", "--report-json-path"])
        .arg(&report)
        .current_dir(bed.dir())
        .env("BASALT_KNOWN", known.to_string())
        .env("BASALT_OWN", fingerprint(&bed, "schemathesis"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}{}", String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "responses differ from the document, with seed {seed}:\n{}", summary(&text));

    // The run must have got further than refusals.
    let metrics = node.api().call("GET", "/1.0/metrics", &Value::Null).unwrap();
    let metrics = String::from_utf8_lossy(&metrics.bytes).into_owned();
    let responses = |class: &str, method: &str| {
        let series = format!("basalt_api_request_duration_seconds_count{{class=\"{class}\",method=\"{method}\"}} ");
        let line = metrics.lines().find_map(|l| l.strip_prefix(&series));
        line.map_or(0, |count| count.parse::<u64>().unwrap())
    };
    for method in ["GET", "PUT", "POST", "PATCH", "DELETE"] {
        let [good, bad] = ["2xx", "4xx"].map(|class| responses(class, method));
        println!("{method}: {good} succeeded, {bad} refused");
        assert!(good >= 1 && bad >= 8, "{method}: {good} succeeded, {bad} refused");
    }

    // The agent is running, still trusts the client (so not all responses were refusals), and has not panicked.
    assert!(node.running(), "{}", node.log_tail(40));
    let names: Vec<Value> = node.api().get("/1.0/certificates?recursion=1").unwrap().as_array().cloned().unwrap();
    // The run may have renamed the certificate, so compare its content.
    let own = std::fs::read_to_string(&certificate).unwrap();
    let is_own = |c: &Value| c["certificate"].as_str().is_some_and(|pem| own.contains(pem.trim()));
    assert!(names.iter().any(|c| is_own(c) && c["restricted"] == false), "{names:?}");
    let log = std::fs::read_to_string(node.log()).unwrap();
    assert!(!log.contains("panicked at"), "{}", node.log_tail(60));
}

/// Checks of every response. Whether invalid requests are refused is not among them, as the server ignores unknown
/// fields.
const CHECKS: &str = "not_a_server_error,status_code_conformance,content_type_conformance,\
    response_headers_conformance,response_schema_conformance,unsupported_method,allow_header_conformance,use_after_free";
