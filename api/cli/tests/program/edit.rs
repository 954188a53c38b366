//! Objects that are edited, or read from files.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use serde_json::json;

use crate::server::{EDITED, Running, text};

#[test]
fn an_empty_edit_and_one_with_unknown_fields_change_nothing() {
    let running = Running::start(true);
    for (words, path, below) in EDITED {
        let unknown = ("description: new\nConfig:\n  user.a: c\n", "line 2: unknown field \"Config\"");
        let empty = ["", "# a comment\n"].map(|input| (input, "nothing was changed"));
        for (input, named) in empty.into_iter().chain([unknown]).chain(below) {
            let refused = running.run_with(words, input.as_bytes());
            assert_eq!(refused.status.code(), Some(1), "{words:?} < {input:?}");
            assert!(text(&refused.stderr).contains(named), "{words:?} < {input:?}: {}", text(&refused.stderr));
        }
        assert!(!running.requests().iter().any(|(method, ..)| method == "PUT"), "{words:?}");
        let shown = "description: new\n";
        let wide: Vec<u8> = [0xfeff].into_iter().chain(shown.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for input in [shown.as_bytes(), &wide] {
            let done = running.run_with(words, input);
            assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
            let (method, at, body) = running.requests().pop().unwrap();
            assert_eq!((&*method, at.split('?').next().unwrap()), ("PUT", path));
            assert_eq!(body["description"], "new", "{words:?}");
        }
        running.server.requests.lock().clear();
    }
}

#[test]
fn what_show_prints_is_valid_input() {
    let running = Running::start(true);
    for (words, ..) in EDITED {
        let show: Vec<&str> = words.iter().map(|word| if *word == "edit" { "show" } else { *word }).collect();
        let shown = text(&running.run(&show).stdout);
        assert!(shown.contains("description: d"), "{show:?}: {shown}");
        let done = running.run_with(words, shown.as_bytes());
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
    }
    let created: [&[&str]; 6] = [
        &["profile", "create", "p2"],
        &["network", "create", "n2"],
        &["storage", "create", "s2", "dir"],
        &["project", "create", "q2"],
        &["network", "acl", "create", "a2"],
        &["network", "zone", "create", "z2"],
    ];
    for (words, (shown, ..)) in
        created.into_iter().zip([EDITED[0], EDITED[3], EDITED[2], EDITED[1], EDITED[7], EDITED[8]])
    {
        let show: Vec<&str> = shown.iter().map(|word| if *word == "edit" { "show" } else { *word }).collect();
        let shown = text(&running.run(&show).stdout);
        let done = running.run_with(words, shown.as_bytes());
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
        let (method, _, body) = running.requests().pop().unwrap();
        assert_eq!(
            (method.as_str(), &body["name"]),
            ("POST", &json!(words.iter().rfind(|w| w.ends_with('2')).unwrap()))
        );
        assert_eq!((&body["config"], &body["description"]), (&json!({"user.a": "b"}), &json!("d")), "{words:?}");
    }
}

/// Files as people save them, with the right result.
#[test]
fn files_of_people_are_read_as_meant_or_refused_by_name() {
    let running = Running::start(true);
    let edit = ["profile", "edit", "p1"];
    let sent = || running.requests().pop().unwrap().2;
    let empty = "description: Small web servers\nconfig:\n  limits.cpu: 2\n  user.v: 22.10\n  user.note:\n";
    assert_eq!(running.run_with(&edit, empty.as_bytes()).status.code(), Some(0));
    assert_eq!(sent()["config"], json!({"limits.cpu": "2", "user.v": "22.10", "user.note": ""}));
    let wrong = running.run_with(&edit, b"config:\n  limits.cpu: [2]\n");
    assert_eq!(text(&wrong.stderr), "Error: line 2: config.limits.cpu: must be a single value, not a list or group\n");

    let script = b"#cloud-config\npackages: [nginx]\n";
    let puts: [&[&str]; 4] = [
        &["config", "set", "c1", "cloud-init.user-data", "-"],
        &["config", "set", "c1", "cloud-init.user-data=-"],
        &["profile", "set", "p1", "cloud-init.user-data", "-"],
        &["profile", "set", "p1", "cloud-init.user-data=-"],
    ];
    for words in puts {
        assert_eq!(running.run_with(words, script).status.code(), Some(0), "{words:?}");
        let put = running.requests().into_iter().rfind(|(method, ..)| method == "PUT").unwrap().2;
        assert_eq!(put["config"]["cloud-init.user-data"], "#cloud-config\npackages: [nginx]\n", "{words:?}");
    }
    let two = running.run_with(&["profile", "set", "p1", "user.a=-", "user.b=-"], script);
    assert!(text(&two.stderr).contains("only one value"), "{}", text(&two.stderr));

    running.server.exit.send_replace(Some(0));
    let given = b"config:\n  limits.cpu: 4\n  limits.memory: 64MiB\n  volatile.x: y\nprofiles: [web]\n";
    let launched = running.run_with(&["launch", "debian", "-c", "limits.cpu=2"], given);
    assert_eq!(launched.status.code(), Some(0), "{}", text(&launched.stderr));
    let (.., body) = running.requests().into_iter().rfind(|(method, ..)| method == "POST").unwrap();
    assert_eq!(body["config"], json!({"limits.cpu": "2", "limits.memory": "64MiB"}));
    assert_eq!(body["profiles"], json!(["web"]));
    let refused = running.run_with(&["launch", "debian"], b"confg: {}\n");
    assert!(text(&refused.stderr).contains("line 1: unknown field \"confg\""), "{}", text(&refused.stderr));
}

#[test]
fn image_metadata_of_an_instance_is_text_as_written() {
    let running = Running::start(true);
    let shown = text(&running.run(&["config", "metadata", "show", "c1"]).stdout);
    let edited = running.run_with(&["config", "metadata", "edit", "c1"], shown.replace("22.04", "22.10").as_bytes());
    assert_eq!(edited.status.code(), Some(0), "{}", text(&edited.stderr));
    assert_eq!(running.requests().pop().unwrap().2["properties"], json!({"release": "22.10"}));
    let made = running.run_with(&["config", "template", "edit", "c1", "hosts.tpl"], b"{{ container.name }}");
    assert_eq!(made.status.code(), Some(0), "{}", text(&made.stderr));
    let (method, path, _) = running.requests().pop().unwrap();
    assert_eq!((&*method, &*path), ("POST", "/1.0/instances/c1/metadata/templates?path=hosts.tpl"));
}

#[test]
fn a_new_profile_waits_for_its_description() {
    let running = Running::start(true);
    let mut create = running.command(&["profile", "create", "p2"]);
    let mut create = create.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // Longer than other commands wait.
    std::thread::sleep(Duration::from_secs(6));
    create.stdin.take().unwrap().write_all(b"description: late\n").unwrap();
    let created = create.wait_with_output().unwrap();
    assert_eq!(created.status.code(), Some(0), "{}", text(&created.stderr));
    assert_eq!(running.requests().pop().unwrap().2["description"], "late");
}

#[test]
fn a_small_change_is_made_again_if_another_was_first() {
    let running = Running::start(true);
    let run = |words: &[&str], overtaken: usize| {
        running.server.requests.lock().clear();
        *running.server.overtaken.lock() = overtaken;
        let done =
            if words.contains(&"edit") { running.run_with(words, b"description: new\n") } else { running.run(words) };
        let puts = running.requests().into_iter().filter(|(method, ..)| method == "PUT").count();
        (done.status.code(), puts, text(&done.stderr))
    };
    let small: [&[&str]; 11] = [
        &["config", "device", "add", "c1", "second", "nic", "network=lan"],
        &["profile", "device", "add", "p1", "second", "nic", "network=lan"],
        &["config", "set", "c1", "user.b=c"],
        &["config", "set", "core.dns_address=192.0.2.1"],
        &["profile", "set", "p1", "user.b=c"],
        &["profile", "add", "c1", "p1"],
        &["network", "set", "net0", "user.b=c"],
        &["network", "acl", "set", "web", "user.b=c"],
        &["cluster", "set", "node2", "user.b=c"],
        &["storage", "volume", "set", "fast", "data", "user.b=c"],
        &["image", "set-property", "debian", "release", "22.10"],
    ];
    for words in small {
        assert_eq!(run(words, 2), (Some(0), 3, String::new()), "{words:?}");
    }
    // Not for ever, and not with a whole object: its user has not seen the other change.
    for (words, puts) in [(small[0], 10), (EDITED[4].0, 1)] {
        let (code, sent, error) = run(words, usize::MAX);
        assert_eq!((code, sent), (Some(1), puts), "{words:?}");
        assert!(error.contains("changed by somebody else"), "{error}");
    }
}
