//! Storage volumes that containers share while they run.

use basalt_tests::{facility, require};
use serde_json::{Value, json};

use super::{cluster, exec, launch, pid};

const VOLUMES: &str = "/1.0/storage-pools/default/volumes/custom";
const OWNER: &str = "cat /data/file; busybox stat -c %u:%g /data/file";

#[test]
fn two_containers_share_a_volume() {
    require!(facility::containers());
    let bed = cluster(1, "dir");
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api();
    api.run("POST", VOLUMES, &json!({"name": "data"})).unwrap();
    let add = |name: &str, settings: &[&str]| {
        let device = ["config", "device", "add", name, "data", "disk", "pool=default"];
        node.basalt(&[&device[..], settings].concat()).map(drop)
    };
    for name in ["c1", "c2"] {
        launch(&api, name, None, &Value::Null);
        add(name, &["source=data", "path=/data"]).unwrap();
    }
    let first = pid(&api, "c1");
    exec(node, "c1", "mkdir /data/sub; echo one >/data/file; chown 1000:1001 /data/file");
    for name in ["c1", "c2"] {
        assert_eq!(exec(node, name, OWNER), "one\n1000:1001", "{name} has ids of its own on the host");
    }
    // A restart mounts it in another way than a change.
    api.act("c2", "restart", true).unwrap();
    assert_eq!(exec(node, "c2", OWNER), "one\n1000:1001");

    node.basalt(&["config", "device", "set", "c2", "data", "readonly=true"]).unwrap();
    assert_eq!(exec(node, "c2", "touch /data/new 2>/dev/null || echo refused"), "refused");
    let refused = api.call("DELETE", &format!("{VOLUMES}/data"), &Value::Null).unwrap();
    assert!(refused.json()["error"].as_str().unwrap().contains("in use"), "{:?}", refused.json());

    // A part of it. One container cannot lead the other out of the volume.
    node.basalt(&["config", "device", "remove", "c2", "data"]).unwrap();
    assert_eq!(exec(node, "c2", "ls -d /data 2>/dev/null || echo gone"), "gone");
    exec(node, "c1", "ln -s /etc /data/out; echo two >/data/sub/file");
    add("c2", &["source=data/sub", "path=/data"]).unwrap();
    assert_eq!(exec(node, "c2", "cat /data/file"), "two");
    node.basalt(&["config", "device", "remove", "c2", "data"]).unwrap();
    assert!(add("c2", &["source=data/out", "path=/data"]).is_err());

    node.basalt(&["config", "device", "remove", "c1", "data"]).unwrap();
    assert_eq!(pid(&api, "c1"), first, "nothing has restarted the guest");
    api.run("DELETE", &format!("{VOLUMES}/data"), &Value::Null).unwrap();
}
