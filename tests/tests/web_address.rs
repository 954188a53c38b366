//! The listener for browsers, with an uploaded certificate and with one from a real ACME authority, Pebble.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use basalt_tests::imageserver::Authority;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, require, wait};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);
const DOMAIN: &str = "cloud.example.org";
const PAGE: &str = include_str!("../../node/docs/web-address.md");

/// Runs `curl` on the testbed's network, trusting only `authority`. Returns the response and the trace of the handshake.
fn curl(bed: &Testbed, authority: &Path, arguments: &[&str]) -> Result<String> {
    let netns = bed.fabric.netns();
    let authority = authority.to_str().unwrap();
    let options = ["--silent", "--show-error", "--noproxy", "*", "--max-time", "10", "--cacert", authority];
    host::run(&[&["ip", "netns", "exec", &netns, "curl"], &options[..], arguments].concat())
}

/// Writes a certificate for `address` and its key into the testbed's directory. Returns their paths.
fn issue(bed: &Testbed, authority: &Authority, address: std::net::Ipv4Addr) -> [String; 2] {
    let (certificate, key) = authority.issue(address.into()).unwrap();
    [("server.crt", certificate.pem()), ("server.key", key.serialize_pem())].map(|(name, text)| {
        std::fs::write(bed.dir().join(name), text).unwrap();
        bed.dir().join(name).display().to_string()
    })
}

#[test]
fn browsers_get_the_uploaded_certificate_and_no_request_for_theirs() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let authority = Authority::new(bed.dir()).unwrap();
    let web = format!("https://{}", node.address);
    let api = node.url();
    let trace = |url: &str| curl(&bed, &authority.file, &["--insecure", "--verbose", "--stderr", "-", url]);

    let taken = node.basalt(&["config", "set", "core.web_address=:8444"]).unwrap_err().to_string();
    assert!(taken.contains("cannot listen"), "{taken}");
    node.basalt(&["config", "set", &format!("core.web_address={}", node.address)]).unwrap();
    let page = wait::until("the listener opens", TIMEOUT, || trace(&format!("{web}/ui/")).map(Some)).unwrap();
    assert!(page.contains("CN=Basalt API") && page.contains("script-src 'self'"), "{page}");
    assert!(!page.contains("Request CERT"), "{page}");

    let [certificate, key] = issue(&bed, &authority, node.address);
    node.basalt(&["cluster", "update-web-certificate", &certificate, &key]).unwrap();
    let verified = || curl(&bed, &authority.file, &[&format!("{web}/1.0")]).map(Some);
    let server = wait::until("the certificate is served", TIMEOUT, verified).unwrap();
    assert!(server.contains(r#""auth":"untrusted""#), "{server}");
    let page = trace(&format!("{api}/ui/")).unwrap();
    assert!(["CN=Basalt API", "Request CERT", "script-src 'self'"].iter().all(|text| page.contains(text)), "{page}");
}

#[test]
fn the_commands_of_the_manual_work() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(2)).unwrap();
    let [target, other] = &bed.nodes[..] else { panic!("two nodes") };
    let authority = Authority::new(bed.dir()).unwrap();
    let [certificate, key] = issue(&bed, &authority, target.address);
    // The page's commands would otherwise order from a public authority.
    other.basalt(&["config", "set", "acme.ca_url=https://127.0.0.1:14000/dir"]).unwrap();
    let page = PAGE.replace("node1", &target.name).replace("fullchain.pem", &certificate).replace("privkey.pem", &key);
    let commands: Vec<&str> = page.lines().filter_map(|line| line.strip_prefix("    basalt ")).collect();
    assert_eq!(commands.len(), 4);
    for command in commands {
        let words: Vec<&str> = command.split_whitespace().take_while(|word| *word != "#").collect();
        other.basalt(&words).unwrap();
    }
    let verified = || curl(&bed, &authority.file, &[&format!("https://{}/1.0", target.address)]).map(Some);
    wait::until("the member serves the certificate", TIMEOUT, verified).unwrap();
    assert_eq!(other.basalt(&["config", "get", "core.web_address", "--target", &target.name]).unwrap().trim(), ":443");
    assert_eq!(other.basalt(&["config", "get", "core.web_address"]).unwrap().trim(), "");
}

/// A server on the testbed's network.
struct Server(Child);

impl Server {
    fn start(bed: &Testbed, line: &str) -> Self {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &bed.fabric.netns()]).args(line.split(' ')).stdin(Stdio::null());
        // Pebble otherwise delays validations and refuses nonces at random.
        Server(command.env("PEBBLE_VA_NOSLEEP", "1").env("PEBBLE_WFE_NONCEREJECT", "0").spawn().unwrap())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts an authority whose certificates last a minute, and a name server that resolves every name to `target`.
fn pebble(bed: &Testbed, authority: &Authority, target: &Node) -> [Server; 2] {
    let address = bed.fabric.gateway();
    let [certificate, key] = issue(bed, authority, address);
    let config = json!({"pebble": {
        "listenAddress": format!("{address}:14000"), "managementListenAddress": format!("{address}:15000"),
        "certificate": certificate, "privateKey": key, "httpPort": 80, "tlsPort": 443, "certificateValidityPeriod": 60,
    }});
    let file = bed.dir().join("pebble.json");
    std::fs::write(&file, config.to_string()).unwrap();
    let names = format!(
        "pebble-challtestsrv -dns01={address}:8053 -management={address}:8055 -http01= -https01= -tlsalpn01= \
         -defaultIPv6= -defaultIPv4={}",
        target.address
    );
    [names, format!("pebble -config {} -dnsserver {address}:8053", file.display())]
        .map(|line| Server::start(bed, &line))
}

/// Waits until the unresolved warning about the web certificate contains `text`; for `None`, until there is none.
fn wait_for_warning(node: &Node, text: Option<&str>) {
    let waited = wait::until_true(&format!("the warning is {text:?}"), TIMEOUT, || {
        let all = node.api().get("/1.0/warnings?recursion=1")?;
        let mut open = all.as_array().unwrap().iter().filter(|warning| warning["status"] != "resolved");
        let found = open.find(|warning| warning["entity_url"] == "/1.0/cluster/web-certificate");
        match (found, text) {
            (None, None) => Ok(true),
            (Some(found), Some(text)) if found["last_message"].as_str().unwrap().contains(text) => Ok(true),
            (found, _) => anyhow::bail!("it is {found:?}"),
        }
    });
    waited.unwrap();
}

#[test]
#[ignore = "make deep"]
fn acme_issues_and_renews_the_certificate_through_any_member() {
    require!(facility::testbed().or_else(|| host::which("pebble").is_none().then(|| "pebble is not installed".into())));
    let files = tempfile::tempdir().unwrap();
    let authority = Authority::new(files.path()).unwrap();
    let arguments = vec!["--image-ca-file".into(), authority.file.display().to_string()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::fake(3) }).unwrap();
    let leader = bed.leader().unwrap();
    let front = bed.follower().unwrap();
    let _servers = pebble(&bed, &authority, front);
    let pebble = bed.fabric.gateway();
    let root = files.path().join("root.pem");
    let download = || curl(&bed, &authority.file, &[&format!("https://{pebble}:15000/roots/0")]).map(Some);
    std::fs::write(&root, wait::until("Pebble answers", TIMEOUT, download).unwrap()).unwrap();
    let set = |node: &Node, pair: &str| node.basalt(&["config", "set", pair]).map(drop).unwrap();

    set(front, &format!("acme.ca_url=https://{pebble}:14000/dir"));
    set(front, &format!("acme.domain={DOMAIN}"));
    wait_for_warning(front, Some("set acme.agree_tos"));
    set(front, "acme.agree_tos=true");
    wait_for_warning(front, Some("set core.web_address"));
    // The domain leads to another member.
    set(leader, "core.web_address=:443");
    wait_for_warning(front, Some("could not validate the domain"));

    set(front, "core.web_address=:443");
    set(front, "acme.email=admin@example.org");
    let presented = |node: &Node| {
        let resolve = format!("{DOMAIN}:443:{}", node.address);
        let url = format!("https://{DOMAIN}/1.0");
        curl(&bed, &root, &["--resolve", &resolve, "--output", "/dev/null", "--write-out", "%{certs}", &url])
    };
    let first = wait::until("the certificate is served", TIMEOUT, || presented(front).map(Some)).unwrap();
    wait::until_true("all members serve it", TIMEOUT, || Ok(presented(leader)? == first)).unwrap();
    wait_for_warning(front, None);

    leader.kill();
    wait::until_true("the next leader renews it", TIMEOUT * 2, || Ok(presented(front)? != first)).unwrap();
}
