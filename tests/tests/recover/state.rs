//! A cluster resumes from one member's copy of the state, or from a backup of it.

use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, migration, require, wait};
use serde_json::json;

use super::{POOLS, TIMEOUT, create, empty, recorded};

/// Runs `basaltd` with the options of the node and these. Returns what it prints if it succeeds, or its error.
fn basaltd(node: &Node, more: &[&str]) -> Result<String, String> {
    let line = node.command_line();
    let done = node.inside(Path::new(&line[0])).args(&line[1..]).args(more).output().unwrap();
    if done.status.success() {
        Ok(String::from_utf8(done.stdout).unwrap())
    } else {
        Err(String::from_utf8(done.stderr).unwrap())
    }
}

fn refuses(node: &Node, more: &[&str], why: &str) {
    let error = basaltd(node, more).unwrap_err();
    assert!(error.contains(why), "{error}");
}

fn start(node: &Node) {
    node.start().unwrap();
    node.wait_ready().unwrap();
}

fn add_profile(node: &Node, name: &str) {
    node.api().run("POST", "/1.0/profiles", &json!({"name": name})).unwrap();
}

fn has_profiles(node: &Node, names: &[&str]) {
    let urls: Vec<String> = names.iter().map(|name| format!("/1.0/profiles/{name}")).collect();
    let has_them = || Ok(node.api().get("/1.0/profiles")? == json!(urls));
    wait::until_true(&format!("{} has {names:?}", node.name), TIMEOUT, has_them).unwrap();
}

#[test]
fn one_of_three_voters_goes_on() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let [first, second, third] = &bed.nodes[..] else { panic!("three nodes") };
    add_profile(third, "kept");
    third.stop().unwrap();
    refuses(third, &["--recover-majority"], "the majority is not lost");
    // The others get a longer log.
    add_profile(first, "missed");
    first.kill();
    second.kill();

    assert!(basaltd(third, &["--recover-majority"]).unwrap().contains("basalt cluster remove --force"));
    assert!(basaltd(third, &["--recover-majority"]).unwrap().contains("nothing was changed"));
    start(third);
    add_profile(third, "new");

    // Both come back at once, as a majority of the old group.
    first.start().unwrap();
    second.start().unwrap();
    bed.nodes.iter().for_each(|node| has_profiles(node, &["default", "kept", "new"]));
    bed.wait_online(3).unwrap();
    first.kill();
    third.basalt(&["cluster", "remove", "--force", &first.name]).unwrap();
    third.restart().unwrap();
    add_profile(second, "next");
    has_profiles(third, &["default", "kept", "new", "next"]);
}

#[test]
fn a_restore_keeps_only_confirmed_members_and_waits_for_their_copies() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let [node, kept, removed] = &bed.nodes[..] else { panic!("three nodes") };
    create(node, &format!("target={}", node.name), &json!({"name": "web", "source": {"type": "none"}}));
    recorded(node, 1, &["web"]);
    let file = bed.dir().join("backup");
    basaltd(node, &["--save-state", file.to_str().unwrap()]).unwrap();
    bed.nodes.iter().for_each(Node::kill);
    empty(node, POOLS);
    let file = file.to_str().unwrap();
    let confirmed = format!("{},{}", node.name, kept.name);
    refuses(node, &["--restore-state", file], &format!("--members {confirmed},{}", removed.name));
    refuses(node, &["--restore-state", file, "--members", "typo"], "has no member \"typo\"");
    let advice = basaltd(node, &["--restore-state", file, "--members", &confirmed]).unwrap();
    assert!(advice.contains(&format!("Removed members: {}.", removed.name)), "{advice}");
    start(node);
    add_profile(node, "later");
    let members = [node, kept].map(|member| format!("/1.0/cluster/members/{}", member.name));
    assert_eq!(node.api().get("/1.0/cluster/members").unwrap(), json!(members));
    let refusal =
        wait::until("the instance is found", TIMEOUT, || Ok(node.basalt(&["recover", "--yes"]).err())).unwrap();
    assert!(refusal.to_string().contains("may have newer copies"), "{refusal}");
    node.basalt(&["recover", "--yes", "--partial"]).unwrap();
    assert_eq!(node.api().get("/1.0/instances").unwrap(), json!(["/1.0/instances/web"]));

    // Both still have their state and their keys.
    removed.start().unwrap();
    start(kept);
    has_profiles(kept, &["default", "later"]);
    let is_refused = || Ok(!removed.running() && removed.log_tail(50).contains("was removed from its cluster"));
    wait::until_true("the unconfirmed member exits", TIMEOUT, is_refused).unwrap();
}

#[test]
fn a_backup_is_older_than_the_pools() {
    require!(facility::testbed());
    let bed = Testbed::cluster(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let file = bed.dir().join("new/folder/backup");
    let cut = bed.dir().join("cut");
    let restore = ["--restore-state", file.to_str().unwrap()];
    let place = bed.dir().join("fast");
    api.run("POST", "/1.0/storage-pools", &json!({"name": "fast", "driver": "dir", "config": {"source": place}}))
        .unwrap();
    add_profile(node, "unused");
    create(node, "", &json!({"name": "old", "source": {"type": "none"}}));
    create(node, "", &json!({"name": "deleted", "source": {"type": "none"}}));
    basaltd(node, &["--save-state", restore[1]]).unwrap();
    assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);

    api.delete("deleted").unwrap();
    api.run("POST", "/1.0/instances/old/snapshots", &json!({"name": "monday"})).unwrap();
    create(node, "", &json!({"name": "young", "source": {"type": "none"}}));
    recorded(node, 2, &["monday", "young"]);
    node.kill();
    refuses(node, &restore, "has the state of a cluster");
    empty(node, POOLS);
    refuses(node, &["--recover-majority"], "not a member");
    let whole = std::fs::read(&file).unwrap();
    std::fs::write(&cut, &whole[..whole.len() - 1]).unwrap();
    refuses(node, &["--restore-state", cut.to_str().unwrap()], "damaged or cut off");

    basaltd(node, &restore).unwrap();
    start(node);
    has_profiles(node, &["default", "unused"]);
    // It needs the pools open, the one outside of the state directory too.
    wait::until("a volume", TIMEOUT, || {
        api.run("POST", "/1.0/storage-pools/fast/volumes/custom", &json!({"name": "data"})).map(Some)
    })
    .unwrap();
    node.basalt(&["recover", "--yes"]).unwrap();
    assert_eq!(api.get("/1.0/instances").unwrap(), json!(["/1.0/instances/old", "/1.0/instances/young"]));
    assert_eq!(api.get("/1.0/instances/old/snapshots").unwrap(), json!(["/1.0/instances/old/snapshots/monday"]));
    api.act("young", "start", false).unwrap();
}

/// Returns the firewall's rules, without counters. The lines are sorted, as the order of tables is that of their loading.
fn ruleset(node: &Node) -> String {
    let listed = node.inside(Path::new("nft")).args(["--stateless", "list", "ruleset"]).output().unwrap();
    let listed = String::from_utf8(listed.stdout).unwrap();
    let mut lines: Vec<&str> = listed.lines().collect();
    lines.sort_unstable();
    lines.join("\n")
}

#[test]
fn a_restore_keeps_filters_and_images_and_trusts_nobody() {
    require!(facility::containers());
    let bed = Testbed::cluster(&Options::real(1)).unwrap();
    let node = &bed.nodes[0];
    let run = |line: &str| node.basalt(&line.split(' ').collect::<Vec<_>>());
    let client = rcgen::generate_simple_self_signed(["client".to_owned()]).unwrap();
    let pem = bed.dir().join("client.pem");
    std::fs::write(&pem, client.cert.pem() + &client.signing_key.serialize_pem()).unwrap();
    node.api().run("POST", "/1.0/certificates", &json!({"name": "ci", "certificate": client.cert.pem()})).unwrap();
    let is_trusted = || {
        let mut curl = node.inside(Path::new("curl"));
        curl.args(["--silent", "--fail", "--insecure", "--noproxy", "*", "--cert"]).arg(&pem);
        curl.arg(format!("{}/1.0/profiles", node.url())).output().unwrap().status.success()
    };
    assert!(is_trusted());
    run("network acl create office").unwrap();
    run("project create t -c restricted=true -c features.profiles=false -c features.images=false").unwrap();
    run("auth group create admins --role admin").unwrap();
    run("auth identity-provider-group create staff --group admins").unwrap();
    run("config set core.metrics_authentication=false").unwrap();
    let file = bed.dir().join("backup");
    basaltd(node, &["--save-state", file.to_str().unwrap()]).unwrap();

    migration::import_busybox(&bed).unwrap();
    let image = node.api().get("/1.0/images?recursion=1").unwrap()[0]["fingerprint"].as_str().unwrap().to_owned();
    let mac = "00:16:3e:12:34:56";
    let nic = format!("--device eth0,security.mac_filtering=true --device eth0,hwaddr={mac}");
    run(&format!("launch {image} web {nic} --config environment.PASSWORD=hunter2")).unwrap();
    recorded(node, 1, &["hunter2"]);
    let mut search = node.inside(Path::new("find"));
    search.arg(node.dir.join("lxc")).args(["-name", "config", "-printf", "%m"]);
    assert_eq!(search.output().unwrap().stdout, b"600", "the container's configuration has its environment");
    run(&format!("launch {image} tenant --project t --device eth0,security.acls=office")).unwrap();
    recorded(node, 2, &["office"]);
    let saved_rules = || std::fs::read_to_string(node.dir.join("networks/.tenants/firewall.nft"));
    wait::until_true("the tenant's name server is saved", TIMEOUT, || Ok(saved_rules()?.contains(" : 61000"))).unwrap();
    let before = ruleset(node);
    assert!([mac, "basalt__acl_", "basalt__tenants"].iter().all(|part| before.contains(part)), "{before}");

    node.kill();
    for name in ["raft", "identity"] {
        std::fs::remove_dir_all(node.dir.join(name)).unwrap();
    }
    let advice = basaltd(node, &["--restore-state", file.to_str().unwrap()]).unwrap();
    start(node);
    let is_kept = || Ok(node.dir.join("images/forgotten").join(&image).exists());
    wait::until_true("the image is set aside", TIMEOUT, is_kept).unwrap();
    add_profile(node, "later");
    assert_eq!(ruleset(node), before);
    // The answer waits for the member's first pass over the networks. A recovery may need new ones.
    run("network create lab").unwrap();
    let edits = [
        "network acl rule add office ingress action=drop",
        "network set basaltbr0 ipv4.nat=false",
        "network forward create basaltbr0 192.0.2.9",
    ];
    for edit in edits {
        let why = format!("{:#}", run(edit).unwrap_err());
        assert!(why.contains("nothing was changed") && why.contains("basalt recover"), "{why}");
    }
    assert_eq!(node.api().get("/1.0/network-acls/office").unwrap()["ingress"], json!([]));
    assert!(node.inside(Path::new("nft")).args(["flush", "ruleset"]).status().unwrap().success());
    let is_restored = wait::until_true("the rules are back", TIMEOUT, || Ok(ruleset(node) == before));
    assert!(is_restored.is_ok(), "{}\ninstead of\n{before}", ruleset(node));
    assert!(!is_trusted());
    let confirmation = advice.lines().find_map(|line| line.strip_prefix("  basalt ")?.strip_suffix("  # \"ci\""));
    run(confirmation.unwrap()).unwrap();
    assert!(is_trusted());
    assert_eq!(node.api().get("/1.0").unwrap()["config"].get("core.metrics_authentication"), None);
    let mappings = || node.api().get("/1.0/auth/identity-provider-groups?recursion=1").unwrap();
    assert_eq!(mappings(), json!([]));
    let mapping = advice.lines().find(|line| line.contains("identity-provider-group")).unwrap();
    run(&mapping.trim_prefix("  basalt ").replace('\'', "")).unwrap();
    assert_eq!(mappings(), json!([{"name": "staff", "groups": ["admins"]}]));

    run("recover --yes").unwrap();
    assert!(ruleset(node).contains(mac), "the guest that was recovered last has displaced the filters of the other");
    for edit in edits {
        run(edit).unwrap();
    }
    run("config device unset web eth0 security.mac_filtering").unwrap();
    wait::until_true("the filters follow the state again", TIMEOUT, || Ok(!ruleset(node).contains(mac))).unwrap();
}

/// Kills `basaltd` with these options before each of its changes to the disk, each time on the state that the node has now.
/// Then calls `afterwards`.
fn kill_at_each_step(node: &Node, more: &[&str], afterwards: impl Fn()) {
    let dir = format!("{}/", node.dir.display());
    let saved = format!("{}.saved/", node.dir.display());
    let copy = |from: &str, to: &str| host::run(&["rsync", "-aSI", "--delete", from, to]).unwrap();
    copy(&dir, &saved);
    let mut kills = 0;
    // Each system call is counted for itself. Those with a `?` exist only on some architectures.
    for call in ["fsync", "fdatasync", "?rename", "renameat", "?unlink", "unlinkat"] {
        for number in 1.. {
            copy(&saved, &dir);
            let mut strace = node.inside(Path::new("strace"));
            strace.args(["-f", "-o", "/dev/null", "-e", &format!("inject={call}:signal=KILL:when={number}")]);
            let done = strace.args(node.command_line()).args(more).output().unwrap();
            if done.status.success() {
                break;
            }
            assert_eq!(done.status.signal(), Some(9), "{done:?}");
            println!("{more:?} was killed before {call} {number}");
            kills += 1;
            afterwards();
        }
    }
    assert!(kills >= 3, "{more:?} was killed only {kills} times");
}

#[test]
fn each_command_can_be_repeated_after_a_kill() {
    require!(facility::testbed().or_else(|| host::which("strace").is_none().then(|| "strace is not installed".into())));
    let bed = Testbed::cluster(&Options::fake(3)).unwrap();
    let node = &bed.nodes[0];
    add_profile(node, "kept");
    bed.nodes.iter().for_each(Node::kill);
    let file = bed.dir().join("backup");
    let save = ["--save-state", file.to_str().unwrap()];
    let restore = ["--restore-state", file.to_str().unwrap(), "--members", &node.name];
    let works_alone = || {
        start(node);
        add_profile(node, "new");
        has_profiles(node, &["default", "kept", "new"]);
        node.kill();
    };

    basaltd(node, &save).unwrap();
    let size = file.metadata().unwrap().len();
    kill_at_each_step(node, &save, || assert_eq!(file.metadata().unwrap().len(), size));
    kill_at_each_step(node, &["--recover-majority"], || {
        basaltd(node, &["--recover-majority"]).unwrap();
        works_alone();
    });
    empty(node, POOLS);
    kill_at_each_step(node, &restore, || {
        // The last step makes it a member.
        if let Err(error) = basaltd(node, &restore) {
            assert!(error.contains("has the state of a cluster"), "{error}");
        }
        works_alone();
    });
}
