//! Bridge networks: access control lists, forwards, and the options of their interfaces.

use basalt_model::command::{MemberCommand, NetworkCommand};
use basalt_model::member::Announcement;
use basalt_model::network::{Network, NetworkKind};
use basalt_model::testing::map;
use basalt_model::{Command, NetworkName, NodeId};
use http::Method;
use serde_json::{Value, json};

use crate::access::listen;
use crate::roles::member_of;
use crate::world::World;

const LAB: &str = "/1.0/networks/lab";

/// Creates a cluster with a network of a known subnet.
async fn world() -> World {
    let world = World::of(2).await;
    let config = json!({"ipv4.address": "10.9.0.1/24", "ipv6.address": "none", "bridge.scope": "member"});
    let lab = json!({"name": "lab", "type": "bridge", "config": config});
    assert_eq!(world.client().post("/1.0/networks", lab).await.code, 201);
    world
}

#[tokio::test]
async fn lists_are_about_addresses() {
    let world = world().await;
    let client = world.client();
    let list = |name: &str, source: &str| {
        let ingress = json!([{"action": "allow", "protocol": "tcp", "source": "10.0.0.0/8"}, {"action": "drop", "source": source}]);
        json!({"name": name, "ingress": ingress})
    };
    for (name, source) in [("web", "192.0.2.1-192.0.2.9"), ("inner", "@internal"), ("named", "web")] {
        assert_eq!(client.post("/1.0/network-acls", list(name, source)).await.code, 201, "{name}");
    }
    let assign = |names: &str| json!({"config": {"security.acls": names}});
    assert!(client.patch(LAB, assign("nonesuch")).await.error(404).contains("nonesuch"));
    for name in ["inner", "web,inner", "named"] {
        let refused = client.patch(LAB, assign(name)).await.error(400);
        assert!(refused.contains("security.acls: ingress[1].source of network ACL"), "{refused}");
    }
    let bad = json!({"config": {"security.acls.default.ingress.action": "maybe"}});
    assert!(client.patch(LAB, bad).await.error(400).contains("security.acls.default.ingress.action"));
    client.patch(LAB, assign("web")).await.ok();
    let used = client.get("/1.0/network-acls/web").await.ok();
    assert_eq!(used["used_by"], json!(["/1.0/networks/lab", "/1.0/network-acls/named"]));
    // The reverse is refused too: changing a list that a network uses.
    for source in ["@external", "inner"] {
        let refused = client.put("/1.0/network-acls/web", list("web", source)).await.error(400);
        assert!(refused.contains("ingress[1].source: the list is in use on network lab"), "{refused}");
    }
    client.put("/1.0/network-acls/web", list("web", "fd42::/64")).await.ok();
    assert!(client.delete("/1.0/network-acls/web").await.error(400).contains("used by"));
    client.patch(LAB, assign("")).await.ok();
    // Interfaces: the same rules, and fixed addresses.
    let make = async |name: &str, more: Value| {
        let mut nic = json!({"type": "nic", "network": "lab"});
        nic.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        client.post("/1.0/instances", json!({"name": name, "source": {"type": "none"}, "devices": {"eth0": nic}})).await
    };
    for (more, part) in [
        (json!({"security.acls": "nonesuch"}), "there is no network ACL nonesuch"),
        (json!({"security.acls": "inner", "ipv4.address": "10.9.0.5"}), "ingress[1].source of network ACL inner"),
        (json!({"security.acls": "web"}), "needs ipv4.address"),
        (
            json!({"security.acls": "web", "ipv4.address": "10.9.0.5", "security.mac_filtering": "false"}),
            "needs security.mac_filtering",
        ),
    ] {
        let refused = make("c0", more.clone()).await.error(400);
        assert!(refused.contains("devices.eth0.security.acls") && refused.contains(part), "{more}: {refused}");
    }
    client.done(make("c1", json!({"security.acls": "web", "ipv4.address": "10.9.0.5"})).await).await;
    let refused = client.put("/1.0/network-acls/web", list("web", "@external")).await.error(400);
    assert!(refused.contains("in use on network lab"), "{refused}");
    client.done(client.delete("/1.0/instances/c1").await).await;
    client.put("/1.0/network-acls/web", list("web", "@external")).await.ok();
}

#[tokio::test]
async fn forwards_listen_on_addresses_of_members() {
    let world = world().await;
    let client = world.client();
    let forwards = "/1.0/networks/lab/forwards";
    let port = |port: &str, target: &str| json!({"protocol": "tcp", "listen_port": port, "target_address": target});
    let forward = |listen: &str, ports: Value| json!({"listen_address": listen, "ports": ports});
    for (listen, target, part) in [
        ("10.9.0.1", "10.9.0.5", "listen_address: 10.9.0.1 is in the subnet of network lab itself"),
        ("10.9.0.9", "10.9.0.5", "in the subnet of network lab itself"),
        ("127.0.0.1", "10.9.0.5", "listen_address"),
        ("0.0.0.0", "10.9.0.5", "listen_address"),
        ("fe80::1", "10.9.0.5", "listen_address"),
        ("192.0.2.1", "10.8.0.5", "ports[0].target_address"),
        ("192.0.2.1", "10.9.0.1", "ports[0].target_address"),
        ("2001:db8::1", "10.9.0.5", "ports[0].target_address: 10.9.0.5 is of another family"),
    ] {
        let refused = client.post(forwards, forward(listen, json!([port("80", target)]))).await.error(400);
        assert!(refused.contains(part), "{listen} {target}: {refused}");
    }
    assert_eq!(client.post(forwards, forward("192.0.2.1", json!([port("80", "10.9.0.5")]))).await.code, 201);
    client.post(forwards, forward("192.0.2.1", json!([]))).await.error(409);
    let wide = json!({"name": "wide", "type": "bridge", "config": {"ipv4.address": "192.0.2.254/24"}});
    let refused = client.post("/1.0/networks", wide).await.error(400);
    assert!(refused.contains("192.0.2.0/24 contains 192.0.2.1, on which network lab listens"), "{refused}");
    let config = json!({"ipv4.address": "10.7.0.1/24"});
    let other = json!({"name": "other", "type": "bridge", "config": config});
    assert_eq!(client.post("/1.0/networks", other).await.code, 201);
    for (listen, part) in [("192.0.2.1", "listened on by network lab"), ("10.9.0.7", "in the subnet of network lab")] {
        let taken = client.post("/1.0/networks/other/forwards", forward(listen, json!([]))).await.error(409);
        assert!(taken.contains("listen_address") && taken.contains(part), "{taken}");
    }
    // A subnet change that excludes the targets of forwards is refused; deleting the network is not.
    let moved = json!({"config": {"ipv4.address": "10.6.0.1/24"}});
    let refused = client.patch(LAB, moved).await.error(400);
    assert!(refused.contains("10.9.0.5") && refused.contains("192.0.2.1 leads there"), "{refused}");
    client.delete(LAB).await.ok();
    client.get(forwards).await.error(404);
}

/// Each member has a bridge of its own, which the other members do not reach.
#[tokio::test]
async fn a_forward_to_another_member_comes_with_a_warning() {
    let world = world().await;
    let client = world.client();
    let announcement = world.state().members.get(&NodeId(2)).unwrap().announced.clone();
    let announcement = Box::new(Announcement { api_address: "192.0.2.2:8443".into(), ..announcement });
    world.propose(Command::Member(MemberCommand::Announce { id: NodeId(2), announcement })).await;
    for (name, address) in [("c1", "10.9.0.5"), ("c2", "10.9.0.6")] {
        let devices = json!({"eth0": {"type": "nic", "network": "lab", "ipv4.address": address}});
        let body = json!({"name": name, "source": {"type": "none"}, "devices": devices});
        client.done(client.post("/1.0/instances?target=node2", body).await).await;
    }
    let forwards = "/1.0/networks/lab/forwards";
    let port = |target: &str| json!([{"protocol": "tcp", "listen_port": "80", "target_address": target}]);
    let text =
        |listen: &str, target: &str| format!("traffic to {listen} reaches {target} only if member node2 has {listen}");
    for (listen, target, is_reported) in
        [("192.0.2.1", "10.9.0.5", true), ("192.0.2.2", "10.9.0.5", false), ("192.0.2.3", "10.9.0.77", false)]
    {
        let made = client.post(forwards, json!({"listen_address": listen, "ports": port(target)})).await;
        let warning = if is_reported { format!("199 basalt \"{}\"", text(listen, target)) } else { String::new() };
        assert_eq!((made.code.as_u16(), made.header("warning")), (201, warning.as_str()));
    }
    let edit = async |change: Value| client.patch(&format!("{forwards}/192.0.2.1"), change).await;
    let described = edit(json!({"description": "web"})).await;
    assert_eq!((described.code.as_u16(), described.header("warning")), (200, ""), "it was there before");
    let changed = edit(json!({"ports": port("10.9.0.6")})).await;
    assert!(changed.header("warning").contains(&text("192.0.2.1", "10.9.0.6")), "{changed:?}");
}

#[tokio::test]
async fn a_forward_and_a_proxy_never_share_a_port() {
    let world = world().await;
    let client = world.client();
    let proxy = |listen: &str| json!({"web": {"type": "proxy", "listen": listen, "connect": "tcp:127.0.0.1:80"}});
    let instance =
        |name: &str, listen: &str| json!({"name": name, "source": {"type": "none"}, "devices": proxy(listen)});
    client.done(client.post("/1.0/instances", instance("c1", "tcp:0.0.0.0:80")).await).await;
    client.post("/1.0/profiles", json!({"name": "unused", "devices": proxy("tcp:192.0.2.1:90")})).await.ok();
    let ports = |port: &str| json!([{"protocol": "tcp", "listen_port": port, "target_address": "10.9.0.5"}]);
    let forwards = "/1.0/networks/lab/forwards";
    let forward = format!("{forwards}/192.0.2.1");
    let refused =
        client.post(forwards, json!({"listen_address": "192.0.2.1", "ports": ports("80-81")})).await.error(409);
    assert!(refused.contains("device web of instance c1 listens at tcp:0.0.0.0:80"), "{refused}");
    client.post(forwards, json!({"listen_address": "192.0.2.1", "ports": ports("81")})).await.ok();
    let refused = client.patch(&forward, json!({"ports": ports("81,90")})).await.error(409);
    assert!(refused.contains("device web of profile unused"), "{refused}");
    assert_eq!(client.get(&forward).await.ok()["ports"][0]["listen_port"], "81");
    // An address that is forwarded as a whole is not one of the member's own.
    client.post(forwards, json!({"listen_address": "192.0.2.7", "config": {"target_address": "10.9.0.5"}})).await.ok();

    for listen in ["tcp:192.0.2.1:81", "tcp:0.0.0.0:70,81", "tcp:[::]:81", "tcp:192.0.2.7:82"] {
        for answer in [
            client.post("/1.0/instances", instance("c2", listen)).await,
            client.patch("/1.0/instances/c1", json!({"devices": proxy(listen)})).await,
            client.patch("/1.0/profiles/unused", json!({"devices": proxy(listen)})).await,
        ] {
            let refused = answer.error(400);
            assert!(refused.contains("devices.web.listen") && refused.contains("network forward"), "{refused}");
        }
    }
    for listen in ["tcp:192.0.2.2:81", "tcp:0.0.0.0:82"] {
        client.patch("/1.0/profiles/unused", json!({"devices": proxy(listen)})).await.ok();
    }
}

#[tokio::test]
async fn lines_that_dnsmasq_rejects_are_never_saved() {
    let world = world().await;
    let client = world.client();
    let lines = |text: &str| json!({"raw.dnsmasq": text});
    let manager = member_of(&world, listen(&world, 0).await, &[(None, "project_manager")]).await;
    let version = world.state().version;
    for answer in [
        client.patch(LAB, json!({"config": lines("nonsense")})).await,
        client.post("/1.0/networks", json!({"name": "new", "config": lines("nonsense")})).await,
    ] {
        assert_eq!(answer.error(400), "config.raw.dnsmasq: bad option at line 1");
    }
    manager.send(Method::PATCH, LAB, json!({"config": lines("no-resolv")})).await.error(403);
    assert_eq!(world.state().version, version, "nothing was proposed, so a crash leaves nothing");
    client.patch(LAB, json!({"config": lines("no-resolv")})).await.ok();
}

#[tokio::test]
async fn new_bridges_span_the_cluster() {
    let world = world().await;
    let client = world.client();
    let scope =
        async |name: &str| client.get(&format!("/1.0/networks/{name}")).await.ok()["config"]["bridge.scope"].clone();
    let lan = json!({"ipv4.address": "none", "bridge.external_interfaces": "eth1"});
    for (name, config, expected) in [("plain", json!({}), json!("cluster")), ("lan", lan, Value::Null)] {
        assert_eq!(client.post("/1.0/networks", json!({"name": name, "config": config})).await.code, 201);
        assert_eq!(scope(name).await, expected);
        // Tools that declare a whole configuration do not know the key.
        client.put(&format!("/1.0/networks/{name}"), json!({"config": {"ipv4.address": "auto"}})).await.ok();
        assert_eq!(scope(name).await, expected);
    }
    let refused = client.patch("/1.0/networks/plain", json!({"config": {"bridge.external_interfaces": "eth2"}})).await;
    assert!(refused.error(400).contains("also set bridge.scope=member"));
}

#[tokio::test]
async fn ports_of_the_cluster_are_refused() {
    let world = world().await;
    let client = world.client();
    let announcement = world.state().members.get(&NodeId(2)).unwrap().announced.clone();
    let announcement = Box::new(Announcement { cluster_address: "192.0.2.2:8444".into(), ..announcement });
    world.propose(Command::Member(MemberCommand::Announce { id: NodeId(2), announcement })).await;
    let forwards = "/1.0/networks/lab/forwards";
    let ports = |range: &str| json!([{"protocol": "udp", "listen_port": range, "target_address": "10.9.0.5"}]);
    let forward = |listen: &str, range: &str| json!({"listen_address": listen, "ports": ports(range)});
    let tunnel = "udp port 8444 of 192.0.2.2 is used by the tunnels of member node2";
    assert!(client.post(forwards, forward("192.0.2.2", "8000-9000")).await.error(409).contains(tunnel));
    assert_eq!(client.post(forwards, forward("192.0.2.9", "8000-9000")).await.code, 201);
    assert_eq!(client.post(forwards, forward("192.0.2.2", "8000-8443")).await.code, 201);
    let changed = client.patch(&format!("{forwards}/192.0.2.2"), json!({"ports": ports("8444")})).await;
    assert!(changed.error(409).contains(tunnel));
    for (name, listen, is_refused) in
        [("a", "udp:192.0.2.2:8444", true), ("b", "tcp:0.0.0.0:8443", true), ("c", "tcp:192.0.2.9:8443", false)]
    {
        let connect = format!("{}:127.0.0.1:80", &listen[..3]);
        let devices = json!({"web": {"type": "proxy", "listen": listen, "connect": connect}});
        let answer = client.post("/1.0/profiles", json!({"name": name, "devices": devices})).await;
        if is_refused {
            assert!(answer.error(400).contains("choose another port"), "{listen}");
        } else {
            assert_eq!(answer.code, 201);
        }
    }
}

#[tokio::test]
async fn settings_that_cannot_take_effect_are_not_saved() {
    let world = world().await;
    let client = world.client();
    let for_one = client.patch(&format!("{LAB}?target=node2"), json!({"config": {"bridge.mtu": "1400"}})).await;
    assert!(for_one.error(400).contains("omit the target"));

    let mut nic = json!({"type": "nic", "nictype": "bridged", "parent": "br7", "ipv4.address": "192.0.2.5"});
    let refused = client.post("/1.0/profiles", json!({"name": "lan", "devices": {"eth0": nic}})).await.error(400);
    assert!(refused.contains("devices.eth0.ipv4.address") && refused.contains("unmanaged bridge br7"), "{refused}");
    nic["security.ipv4_filtering"] = "true".into();
    assert_eq!(client.post("/1.0/profiles", json!({"name": "lan", "devices": {"eth0": nic}})).await.code, 201);
}

#[tokio::test]
async fn a_tunnel_that_lacks_a_key_comes_with_a_warning() {
    let world = world().await;
    let client = world.client();
    let set = async |config: Value| client.patch(LAB, json!({"config": config})).await;
    let first = set(json!({"tunnel.a.protocol": "gre"})).await;
    let warning = "199 basalt \"there is no tunnel a yet: set tunnel.a.remote\"";
    assert_eq!((first.code.as_u16(), first.header("warning")), (200, warning));
    let second = set(json!({"tunnel.a.remote": "192.0.2.2"})).await;
    assert_eq!((second.code.as_u16(), second.header("warning")), (200, ""));
    assert!(set(json!({"tunnel.a.id": "5"})).await.error(400).contains("tunnel.a.id"));
}

#[tokio::test]
async fn a_new_subnet_comes_with_a_warning_if_it_lacks_fixed_addresses() {
    let world = world().await;
    let client = world.client();
    let devices = json!({"eth0": {"type": "nic", "network": "lab", "ipv4.address": "10.9.0.200"}});
    let body = json!({"name": "c1", "source": {"type": "none"}, "devices": devices});
    client.done(client.post("/1.0/instances", body).await).await;
    for (subnet, is_reported) in [("10.9.0.1/23", false), ("10.9.0.1/25", true), ("10.9.0.1/25", false)] {
        let changed = client.patch(LAB, json!({"config": {"ipv4.address": subnet}})).await;
        let is_named = changed.header("warning").contains("/1.0/instances/c1");
        assert_eq!((changed.code.as_u16(), is_named), (200, is_reported), "{subnet}");
    }
}

#[tokio::test]
async fn interfaces_have_what_bridges_can_do() {
    let world = world().await;
    let client = world.client();
    let make = async |name: &str, more: Value| {
        let mut nic = json!({"type": "nic", "network": "lab"});
        nic.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        client.post("/1.0/instances", json!({"name": name, "source": {"type": "none"}, "devices": {"eth0": nic}})).await
    };
    for (more, part) in [
        (json!({"limits.ingress": "10MB"}), "devices.eth0.limits.ingress"),
        (json!({"limits.max": "1bit"}), "devices.eth0.limits.max"),
        (json!({"limits.priority": "-1"}), "devices.eth0.limits.priority"),
        (json!({"security.port_isolation": "maybe"}), "devices.eth0.security.port_isolation"),
        (json!({"security.ipv4_filtering": "true"}), "devices.eth0.security.ipv4_filtering: needs ipv4.address"),
        (json!({"security.ipv6_filtering": "true"}), "devices.eth0.security.ipv6_filtering: needs ipv6.address"),
        (json!({"ipv4.routes.external": "10.3.0.0/24"}), "ipv4.routes.external: only works on networks of type ovn"),
        (json!({"limits.speed": "1Gbit"}), "devices.eth0.limits.speed"),
    ] {
        let refused = make("c0", more.clone()).await.error(400);
        assert!(refused.contains(part), "{more}: {refused}");
    }
    // Filtering IP addresses includes the hardware address, whatever its own key says.
    let good = json!({"limits.max": "1Gbit", "limits.priority": "7", "security.mac_filtering": "false",
        "security.ipv4_filtering": "true", "ipv4.address": "10.9.0.5", "security.port_isolation": "true"});
    client.done(make("c1", good).await).await;
    let parent = json!({"type": "nic", "nictype": "bridged", "parent": "br7", "limits.egress": "5Mbit"});
    let body = json!({"name": "c2", "source": {"type": "none"}, "devices": {"eth0": parent}});
    client.done(client.post("/1.0/instances", body).await).await;
    let keys = client.get("/1.0/metadata/configuration").await.ok();
    assert!(keys["configs"]["device-nic"]["common"]["keys"].to_string().contains("limits.egress"), "{keys}");
}

#[tokio::test]
async fn a_lease_time_that_an_earlier_release_accepted_stays() {
    let world = World::of(1).await;
    let client = world.client();
    let config = map(&[("ipv4.address", "10.9.0.1/24"), ("ipv4.dhcp.expiry", "none")]);
    let old = Network { config, ..Network::new(NetworkName::new("lab").unwrap(), NetworkKind::Bridge) };
    world.propose(Command::Network(NetworkCommand::Add(old))).await;
    client.patch(LAB, json!({"description": "mine"})).await.ok();
    let expiry = |value: &str| json!({"config": {"ipv4.dhcp.expiry": value}});
    client.patch(LAB, expiry("infinite")).await.ok();
    let refused = client.patch(LAB, expiry("none")).await.error(400);
    assert!(refused.contains("ipv4.dhcp.expiry") && refused.contains("infinite"), "{refused}");
}
