//! Members, moves, and setting up a cluster.

use serde_json::json;

use crate::server::{Running, text};

#[test]
fn moves_are_listed_and_cancelled() {
    let running = Running::start(true);
    let listed = text(&running.run(&["migration", "list", "--all-projects", "-f", "csv"]).stdout);
    let web = "web,default,node1,node2,COPYING,Copying to node2: 42% (3.40MB/s),2026-11-23 01:02 UTC";
    assert_eq!(listed, format!("db,default,node1,,WAITING,,\n{web}\n"));
    assert_eq!(text(&running.run(&["migration", "cancel", "web"]).stdout), "Cancelled the move of web\n");
    let (method, path, _) = running.requests().pop().unwrap();
    assert_eq!((&*method, &*path), ("DELETE", "/1.0/migrations/web"));
}

#[test]
fn a_plan_moves_nothing() {
    let running = Running::start(true);
    let shown = text(&running.run(&["move", "web", "--target", "node2", "--plan"]).stdout);
    assert!(shown.contains("to: node2\n") && shown.contains("guest: runs\n"), "{shown}");
    let listed = text(&running.run(&["cluster", "evacuate", "node1", "--plan", "-f", "csv"]).stdout);
    let db = "db,default,node1,,is stopped and stays";
    let web = "web,default,node1,node2,moves while it runs,,,";
    assert_eq!(listed, format!("{db},,1.50GiB,device srv is tied to this member\n{web}\n"));
    let listed = text(&running.run(&["cluster", "rebalance", "--plan", "-f", "csv"]).stdout);
    assert_eq!(listed, "c1,default,node1,node2,moves and restarts,1.9s,,\n");
    for words in [&["move", "web/s1", "web/s2", "--target", "node2", "--plan"][..], &["move", "web", "new", "--plan"]] {
        let refused = running.run(words);
        assert!(text(&refused.stderr).contains("--plan"), "{words:?}: {}", text(&refused.stderr));
    }
    let paths: Vec<String> = running.requests().into_iter().map(|(_, path, _)| path).collect();
    let plans = ["/1.0/instances/web/plan?target=node2", "/1.0/cluster/members/node1/plan", "/1.0/cluster/rebalance"];
    assert_eq!(paths, plans);
}

#[test]
fn a_move_whose_member_was_restarted_says_where_the_instance_is() {
    let running = Running::start(true);
    let failed = running.run(&["move", "adrift", "--target", "node2"]);
    let said = text(&failed.stderr);
    assert!(!failed.status.success(), "{said}");
    assert!(said.contains("adrift is on node2, with the status Running, and the move has ended"), "{said}");
}

#[test]
fn a_member_is_fenced_once_its_end_is_confirmed() {
    let running = Running::start(true);
    let planned = running.run(&["cluster", "fence", "node1", "-f", "csv"]);
    let db = "db,default,,stays down,device srv is tied to this member\n";
    let web = "web,default,node2,starts there,\n";
    assert_eq!((planned.status.code(), text(&planned.stdout)), (Some(0), format!("{db}{web}")));
    let said = text(&planned.stderr);
    assert!(said.starts_with("Nothing was changed: turn node1 off") && said.contains("--confirm"), "{said}");
    running.server.exit.send_replace(Some(0));
    let saved = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&saved, running.run(&["cluster", "fence", "node1", "-f", "json"]).stdout).unwrap();
    let path = saved.path().to_str().unwrap();
    let fenced = running.run(&["cluster", "fence", "node1", "--confirm", "--from-plan", path, "-f", "csv"]);
    let (.., confirmed) = running.requests().into_iter().rfind(|(method, ..)| method == "POST").unwrap();
    assert_eq!(confirmed["plan"][1]["to"], "node2");
    assert_eq!((fenced.status.code(), text(&fenced.stdout)), (Some(0), web.to_owned()));
    assert_eq!(text(&fenced.stderr), "Fenced node1\n");
    let changes = running.requests().into_iter().filter(|(method, ..)| method == "POST");
    let changes: Vec<_> = changes.map(|(_, path, body)| (path, body["action"].clone())).collect();
    let sent = |what: &str| (format!("/1.0/cluster/members/node1/{what}"), json!("fence"));
    assert_eq!(changes, [sent("plan"), sent("plan"), sent("state")]);
}

#[test]
fn a_preseed_with_unknown_fields_makes_nothing() {
    let running = Running::start(true);
    let wide = |text: &str| -> Vec<u8> {
        [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect()
    };
    let cases = [
        ("storage_pools:\n- name: oppool\n  driver: dir\n  source: /srv/oppool\n", "line 4: unknown field \"source\""),
        ("networks:\n- name: opbr0\n  typ: ovn\n", "line 3: unknown field \"typ\""),
    ];
    for (preseed, named) in cases {
        for input in [preseed.as_bytes(), &wide(preseed)] {
            let file = running.directory.path().join("preseed.yaml");
            std::fs::write(&file, input).unwrap();
            for refused in [
                running.run(&["init", "--preseed", file.to_str().unwrap()]),
                running.run_with(&["init", "--preseed", "-"], input),
            ] {
                assert_eq!(refused.status.code(), Some(1));
                assert!(text(&refused.stderr).contains(named), "{}", text(&refused.stderr));
            }
        }
    }
    assert!(running.requests().iter().all(|(method, ..)| method == "GET"));
}

#[test]
fn a_preseed_says_what_it_leaves_as_it_is() {
    let running = Running::start(true);
    let preseed = "\
networks:
- name: net0
  config: {user.a: c, ipv4.address: auto}
profiles:
- name: default
  config: {user.a: c, user.b: new}
";
    let done = running.run_with(&["init", "--preseed"], preseed.as_bytes());
    let said = text(&done.stderr);
    assert_eq!(done.status.code(), Some(0), "{said}");
    for object in ["network net0", "profile default"] {
        assert!(said.contains(&format!("{object} already exists and keeps its own user.a\n")), "{said}");
    }
}

#[test]
fn a_recovery_says_first_what_it_has_found() {
    let running = Running::start(true);
    let looked = running.run(&["recover", "--pool", "fast,driver=dir,source=/srv/fast,location=node2"]);
    let found = text(&looked.stdout);
    let said = text(&looked.stderr);
    assert_eq!(looked.status.code(), Some(0), "{said}");
    assert!(
        found.contains("mail") && said.contains("Missing: Network \"lab\"") && said.contains("--yes"),
        "{found}{said}"
    );
    let pool = json!({"name": "fast", "driver": "dir", "config": {"source": "/srv/fast"}, "location": "node2"});
    assert_eq!(running.requests()[0].2["pools"], json!([pool]));
    let refused = running.run(&["recover", "--yes"]);
    assert_eq!(refused.status.code(), Some(1));
    assert!(text(&refused.stderr).contains("--partial"));
    assert!(running.requests().iter().all(|(_, path, _)| path == "/internal/recover/validate"));
    assert_eq!(running.run(&["recover", "--yes", "--partial"]).status.code(), Some(0));
    let (_, path, body) = running.requests().pop().unwrap();
    assert_eq!((path.as_str(), &body["partial"]), ("/internal/recover/import", &json!(true)));
}

#[test]
fn members_and_images_have_keys_and_groups_new_names() {
    let running = Running::start(true);
    let sent = |words: &[&str]| {
        let done = running.run(words);
        assert_eq!(done.status.code(), Some(0), "{words:?}: {}", text(&done.stderr));
        running.requests().into_iter().rfind(|(method, ..)| method != "GET").unwrap()
    };
    let (_, path, body) = sent(&["cluster", "set", "node2", "scheduler.instance", "manual"]);
    assert_eq!(
        (path.as_str(), &body["config"]["scheduler.instance"]),
        ("/1.0/cluster/members/node2", &json!("manual"))
    );
    assert_eq!(sent(&["cluster", "unset", "node2", "user.a"]).2["config"], json!({}));
    assert_eq!(text(&running.run(&["cluster", "get", "node2", "user.a"]).stdout), "b\n");
    assert_eq!(text(&running.run(&["image", "get-property", "debian", "os"]).stdout), "Debian\n");
    let properties = sent(&["image", "set-property", "debian", "release", "22.10"]).2["properties"].clone();
    assert_eq!(properties, json!({"os": "Debian", "release": "22.10"}));
    assert_eq!(sent(&["image", "unset-property", "debian", "os"]).2["properties"], json!({}));
    for words in [&["profile", "set", "p1"][..], &["network", "set", "net0"], &["config", "set", "c1"]] {
        let (method, _, body) = sent(&[words, &["--property", "description=new"]].concat());
        assert_eq!((&*method, body), ("PATCH", json!({"description": "new"})), "{words:?}");
    }
    assert_eq!(text(&running.run(&["project", "get", "lab", "description", "-p"]).stdout), "d\n");
    let (_, path, body) = sent(&["cluster", "group", "rename", "gpu", "fast"]);
    assert_eq!((path.as_str(), body), ("/1.0/cluster/groups/gpu", json!({"name": "fast"})));
}

#[test]
fn init_creates_a_cluster_with_a_pool_a_network_and_a_profile() {
    let running = Running::start(false);
    let made = running.run(&["init", "--auto", "--name", "node1", "--address", "10.0.0.1"]);
    assert_eq!(made.status.code(), Some(0), "{}", text(&made.stderr));
    let changes: Vec<_> = running.requests().into_iter().filter(|(method, ..)| method != "GET").collect();
    let done: Vec<_> = changes.iter().map(|(method, path, _)| (method.as_str(), path.as_str())).collect();
    let expected = [
        ("PUT", "/1.0/cluster"),
        ("POST", "/1.0/storage-pools"),
        ("POST", "/1.0/networks"),
        ("PUT", "/1.0/profiles/default"),
    ];
    assert_eq!(done, expected);
    assert_eq!(changes[0].2["server_name"], "node1");
    assert_eq!(changes[0].2["server_address"], "10.0.0.1:8443");
    assert_eq!((&changes[1].2["name"], &changes[1].2["driver"]), (&json!("default"), &json!("dir")));
    assert_eq!((&changes[2].2["name"], &changes[2].2["type"]), (&json!("basaltbr0"), &json!("bridge")));
    assert_eq!(changes[3].2["devices"]["root"], json!({"type": "disk", "path": "/", "pool": "default"}));
    assert_eq!(changes[3].2["config"], json!({"user.a": "b"}));
    // A second run creates nothing.
    assert_eq!(running.run(&["init", "--auto"]).status.code(), Some(0));
    let posts = running.requests().iter().filter(|(method, ..)| method == "POST").count();
    assert_eq!(posts, 2);
}

#[test]
fn every_section_of_a_preseed_takes_effect() {
    let running = Running::start(true);
    let preseed = "\
config: {}
storage_pools: []
storage_volumes:
- {name: new, pool: fast, project: lab, type: custom, config: {size: 1GiB}, source: {type: '', secrets: {}}}
- {name: data, pool: fast, project: ''}
profiles:
- {name: web, project: lab}
certificates:
- {name: ci, type: client, certificate: \"-----BEGIN CERTIFICATE-----\\nAAAA\\n-----END CERTIFICATE-----\"}
cluster_groups:
- {name: big, members: [node1], config: {}}
cluster: null
";
    let done = running.run_with(&["init", "--preseed"], preseed.replace('\n', "\r").as_bytes());
    assert_eq!(done.status.code(), Some(0), "{}", text(&done.stderr));
    let posts: Vec<_> = running.requests().into_iter().filter(|(method, ..)| method == "POST").collect();
    let created: Vec<_> = posts.iter().map(|(_, path, body)| (path.as_str(), body["name"].as_str().unwrap())).collect();
    let wanted = [
        ("/1.0/storage-pools/fast/volumes/custom?project=lab", "new"),
        ("/1.0/profiles?project=lab", "web"),
        ("/1.0/cluster/groups", "big"),
        ("/1.0/certificates", "ci"),
    ];
    assert_eq!(created, wanted);
    assert_eq!(posts[3].2["certificate"], "AAAA");
}
