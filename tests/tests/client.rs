//! Our own client, starting from uninitialised hosts: they form a cluster using the three modes of `init`, and it is
//! then inspected and dismantled. The client's instance commands are tested in `stock`, with the other clients.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

use basalt_tests::compat::{Client, Rows, Terminal};
use basalt_tests::testbed::{self, Node, Options, Testbed};
use basalt_tests::{facility, require, wait};

fn command(node: &Node, arguments: &[&str]) -> Command {
    let mut command = Command::new(testbed::basalt());
    command.args(arguments).env("BASALT_DIR", &node.dir).env("TERM", "xterm");
    command
}

/// Answers questions; each is identified by a part of its text.
fn answer(terminal: &mut Terminal, answers: &[(&str, &str)]) {
    for (question, answer) in answers {
        terminal.expect(question).unwrap();
        terminal.expect(": ").unwrap();
        terminal.type_in(&format!("{answer}\r")).unwrap();
    }
}

fn interactive(node: &Node) {
    let mut terminal = Terminal::start(&command(node, &["init"]), 100, 30).unwrap();
    answer(
        &mut terminal,
        &[
            ("Join an existing cluster?", "perhaps"),
            ("answer yes or no", ""),
            ("Name of this member", &node.name),
            ("Address of this member's API", &node.api_address()),
            ("Storage driver", "tape"),
            ("there is no driver", "dir"),
            ("Name of the storage pool", ""),
            ("Create a bridge network", ""),
            ("Name of the network", ""),
            ("IPv4 address and prefix of the network", "10.77.0.1/24"),
        ],
    );
    assert!(terminal.wait().unwrap().success(), "{}", terminal.shown());
    let api = node.api();
    assert_eq!(api.get("/1.0/networks/basaltbr0").unwrap()["config"]["ipv4.address"], "10.77.0.1/24");
    assert_eq!(api.get("/1.0/profiles/default").unwrap()["devices"]["root"]["pool"], "default");
    // `init` can be repeated without an error or a duplicate.
    node.basalt(&["init", "--auto"]).unwrap();
}

/// Waits until `node` belongs to the cluster of `first`.
fn has_joined(first: &Node, node: &Node) {
    wait::until_true(&format!("{} is a member", node.name), Duration::from_secs(20), || {
        Ok([first, node].iter().all(|seen_by| {
            let members = seen_by.api().members().unwrap_or_default();
            members.iter().any(|member| member["server_name"] == node.name.as_str() && member["status"] == "Online")
        }))
    })
    .unwrap();
}

fn preseed(first: &Node, node: &Node) {
    let token = first.join_token(&node.name).unwrap();
    let text = format!("cluster:\n  cluster_token: {token}\n  server_address: {}\n", node.api_address());
    let mut init = command(node, &["init", "--preseed", "-"]).stdin(Stdio::piped()).spawn().unwrap();
    init.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    assert!(init.wait().unwrap().success());
    has_joined(first, node);
    let wrong = node.basalt_raw(&["init", "--preseed", "/etc/hostname"]).unwrap();
    assert_eq!(wrong.status.code(), Some(1));
}

fn join(first: &Node, node: &Node) {
    let token = first.join_token(&node.name).unwrap();
    let mut terminal = Terminal::start(&command(node, &["init"]), 100, 30).unwrap();
    answer(
        &mut terminal,
        &[
            ("Join an existing cluster?", "yes"),
            ("Join token", &token),
            ("Address of this member's API", &node.api_address()),
        ],
    );
    assert!(terminal.wait().unwrap().success(), "{}", terminal.shown());
    has_joined(first, node);
    let output = node.basalt_raw(&["cluster", "join", &token]).unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(1) && error.contains("basalt cluster list"), "{error}");
}

fn members(bed: &Testbed) {
    let node = &bed.nodes[1];
    // Through a member that the others did not join through.
    let csv = wait::until("three members", Duration::from_secs(20), || {
        let csv = node.basalt(&["cluster", "list", "--format", "csv"])?;
        anyhow::ensure!(csv.matches(",ONLINE,").count() == 3, "{csv}");
        Ok(Some(csv))
    })
    .unwrap();
    assert!(bed.nodes.iter().all(|n| csv.contains(&n.url())), "{csv}");
    assert!(node.basalt(&["cluster", "show", &bed.nodes[2].name]).unwrap().contains(&bed.nodes[2].url()));
    node.basalt(&["cluster", "remove", &bed.nodes[2].name]).unwrap();
    let csv = node.basalt(&["cluster", "list", "--format", "csv"]).unwrap();
    assert_eq!(csv.matches(",ONLINE,").count(), 2, "{csv}");
}

fn live(node: &Node) {
    let api = node.api();
    api.create("busy", "", None, &serde_json::Value::Null).unwrap();
    api.act("busy", "start", false).unwrap();
    let mut terminal = Terminal::start(&command(node, &["top", "--interval", "1"]), 100, 30).unwrap();
    // The screen is redrawn, and restored at the end.
    for _ in 0..2 {
        terminal.expect("MEMBER").unwrap();
        terminal.expect(&node.name).unwrap();
        terminal.expect("busy").unwrap();
    }
    terminal.type_in("\x03").unwrap();
    terminal.expect("\x1b[?25h\x1b[?1049l").unwrap();
    assert!(terminal.wait().unwrap().success());
    let once = node.basalt(&["top", "--interval", "1"]).unwrap();
    assert!(once.contains("busy") && !once.contains('\x1b'), "{once}");
    api.act("busy", "stop", true).unwrap();
    api.delete("busy").unwrap();
}

fn completion(node: &Node) {
    for shell in ["bash", "zsh", "fish"] {
        let script = node.basalt(&["completion", shell]).unwrap();
        assert!(script.contains("BASALT_COMPLETE"), "{shell}: {script}");
        if shell == "bash" {
            // Completes as bash itself would.
            let words = "COMP_WORDS=(basalt lau); COMP_CWORD=1";
            let call = "_clap_complete_basalt basalt lau basalt; echo \"${COMPREPLY[*]}\"";
            let mut bash = Command::new("bash").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
            bash.stdin.take().unwrap().write_all(format!("{script}\n{words}\n{call}\n").as_bytes()).unwrap();
            let output = bash.wait_with_output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stdout).trim(), "launch", "{output:?}");
        }
    }
}

/// Exit codes for scripts, and hints for people.
fn exit_codes(bed: &Testbed) {
    let node = &bed.nodes[0];
    let run = |arguments: &[&str]| {
        let output = node.basalt_raw(arguments).unwrap();
        (output.status.code().unwrap(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    assert_eq!(run(&["list"]).0, 0);
    let (code, error) = run(&["start", "nobody"]);
    assert!(code == 1 && error.contains("Instance not found"), "{error}");
    let (code, error) = run(&["launch", "nothing", "x"]);
    assert!(code == 1 && error.contains("basalt image"), "the next step: {error}");
    assert_eq!(run(&["start"]).0, 2);
    assert_eq!(run(&["nonsense"]).0, 2);
    let (code, error) = run(&["--remote", "nowhere", "list"]);
    assert!(code == 1 && error.contains("basalt remote add"), "{error}");
    let output = command(node, &["list"]).env("BASALT_DIR", "/nonexistent").output().unwrap();
    let error = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() == Some(1) && error.contains("Hint: is basaltd running"), "{error}");
}

/// The pool comes first. Once the host supports one, `init` creates it and the rest.
#[test]
fn init_reports_why_there_is_no_zfs_pool() {
    require!(facility::testbed().or_else(facility::zfs));
    let bed = Testbed::start(&Options::fake(1)).unwrap();
    let node = &bed.nodes[0];
    let address = node.api_address();
    let init = |pool: &[&str]| {
        let line = ["init", "--auto", "--name", &node.name, "--address", &address];
        let output = node.basalt_raw(&[&line[..], pool].concat()).unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    // zpool refuses so small a file.
    let (code, error) = init(&["--storage-driver", "zfs", "--storage-size", "1MiB"]);
    assert!(code == Some(1) && error.contains("minimum size"), "{code:?}: {error}");
    assert_eq!(node.api().get("/1.0/storage-pools").unwrap(), serde_json::json!([]));
    let (code, error) = init(&["--storage-driver", "dir"]);
    assert_eq!(code, Some(0), "{error}");
    assert_eq!(node.api().get("/1.0/storage-pools/default").unwrap()["status"], "Created");
    assert_eq!(node.api().get("/1.0/profiles/default").unwrap()["devices"]["root"]["pool"], "default");
}

#[test]
fn from_fresh_hosts_to_a_cluster_and_back() {
    require!(facility::testbed());
    let bed = Testbed::start(&Options::fake(3)).unwrap();
    let [one, two, three] = &bed.nodes[..] else { panic!("three nodes") };
    let mut rows = Rows::on(Client::Basalt, &bed);
    let before = one.basalt_raw(&["list"]).unwrap();
    assert!(String::from_utf8_lossy(&before.stderr).contains("basalt init"), "the next step");
    rows.row("init: interactive", || interactive(one));
    rows.row("init: preseed", || preseed(one, two));
    rows.row("init: join, asked for the token", || join(one, three));
    bed.wait_online(3).unwrap();
    rows.row("completion: bash, zsh, fish", || completion(one));
    rows.row("exit codes and next steps", || exit_codes(&bed));
    rows.row("top: members and instances, live", || live(one));
    rows.row("cluster: list, show, remove", || members(&bed));
    rows.done();
}
