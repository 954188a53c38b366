//! Snapshots, copies and moves: with all clients, and with agents that are killed in the middle.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod attached;
mod container;
mod counter;
mod failover;
mod fencing;
mod group;
mod hardware;
mod kill;
mod layers;
mod live;
mod matrix;
mod monitor;
mod outcome;
mod paused;
mod phase;
mod shared;
mod standby;
mod subject;
mod vm;

use std::time::{Duration, Instant};

use basalt_model::instance::Kind;
use basalt_tests::api::Api;
use basalt_tests::compat::{Cli, Client, Rows};
use basalt_tests::migration::{owner, relocate};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{census, facility, image, require, wait};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};

const SECOND: Duration = Duration::from_secs(1);

/// Arguments of a snapshot command, whose syntax differs in LXD's client.
fn snapshot_arguments<'a>(client: Client, verb: &'a str, instance: &'a str, names: &[&'a str]) -> Vec<String> {
    let full = |name: &str| format!("{instance}/{name}");
    match (client, verb) {
        (Client::Lxc, "create") => vec!["snapshot".into(), instance.into(), names[0].into()],
        (Client::Lxc, "rename") => vec!["rename".into(), full(names[0]), full(names[1])],
        (Client::Lxc, "restore") => vec!["restore".into(), instance.into(), names[0].into()],
        (Client::Lxc, _) => vec![verb.into(), full(names[0])],
        (Client::Incus | Client::Basalt | Client::Pylxd | Client::Ansible, _) => {
            let mut arguments = vec!["snapshot".into(), verb.into(), instance.into()];
            arguments.extend(names.iter().map(ToString::to_string));
            arguments
        }
    }
}

fn snapshot(cli: &Cli, verb: &str, instance: &str, names: &[&str]) {
    let arguments = snapshot_arguments(cli.client, verb, instance, names);
    cli.run(&arguments.iter().map(String::as_str).collect::<Vec<_>>());
}

fn exec(cli: &Cli, name: &str, script: &str) -> String {
    cli.line(&["exec", name, "--", "sh", "-c", script])
}

fn location(cli: &Cli, name: &str) -> String {
    let list = cli.json(&["list", name, "--format", "json"]);
    let found = list.as_array().unwrap().iter().find(|i| i["name"] == name).unwrap().clone();
    found["location"].as_str().unwrap().to_owned()
}

fn snapshots(cli: &Cli, name: &str) -> Vec<String> {
    let list = cli.json(&["list", name, "--format", "json"]);
    let found = list.as_array().unwrap().iter().find(|i| i["name"] == name).unwrap().clone();
    found["snapshots"].as_array().unwrap().iter().map(|s| s["name"].as_str().unwrap().to_owned()).collect()
}

/// Starts a stopped instance, reads its test file, and stops it again.
fn content(cli: &Cli, name: &str) -> String {
    cli.run(&["start", name]);
    let text = exec(cli, name, "cat /root/diary");
    cli.run(&["stop", name, "--force"]);
    text
}

fn all(client: Client) {
    require!(Cli::missing(client));
    let bed = Cli::cluster().unwrap();
    bed.nodes[0].basalt(&["storage", "create", "other", "dir"]).unwrap();
    let cli = Cli::connect(client, &bed).unwrap();
    let node = |at: usize| bed.nodes[at].name.as_str();
    cli.run(&["launch", "busybox", "s1", "--target", node(0)]);
    exec(&cli, "s1", "echo then > /root/diary");
    let mut rows = Rows::on(client, &bed);
    rows.row("snapshot: create, list", || {
        snapshot(&cli, "create", "s1", &["one"]);
        assert_eq!(snapshots(&cli, "s1"), ["one"]);
        let mut again = snapshot_arguments(client, "create", "s1", &["one"]);
        cli.refused(&again.iter().map(String::as_str).collect::<Vec<_>>());
        again.push("--reuse".into());
        cli.run(&again.iter().map(String::as_str).collect::<Vec<_>>());
        assert_eq!(snapshots(&cli, "s1"), ["one"]);
        assert!(cli.run(&["info", "s1"]).contains("one") || client == Client::Basalt);
    });
    rows.row("snapshot: restore", || {
        exec(&cli, "s1", "echo now > /root/diary");
        snapshot(&cli, "restore", "s1", &["one"]);
        assert_eq!(exec(&cli, "s1", "cat /root/diary"), "then");
    });
    rows.row("snapshot: rename", || {
        snapshot(&cli, "rename", "s1", &["one", "uno"]);
        assert_eq!(snapshots(&cli, "s1"), ["uno"]);
    });
    exec(&cli, "s1", "echo now > /root/diary");
    cli.run(&["stop", "s1", "--force"]);
    rows.row("copy: an instance with its snapshots", || {
        cli.run(&["copy", "s1", "s2"]);
        assert_eq!(snapshots(&cli, "s2"), ["uno"]);
        assert_eq!(content(&cli, "s2"), "now");
    });
    rows.row("copy: a snapshot", || {
        cli.run(&["copy", "s1/uno", "s3"]);
        assert_eq!(content(&cli, "s3"), "then");
    });
    rows.row("copy: to another member", || {
        cli.run(&["copy", "s1", "s4", "--target", node(1)]);
        assert_eq!(location(&cli, "s4"), node(1));
        assert_eq!((snapshots(&cli, "s4"), content(&cli, "s4")), (vec!["uno".to_owned()], "now".to_owned()));
    });
    refresh_and_rebuild(&mut rows, &cli, [node(0), node(1)]);
    rows.row("move: rename", || {
        cli.run(&["move", "s2", "s5"]);
        assert_eq!((snapshots(&cli, "s5"), content(&cli, "s5")), (vec!["uno".to_owned()], "now".to_owned()));
        cli.refused(&["info", "s2"]);
    });
    give_volume(&bed, &cli);
    rows.row("move: to another member", || {
        cli.run(&["move", "s1", "--target", node(2)]);
        assert_eq!(location(&cli, "s1"), node(2));
        assert_eq!((snapshots(&cli, "s1"), content(&cli, "s1")), (vec!["uno".to_owned()], "now".to_owned()));
        snapshot(&cli, "restore", "s1", &["uno"]);
        assert_eq!(content(&cli, "s1"), "then");
    });
    rows.row("move: to another storage pool", || {
        cli.run(&["move", "s1", "--storage", "other"]);
        assert!(cli.run(&["config", "show", "s1"]).contains("pool: other"));
        assert_eq!(content(&cli, "s1"), "then");
    });
    rows.row("move: a running container", || {
        cli.run(&["start", "s1"]);
        exec(&cli, "s1", "echo live > /root/diary; echo live >> /data/diary");
        cli.run(&["move", "s1", "--target", node(0)]);
        assert_eq!(location(&cli, "s1"), node(0));
        assert_eq!(exec(&cli, "s1", "cat /root/diary"), "live", "it runs");
        assert_eq!(exec(&cli, "s1", "echo $(cat /data/diary)"), "stopped live");
        cli.run(&["stop", "s1", "--force"]);
    });
    rows.row("snapshot: delete", || {
        snapshot(&cli, "delete", "s1", &["uno"]);
        assert_eq!(snapshots(&cli, "s1"), Vec::<String>::new());
    });
    for name in ["s1", "s3", "s4", "s5"] {
        let _ = cli.output(&["delete", name]);
    }
    census::agree(&bed, 60 * SECOND).unwrap();
    rows.done();
}

/// Gives `s1` a storage volume that should move along with it, and a snapshot `uno` that also has the device.
fn give_volume(bed: &Testbed, cli: &Cli) {
    attached::attach(&bed.nodes[0], "s1", Kind::Container).unwrap();
    cli.run(&["start", "s1"]);
    exec(cli, "s1", "echo stopped > /data/diary; echo then > /root/diary");
    snapshot(cli, "delete", "s1", &["uno"]);
    snapshot(cli, "create", "s1", &["uno"]);
    exec(cli, "s1", "echo now > /root/diary");
    cli.run(&["stop", "s1", "--force"]);
    cli.run(&["config", "device", "add", "s3", "data", "disk", "pool=default", "source=data", "path=/data"]);
    let error = cli.refused(&["move", "s1", "--target", &bed.nodes[2].name]);
    assert!(error.contains("storage volume data is also used by instance s3"), "{error}");
    cli.run(&["config", "device", "remove", "s3", "data"]);
}

/// Refreshed copies and rebuilt instances: `r1`, and its copy `r2` on another member.
fn refresh_and_rebuild(rows: &mut Rows, cli: &Cli, [here, there]: [&str; 2]) {
    cli.run(&["launch", "busybox", "r1", "--target", here]);
    exec(cli, "r1", "echo first > /root/diary");
    snapshot(cli, "create", "r1", &["old"]);
    cli.run(&["stop", "r1", "--force"]);
    rows.row("copy --refresh: makes what is not there, brings up to date what is", || {
        cli.run(&["copy", "r1", "r2", "--refresh", "--target", there]);
        cli.run(&["start", "r1", "r2"]);
        exec(cli, "r1", "echo second > /root/diary");
        exec(cli, "r2", "echo mine > /root/diary");
        snapshot(cli, "create", "r1", &["new"]);
        snapshot(cli, "create", "r2", &["surplus"]);
        let error = cli.refused(&["copy", "r1", "r2", "--refresh"]);
        assert!(error.contains("running"), "{error}");
        cli.run(&["stop", "r1", "r2", "--force"]);
        cli.run(&["copy", "r1", "r2", "--refresh"]);
        assert_eq!(location(cli, "r2"), there);
        assert_eq!((snapshots(cli, "r2"), content(cli, "r2")), (vec!["old".into(), "new".into()], "second".into()));
        snapshot(cli, "restore", "r2", &["old"]);
        assert_eq!(content(cli, "r2"), "first");
    });
    rows.row("copy --refresh: on the same member", || {
        cli.run(&["copy", "r1", "r3", "--target", here]);
        snapshot(cli, "delete", "r1", &["old"]);
        cli.run(&["copy", "r1", "r3", "--refresh"]);
        assert_eq!((snapshots(cli, "r3"), content(cli, "r3")), (vec!["new".to_owned()], "second".to_owned()));
    });
    // LXD's client of that version has no `rebuild`.
    if cli.client != Client::Lxc {
        rows.row("rebuild: from an image, empty, and of one that runs", || {
            let error = cli.refused(&["rebuild", "busybox", "r3"]);
            assert!(error.contains("snapshots"), "{error}");
            snapshot(cli, "delete", "r3", &["new"]);
            cli.run(&["rebuild", "busybox", "r3"]);
            cli.run(&["start", "r3"]);
            assert_eq!(exec(cli, "r3", "test -e /root/diary || echo gone"), "gone");
            let error = cli.refused(&["rebuild", "busybox", "r3"]);
            assert!(error.contains("running") || error.contains("stopped"), "{error}");
            exec(cli, "r3", "echo again > /root/diary");
            cli.run(&["rebuild", "busybox", "r3", "--force"]);
            assert_eq!(exec(cli, "r3", "test -e /root/diary || echo gone"), "gone");
            cli.run(&["stop", "r3", "--force"]);
            cli.run(&["rebuild", "r3", "--empty"]);
            assert!(!cli.run(&["config", "show", "r3"]).contains("volatile.base_image"));
            cli.refused(&["start", "r3"]);
        });
    }
    for name in ["r1", "r2", "r3"] {
        let _ = cli.output(&["delete", name, "--force"]);
    }
}

#[test]
#[ignore = "make deep"]
fn with_lxc_of_lxd_5() {
    all(Client::Lxc);
}

#[test]
#[ignore = "make deep"]
fn with_incus_6() {
    all(Client::Incus);
}

#[test]
fn with_our_own() {
    all(Client::Basalt);
}

/// The test file of a stopped instance.
fn read(api: &Api, name: &str) -> anyhow::Result<String> {
    api.read_file(name, "/root/diary")
}

fn write(api: &Api, name: &str, text: &str) -> anyhow::Result<()> {
    api.write_file(name, "/root/diary", text.as_bytes())
}

fn snapshots_of(api: &Api, name: &str) -> anyhow::Result<Vec<String>> {
    let list = api.get(&format!("/1.0/instances/{name}/snapshots?recursion=1"))?;
    Ok(list.as_array().unwrap().iter().map(|s| s["name"].as_str().unwrap().to_owned()).collect())
}

/// Something to do with instances `a` and `b`: the request, and the check that it is done.
struct Step<'a> {
    name: &'a str,
    request: &'a (dyn Fn(&Api) -> anyhow::Result<Value> + Sync),
    done: &'a dyn Fn(&Api) -> anyhow::Result<bool>,
}

/// Changes `b`, and then refreshes it from `a`. While an interrupted refresh continues, `b` cannot be changed.
fn refresh(api: &Api) -> anyhow::Result<Value> {
    if api.status("b")? == "Stopped" {
        write(api, "b", "scribble")?;
        if !snapshots_of(api, "b")?.contains(&"surplus".to_owned()) {
            api.run("POST", "/1.0/instances/b/snapshots", &json!({"name": "surplus"}))?;
        }
    }
    let source = json!({"type": "copy", "source": "a", "refresh": true});
    api.run("POST", "/1.0/instances", &json!({"name": "b", "source": source}))
}

/// Rebuilds `b` from its image.
fn rebuild(api: &Api) -> anyhow::Result<Value> {
    for name in snapshots_of(api, "b")? {
        api.run("DELETE", &format!("/1.0/instances/b/snapshots/{name}"), &Value::Null)?;
    }
    api.run("POST", "/1.0/instances/b/rebuild", &json!({"source": {"type": "image", "alias": "busybox"}}))
}

fn rebuilt(api: &Api) -> anyhow::Result<bool> {
    let response = api.call("GET", "/1.0/instances/b/files?path=/root/diary", &Value::Null)?;
    Ok(response.status == 404 && api.status("b")? == "Stopped")
}

/// Kills an agent (`kill -9`) at random moments of snapshot, restore, copy, refresh, rebuild and move: nothing may be
/// orphaned or lost.
fn killed_at_any_moment(storage: &str, rounds: u32) {
    let number = |name: &str| std::env::var(name).ok().and_then(|v| v.parse::<u64>().ok());
    let seed = number("HOST_SEED").unwrap_or_else(rand::random);
    let rounds = number("HOST_ROUNDS").unwrap_or(u64::from(rounds));
    println!("HOST_SEED={seed} HOST_ROUNDS={rounds} replays this run");
    let mut random = StdRng::seed_from_u64(seed);
    let mut options = Options::real(3);
    options.storage = storage.to_owned();
    let bed = Testbed::cluster(&options).unwrap();
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    bed.nodes[0].basalt(&["image", "import", file.to_str().unwrap(), "--alias", "busybox"]).unwrap();
    bed.nodes[0].api().create("a", "busybox", Some(&bed.nodes[0].name), &Value::Null).unwrap();
    for round in 0..rounds {
        let text = format!("round {round}");
        let snapshot = format!("s{round}");
        let to = bed.nodes[random.random_range(0..3)].name.clone();
        write(&bed.nodes[0].api(), "a", &text).unwrap();
        let body = json!({"name": snapshot});
        let copy = json!({"name": "b", "source": {"type": "copy", "source": "a"}});
        let steps = [
            Step {
                name: "snapshot",
                request: &|api| api.run("POST", "/1.0/instances/a/snapshots", &body),
                done: &|api| Ok(snapshots_of(api, "a")?.contains(&snapshot)),
            },
            Step {
                name: "restore",
                request: &|api| {
                    write(api, "a", "scribble")?;
                    api.run("PUT", "/1.0/instances/a", &json!({"restore": snapshot}))
                },
                done: &|api| Ok(read(api, "a")? == text),
            },
            Step {
                name: "copy",
                request: &|api| api.run("POST", &format!("/1.0/instances?target={to}"), &copy),
                done: &|api| Ok(api.status("b").is_ok_and(|status| status == "Stopped") && read(api, "b")? == text),
            },
            Step {
                name: "refresh",
                request: &refresh,
                done: &|api| Ok(read(api, "b")? == text && snapshots_of(api, "b")? == snapshots_of(api, "a")?),
            },
            Step { name: "rebuild", request: &rebuild, done: &rebuilt },
            Step {
                name: "move",
                request: &|api| api.run("POST", &format!("/1.0/instances/a?target={to}"), &json!({"migration": true})),
                done: &|api| Ok(api.get("/1.0/instances/a")?["location"] == to.as_str()),
            },
        ];
        for step in &steps {
            let victim = &bed.nodes[random.random_range(0..3)];
            let moment = Duration::from_micros(random.random_range(0..500_000));
            run_and_kill(&bed, victim, step, moment);
            let after = format!("round {round}, {} at {moment:?} of {}", step.name, victim.name);
            let api = bed.nodes[0].api();
            complete(&api, step);
            // A restarted member first opens its pools and catches up.
            let content = wait::until("the content of a", 60 * SECOND, || {
                anyhow::ensure!(snapshots_of(&api, "a")?.contains(&snapshot), "no snapshot {snapshot}");
                read(&api, "a").map(Some)
            });
            assert_eq!(content.unwrap_or_else(|e| panic!("{after}: {e:#}")), text, "{after}");
            census::agree(&bed, 60 * SECOND).unwrap_or_else(|e| panic!("{after}: {e:#}"));
        }
        bed.nodes[0].api().delete("b").unwrap();
    }
    // All snapshots still have their content.
    let api = bed.nodes[0].api();
    for round in 0..rounds {
        api.run("PUT", "/1.0/instances/a", &json!({"restore": format!("s{round}")})).unwrap();
        assert_eq!(read(&api, "a").unwrap(), format!("round {round}"));
    }
    move_volume_and_kill(&bed, &mut random);
    api.delete("a").unwrap();
    bed.nodes[0].basalt(&["storage", "volume", "delete", "default", "data"]).unwrap();
    census::agree(&bed, 60 * SECOND).unwrap();
    for node in &bed.nodes {
        assert_eq!(census::of(node).unwrap(), census::Census::default(), "nothing is left on {}", node.name);
    }
}

/// Moves `a` with a storage volume: stopped, with an agent that is killed, and then while it runs.
fn move_volume_and_kill(bed: &Testbed, random: &mut StdRng) {
    let first = &bed.nodes[0];
    let api = bed.nodes[0].api();
    let from = bed.node(&owner(&api, "a").unwrap()).unwrap();
    let to = bed.nodes.iter().find(|node| node.name != from.name).unwrap();
    let note =
        |text: &str| first.basalt(&["exec", "a", "--", "sh", "-c", &format!("echo {text} >> /data/diary")]).unwrap();
    attached::attach(from, "a", Kind::Container).unwrap();
    api.act("a", "start", false).unwrap();
    note("stopped");
    api.act("a", "stop", true).unwrap();
    let step = Step {
        name: "move",
        request: &|api| api.run("POST", &format!("/1.0/instances/a?target={}", to.name), &json!({"migration": true})),
        done: &|api| Ok(owner(api, "a")? == to.name),
    };
    let victim = if random.random() { from } else { to };
    run_and_kill(bed, victim, &step, Duration::from_micros(random.random_range(0..500_000)));
    complete(&api, &step);
    census::agree(bed, 60 * SECOND).unwrap();
    api.act("a", "start", false).unwrap();
    note("running");
    relocate(&api, "a", &from.name, None).unwrap();
    let diary = || first.basalt(&["exec", "a", "--", "sh", "-c", "echo $(cat /data/diary 2> /dev/null)"]).unwrap();
    assert_eq!(diary().trim(), "stopped running");
    api.act("a", "stop", true).unwrap();
    first.basalt(&["storage", "volume", "snapshot", "restore", "default", "data", "empty"]).unwrap();
    api.act("a", "start", false).unwrap();
    assert_eq!(diary().trim(), "");
    api.act("a", "stop", true).unwrap();
}

fn run_and_kill(bed: &Testbed, victim: &basalt_tests::testbed::Node, step: &Step<'_>, moment: Duration) {
    std::thread::scope(|scope| {
        let api = bed.nodes[0].api();
        let request = step.request;
        let attempt = scope.spawn(move || request(&api));
        let begun = Instant::now();
        while begun.elapsed() < moment && !attempt.is_finished() {
            std::thread::yield_now();
        }
        victim.kill();
        // The agent is down for a moment, while the others keep working.
        std::thread::sleep(Duration::from_millis(50));
        victim.start().unwrap();
        victim.wait_ready().unwrap();
        // The outcome is unknown, as an agent died during the request. The write before a restore may have used the
        // same agent.
        let _ = attempt.join();
    });
}

/// Repeats the request until it is done, from any state that the kill may have left.
fn complete(api: &Api, step: &Step<'_>) {
    let mut printed = String::new();
    wait::until_true(step.name, 120 * SECOND, || {
        if (step.done)(api).unwrap_or(false) {
            return Ok(true);
        }
        if step.name == "copy" && api.status("b").is_ok_and(|status| status == "Error") {
            let _ = api.delete("b");
        }
        if let Err(error) = (step.request)(api).map_err(|error| format!("{error:#}"))
            && error != printed
        {
            println!("{}: {error}", step.name);
            printed = error;
        }
        Ok(false)
    })
    .unwrap();
}

#[test]
#[ignore = "make deep"]
fn killed_at_any_moment_on_dir() {
    require!(facility::containers());
    killed_at_any_moment("dir", 2);
}

#[test]
#[ignore = "make deep"]
fn killed_in_more_rounds_on_dir() {
    require!(facility::containers());
    killed_at_any_moment("dir", 6);
}

#[test]
#[ignore = "make deep"]
fn killed_at_any_moment_on_zfs() {
    require!(facility::containers().or_else(facility::zfs));
    killed_at_any_moment("zfs", 3);
}
