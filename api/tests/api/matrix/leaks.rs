//! No answer to a tenant contains a name, an address or a secret of another project.

use http::Method;
use serde_json::json;

use super::{filled, routes, secrets, send};
use crate::access::{Remote, listen, tenant};
use crate::streams::next;
use crate::world::World;

/// Every name, address and secret of others contains one of these.
const FOREIGN: [&str; 6] = ["topsecret", "hidden", "10.99.0.77", "203.0.113.", "00:16:3e:00:00:09", "hunter2"];
const FORWARDS: &str = "/1.0/networks/basaltbr0/forwards";

/// Creates objects of the default project, which the tenant shares, and more objects of another tenant.
async fn shared_secrets(world: &World) {
    let rule = json!({"action": "allow", "source": "203.0.113.1", "description": "topsecret"});
    let port = |number: &str, target: &str| json!({"protocol": "tcp", "listen_port": number, "target_address": target});
    let ports = [port("80", "10.99.0.77"), port("81", "10.99.0.50")];
    let record = json!({"name": "topsecretr", "entries": [{"type": "A", "value": "203.0.113.4"}]});
    let permission = json!({"entity_type": "project", "url": "/1.0/projects/hidden", "entitlement": "operator"});
    for (path, body) in [
        ("/1.0/network-acls", json!({"name": "web", "description": "topsecret", "ingress": [rule]})),
        ("/1.0/network-address-sets", json!({"name": "topsecretset", "addresses": ["203.0.113.2"]})),
        (FORWARDS, json!({"listen_address": "203.0.113.3", "ports": [port("80", "10.99.0.77")]})),
        (FORWARDS, json!({"listen_address": "192.0.2.9", "description": "topsecret", "ports": ports})),
        ("/1.0/networks", json!({"name": "topsecretlan", "config": {"ipv4.address": "10.98.0.1/24"}})),
        ("/1.0/network-zones", json!({"name": "web", "config": {"peers.a.address": "203.0.113.5"}})),
        ("/1.0/network-zones/web/records", record),
        ("/1.0/storage-pools/default/volumes/custom?project=hidden", json!({"name": "topsecret1"})),
        ("/1.0/auth/groups", json!({"name": "topsecretg", "permissions": [permission]})),
        ("/1.0/auth/identities/local", json!({"name": "topsecretu", "groups": ["topsecretg"]})),
        ("/1.0/auth/identities/bearer", json!({"name": "topsecrett", "groups": ["topsecretg"]})),
    ] {
        world.client().post(path, body).await.ok();
    }
    world.client().patch("/1.0/networks/basaltbr0", json!({"config": {"user.owner": "topsecret"}})).await.ok();
    let password = json!({"config": {"environment.PASSWORD": "hunter2"}});
    world.client().patch("/1.0/instances/topsecret1?project=hidden", password).await.ok();
}

async fn tenant_with_instance(world: &World) -> Remote {
    let config = json!({"restricted": "true", "features.images": "false"});
    world.client().post("/1.0/projects", json!({"name": "mine", "config": config})).await.ok();
    let remote = tenant(world, listen(world, 0).await, "mine").await;
    let root = json!({"type": "disk", "path": "/", "pool": "default"});
    let nic = json!({"type": "nic", "network": "basaltbr0", "ipv4.address": "10.99.0.50"});
    let body = json!({"name": "web", "source": {"type": "none"}, "devices": {"root": root, "eth0": nic}});
    world.client().done(remote.post("/1.0/instances?project=mine", body).await).await;
    remote
}

fn foreign_word(text: &str) -> Option<&'static str> {
    FOREIGN.into_iter().find(|word| text.contains(word))
}

#[tokio::test(flavor = "multi_thread")]
async fn no_route_shows_a_tenant_anything_of_others() {
    let world = World::of(1).await;
    let remote = tenant_with_instance(&world).await;
    let mut events = remote.websocket("/1.0/events?type=lifecycle&project=mine").await.unwrap();
    secrets(&world).await;
    shared_secrets(&world).await;

    world.client().post("/1.0/profiles?project=mine", json!({"name": "last"})).await.ok();
    loop {
        let event = next(&mut events).await.unwrap();
        assert_eq!(foreign_word(&event), None, "{event}");
        if event.contains("/1.0/profiles/last") {
            break;
        }
    }
    assert_eq!(remote.get("/1.0/network-acls/web?project=mine").await.ok()["name"], "web");
    let forwards = remote.get(&format!("{FORWARDS}?project=mine&recursion=1")).await.ok();
    assert_eq!(forwards[0]["ports"][0]["listen_port"], "81", "{forwards}");

    let mut all = routes();
    // The older roots of instances have the same handlers, and the document is the same for all callers.
    all.retain(|(path, ..)| {
        !["/1.0/containers", "/1.0/virtual-machines", "/1.0/openapi"].iter().any(|root| path.starts_with(root))
    });
    // The tenant's own objects must still be there when they are read.
    all.sort_by_key(|(_, method, _)| (*method != Method::GET, *method == Method::DELETE));
    let mut leaks = Vec::new();
    for (path, method, _) in all {
        let queries: &[&str] = if method == Method::GET {
            &["recursion=2&project=mine", "recursion=2&all-projects=true", "recursion=0&project=mine"]
        } else {
            &["project=mine"]
        };
        for (name, listen) in [("web", "192.0.2.9"), ("topsecret1", "203.0.113.3")] {
            let asked =
                filled(&path.replace("{listen}", listen).replace("{zone}", name), true).replace("topsecret1", name);
            for query in queries {
                let answer = send(&remote, &method, &asked, query).await;
                let mut text = format!("{:?} {}", answer.headers, String::from_utf8_lossy(&answer.bytes));
                // An error may repeat what was asked for.
                if !answer.code.is_success() && asked.contains(name) {
                    text = text.replace(name, "");
                }
                leaks.extend(foreign_word(&text).map(|word| format!("{method} {asked}?{query} shows {word}: {text}")));
            }
        }
    }
    assert!(leaks.is_empty(), "{}", leaks.join("\n"));
}
