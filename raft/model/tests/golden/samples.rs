//! The commands whose encoding is pinned.

use basalt_model::Command;

const ID: &str = "0189f7ea-0b5c-7c3e-8f00-000000000001";
const SNAP: &str = "0189f7ea-0b5c-7c3e-8f00-000000000002";
const HASH: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// One sample of every command, with every field set.
pub(super) fn samples() -> Vec<Command> {
    let announcement = r#"{"api_address":"10.0.0.1:8443","cluster_address":"10.0.0.1:8444","version":"1","feature_level":1,
        "architecture":"x86_64","cpus":8,"memory":17179869184,"drivers":{"container":"5.0.2"},"storage_drivers":{"zfs":"2.1"}}"#;
    let member = format!(
        r#"{{"id":2,"name":"node2","certificate":"{HASH}","certificate_pem":"PEM","joined_at":1700000000000000,
        "redeemed":"{HASH}","duty":"Active","health":{{"Offline":{{"since":5}}}},"failure_domain":"rack1","description":"d",
        "groups":["g"],"config":{{"user.a":"b"}},"announced":{announcement}}}"#
    );
    let secrets = r#"{"ca_certificate":"c","ca_key":"k","api_certificate":"a","api_key":"s"}"#;
    let trust = r#"{"Trust":{"name":"laptop","kind":"client","restricted":true,"projects":["default"]}}"#;
    let token = |grant: &str| {
        format!(r#"{{"id":"{ID}","secret_hash":"{HASH}","grant":{grant},"created_at":1,"expires_at":2}}"#)
    };
    let certificate = format!(
        r#"{{"fingerprint":"{HASH}","name":"laptop","kind":"metrics","certificate":"PEM","restricted":false,
        "projects":["default"],"description":"d"}}"#
    );
    let spec = format!(
        r#"{{"kind":"container","architecture":"x86_64","origin":{{"Image":"{HASH}"}},"description":"d","ephemeral":true,
        "config":{{"limits.cpu":"2"}},"devices":{{"root":{{"type":"disk","path":"/","pool":"p"}}}},"profiles":["default"]}}"#
    );
    let report =
        r#"{"epoch":3,"generation":2,"phase":"Running","made":true,"request":1,"reason":"r","at":1700000000000001}"#;
    let run = r#"{"intent":"Running","request":2,"start":1,"stop":{"force":true,"timeout_secs":30}}"#;
    let instance = format!(
        r#"{{"id":"{ID}","project":"default","name":"c1","created_at":1,"last_used_at":0,"generation":1,"spec":{spec},
        "target":{{"Member":"node1"}},"run":{run},"placement":{{"On":{{"node":1,"epoch":3}}}},"report":{report}}}"#
    );
    let empty = instance
        .replace(&format!(r#"{{"Image":"{HASH}"}}"#), r#""Empty""#)
        .replace(r#"{"Member":"node1"}"#, r#""Any""#)
        .replace(r#"{"On":{"node":1,"epoch":3}}"#, r#"{"Unplaced":{"refused":null}}"#)
        .replace(report, "null");
    let image = format!(
        r#"{{"fingerprint":"{HASH}","kind":"virtual-machine","architecture":"aarch64","format":"Split","filename":"f",
        "size":42,"public":true,"properties":{{"os":"Debian"}},"created_at":1,"uploaded_at":2,"expires_at":3,
        "last_used_at":4,"holders":[1,2]}}"#
    );
    let pulled = r#""cached":true,"auto_update":true,"update_source":{"server":"https://s","protocol":"simplestreams",
        "certificate":"PEM","alias":"debian/12","kind":"container"},"profiles":["default"]"#;
    let profile = r#"{"project":"default","name":"web","description":"d","config":{"limits.memory":"1GiB"},
        "devices":{"eth0":{"type":"nic","network":"br0"}},"generation":1}"#;
    let project = r#"{"name":"p2","description":"d","config":{"user.x":"y"},"created_at":1,"generation":1}"#;
    let network =
        r#"{"name":"br0","kind":"bridge","description":"d","config":{"ipv4.address":"10.1.0.1/24"},"generation":1}"#;
    let pool = r#"{"name":"p","kind":"zfs","description":"d","config":{"size":"5GiB"},"member_config":{"1":{"source":"/dev/x"}},
        "status":{"1":{"Ready":{"total":9}},"2":{"Failed":{"reason":"r"}}},"generation":1}"#;
    let trip =
        r#"{"origin":1,"target":"Any","starts":true,"leg":{"Out":{"from":1,"moves":true}},"order":7,"failed":"r"}"#;
    let identity = |method: &str, credential: &str| {
        format!(
            r#"{{"Access":{{"AddIdentity":{{"id":{{"method":"{method}","id":"i"}},"name":"n","groups":["g"],
            "disabled":true,"created_at":1,"generation":2,"credential":{credential}}}}}}}"#
        )
    };
    let login = |command: String| format!(r#"{{"Access":{{"Login":{command}}}}}"#);
    let user = r#"{"method":"local","id":"i"}"#;
    let link = |source: &str| format!(r#"{{"identity":{user},"source":"{source}","expires_at":2,"login_until":3}}"#);
    let local = format!(r#"{{"password_hash":"p","totp_secret":"t","last_step":3,"recovery_codes":["{HASH}"]}}"#);
    let exchange = format!(r#"{{"before":{local},"after":{local}}}"#);
    let texts = [
        login(format!(r#"{{"AddLink":{{"hash":"{HASH}","link":{}}}}}"#, link("link"))),
        login(format!(r#"{{"Reset":{{"hash":"{HASH}","link":{},"totp":true}}}}"#, link("password"))),
        login(format!(
            r#"{{"Start":{{"id":"{ID}","login":{{"identity":{user},"cookie_hash":"{HASH}","proof_hash":"{HASH}",
            "source":"oidc","address":"10.0.0.1","created_at":1,"expires_at":2}},"link":"{HASH}","credentials":{exchange}}}}}"#
        )),
        login(format!(r#"{{"SetCredentials":{{"user":{user},"credentials":{exchange},"keep":"{ID}"}}}}"#)),
        login(format!(r#"{{"End":"{ID}"}}"#)),
        login(r#"{"DropExpired":{"at":7}}"#.into()),
        r#"{"Access":{"PutGroup":{"name":"g","expect":{"Present":2},"description":"d","permissions":[
            {"project":null,"role":"admin"},{"project":null,"role":"project_manager"},{"project":null,"role":"viewer"},
            {"project":null,"role":"can_view_metrics"},{"project":"p","role":"operator"},
            {"project":"p","role":"customer"},{"project":"p","role":"can_operate_instances"}]}}}"#
            .into(),
        r#"{"Access":{"RenameGroup":{"name":"g","to":"h"}}}"#.into(),
        r#"{"Access":{"RemoveGroup":"g"}}"#.into(),
        r#"{"Access":{"PutProviderGroup":{"name":"/staff","expect":"Absent","groups":["g"]}}}"#.into(),
        r#"{"Access":{"RenameProviderGroup":{"name":"a","to":"b"}}}"#.into(),
        r#"{"Access":{"RemoveProviderGroup":"a"}}"#.into(),
        identity("tls", r#""Tls""#),
        identity("local", &format!(r#"{{"Local":{{"password_hash":"p","totp_secret":"t","last_step":3,"recovery_codes":["{HASH}"]}}}}"#)),
        identity("bearer", &format!(r#"{{"Bearer":{{"hash":"{HASH}","expires_at":4,"subnets":["10.0.0.0/8"],"maker":{{"method":"unix","id":"root"}}}}}}"#)),
        r#"{"Access":{"UpdateIdentity":{"id":{"method":"oidc","id":"i"},"expect":2,"groups":["g"],"disabled":true}}}"#.into(),
        r#"{"Access":{"RemoveIdentity":{"method":"local","id":"i"}}}"#.into(),
        r#"{"Access":{"SeenAtProvider":{"id":"i","name":"n","oidc":{"issuer":"https://i","subject":"s","provider_groups":["a"]},"at":7}}}"#.into(),
        format!(r#"{{"Cluster":{{"Init":{{"cluster_id":"{ID}","secrets":{secrets},"member":{member},"at":7}}}}}}"#),
        r#"{"Cluster":{"SetConfig":{"set":{"cluster.max_voters":"5","user.a":null},"expect":4}}}"#.into(),
        r#"{"Cluster":{"RaiseFeatureLevel":{"level":2}}}"#.into(),
        r#"{"Cluster":{"SetApiCertificate":{"certificate":"c","key":"k"}}}"#.into(),
        r#"{"Cluster":{"SetWebCertificate":{"certificate":"c","key":"k","order":"o"}}}"#.into(),
        r#"{"Cluster":{"SetAcmeChallenge":{"certificate":"c","key":"k","order":"o"}}}"#.into(),
        r#"{"Cluster":{"BeginCaRotation":{"certificate":"c","key":"k"}}}"#.into(),
        format!(r#"{{"Cluster":{{"ReportCaRotation":{{"member":2,"progress":{{"stage":"Switched","fingerprint":"{HASH}","certificate":"c"}}}}}}}}"#),
        format!(r#"{{"Member":{{"Join":{{"token":"{ID}","secret_hash":"{HASH}","member":{member},"at":7}}}}}}"#),
        format!(r#"{{"Member":{{"Announce":{{"id":1,"announcement":{announcement}}}}}}}"#),
        format!(
            r#"{{"Member":{{"Announce":{{"id":1,"announcement":{}}}}}}}"#,
            announcement.replace(r#"{"zfs":"2.1"}}"#, r#"{"zfs":"2.1"},"chassis":"node1"}"#)
        ),
        format!(
            r#"{{"Member":{{"Announce":{{"id":1,"announcement":{}}}}}}}"#,
            announcement.replace(r#"{"zfs":"2.1"}}"#, r#"{"zfs":"2.1"},"emulates":true}"#)
        ),
        format!(
            r#"{{"Member":{{"Announce":{{"id":1,"announcement":{}}}}}}}"#,
            announcement.replace(r#"{"zfs":"2.1"}}"#, r#"{"zfs":"2.1"},"offer":{"nested":true,"huge_pages":2097152}}"#)
        ),
        r#"{"Member":{"Update":{"id":1,"failure_domain":"f","description":"d","groups":["g"],"config":{"user.a":"b"}}}}"#.into(),
        r#"{"Member":{"Rename":{"id":1,"name":"node9"}}}"#.into(),
        r#"{"Member":{"SetDuty":{"id":1,"duty":"Evacuated"}}}"#.into(),
        r#"{"Member":{"SetHealth":{"id":1,"health":"Online"}}}"#.into(),
        r#"{"Member":{"Remove":{"id":1,"force":true}}}"#.into(),
        r#"{"Member":{"AddGroup":{"name":"g","description":"d"}}}"#.into(),
        r#"{"Member":{"UpdateGroup":{"name":"g","description":"d","members":["node1"]}}}"#.into(),
        r#"{"Member":{"RenameGroup":{"name":"g","to":"h"}}}"#.into(),
        r#"{"Member":{"RemoveGroup":"g"}}"#.into(),
        r#"{"Member":{"Update":{"id":1,"failure_domain":"f","description":"d","groups":["g"],"config":{"user.a":"b"},
            "roles":["database-client","ovn-chassis"]}}}"#
            .into(),
        r#"{"Member":{"Order":{"id":1,"order":{"task":{"Empty":"Own"},"at":7}}}}"#.into(),
        r#"{"Member":{"Order":{"id":1,"order":{"task":"Fill","at":7}}}}"#.into(),
        r#"{"Member":{"OrderDone":{"id":1,"at":7}}}"#.into(),
        r#"{"Member":{"Order":{"id":1,"order":{"task":"Fill","at":7},"planned":{"0189f7ea-0b5c-7c3e-8f00-000000000001":2}}}}"#.into(),
        format!(r#"{{"Identity":{{"AddToken":{}}}}}"#, token(r#"{"Join":"node2"}"#)),
        format!(r#"{{"Identity":{{"AddToken":{}}}}}"#, token(trust)),
        format!(r#"{{"Identity":{{"RevokeToken":"{ID}"}}}}"#),
        format!(r#"{{"Identity":{{"RedeemTrust":{{"token":"{ID}","secret_hash":"{HASH}","certificate":{certificate},"at":7}}}}}}"#),
        format!(r#"{{"Identity":{{"AddCertificate":{certificate}}}}}"#),
        format!(r#"{{"Identity":{{"UpdateCertificate":{certificate}}}}}"#),
        format!(r#"{{"Identity":{{"RemoveCertificate":"{HASH}"}}}}"#),
        r#"{"Identity":{"DropExpired":{"at":7}}}"#.into(),
        format!(r#"{{"Identity":{{"ReplaceCertificate":{{"old":"{HASH}","new":"{HASH}","certificate":"PEM"}}}}}}"#),
        r#"{"Identity":{"LimitTokens":{"expires_at":7}}}"#.into(),
        format!(r#"{{"Instance":{{"Create":{instance}}}}}"#),
        format!(r#"{{"Instance":{{"Create":{empty}}}}}"#),
        format!(r#"{{"Instance":{{"Place":{{"id":"{ID}","node":1,"epoch":3}}}}}}"#),
        format!(r#"{{"Instance":{{"RefusePlacement":{{"id":"{ID}","reason":"r"}}}}}}"#),
        format!(r#"{{"Instance":{{"UpdateSpec":{{"id":"{ID}","expect":2,"spec":{spec}}}}}}}"#),
        format!(r#"{{"Instance":{{"Rename":{{"id":"{ID}","name":"c2"}}}}}}"#),
        format!(
            r#"{{"Instance":{{"SetRun":{{"id":"{ID}","intent":"Frozen","restart":true,
            "stop":{{"force":false,"timeout_secs":null}},"at":7}}}}}}"#
        ),
        format!(r#"{{"Instance":{{"Report":{{"id":"{ID}","report":{report}}}}}}}"#),
        format!(r#"{{"Instance":{{"Forget":{{"id":"{ID}","epoch":3}}}}}}"#),
        format!(
            r#"{{"Instance":{{"SetVolatile":{{"id":"{ID}","epoch":3,"set":{{"volatile.eth0.hwaddr":"x","volatile.a":null}}}}}}}}"#
        ),
        format!(r#"{{"Image":{{"Add":{image}}}}}"#),
        format!(r#"{{"Image":{{"Update":{{"fingerprint":"{HASH}","public":true,"expires_at":9,"properties":{{"os":"x"}}}}}}}}"#),
        format!(r#"{{"Image":{{"Remove":"{HASH}"}}}}"#),
        format!(r#"{{"Image":{{"AddHolder":{{"fingerprint":"{HASH}","node":2}}}}}}"#),
        format!(r#"{{"Image":{{"DropHolder":{{"fingerprint":"{HASH}","node":2}}}}}}"#),
        format!(r#"{{"Image":{{"SetAlias":{{"alias":{{"name":"a","target":"{HASH}","description":"d"}},"replace":true}}}}}}"#),
        r#"{"Image":{"RemoveAlias":"a"}}"#.into(),
        r#"{"Image":{"RenameAlias":{"name":"a","to":"b"}}}"#.into(),
        format!(r#"{{"Image":{{"Add":{}}}}}"#, image.replace(r#""holders":[1,2]"#, &format!(r#""holders":[1,2],{pulled}"#))),
        format!(
            r#"{{"Image":{{"Edit":{{"fingerprint":"{HASH}","edit":{{"public":true,"auto_update":true,"cached":true,
            "expires_at":9,"properties":{{"os":"x"}},"profiles":["default"]}}}}}}}}"#
        ),
        format!(r#"{{"Image":{{"Expire":{{"fingerprint":"{HASH}","unused_since":9}}}}}}"#),
        format!(r#"{{"Image":{{"Add":{}}}}}"#, image.replacen('{', r#"{"project":"p2","#, 1)),
        format!(
            r#"{{"Image":{{"Add":{}}}}}"#,
            image.replace(r#""holders":[1,2]"#, &format!(r#""holders":[1,2],{}"#, pulled.replace(r#""PEM","#, r#""PEM","project":"p9","#)))
        ),
        format!(r#"{{"Image":{{"Update":{{"fingerprint":"p2/{HASH}","public":true,"expires_at":9,"properties":{{}}}}}}}}"#),
        format!(r#"{{"Image":{{"Remove":"p2/{HASH}"}}}}"#),
        format!(
            r#"{{"Image":{{"SetAlias":{{"alias":{{"project":"p2","name":"a/b","target":"{HASH}","description":"d"}},
            "replace":false}}}}}}"#
        ),
        r#"{"Image":{"RemoveAlias":"a/b?project=p2"}}"#.into(),
        r#"{"Image":{"RenameAlias":{"name":"a/b?project=p2","to":"b"}}}"#.into(),
        format!(
            r#"{{"Image":{{"Edit":{{"fingerprint":"p2/{HASH}","edit":{{"public":false,"auto_update":false,"cached":false,
            "expires_at":0,"properties":{{}},"profiles":null}}}}}}}}"#
        ),
        format!(r#"{{"Image":{{"Expire":{{"fingerprint":"p2/{HASH}","unused_since":9}}}}}}"#),
        format!(r#"{{"Profile":{{"Add":{profile}}}}}"#),
        r#"{"Profile":{"Update":{"project":"default","name":"web","expect":1,"description":"d","config":{},"devices":{}}}}"#.into(),
        r#"{"Profile":{"Rename":{"project":"default","name":"web","to":"www"}}}"#.into(),
        r#"{"Profile":{"Remove":{"project":"default","name":"web"}}}"#.into(),
        format!(r#"{{"Project":{{"Add":{project}}}}}"#),
        r#"{"Project":{"Update":{"name":"p2","expect":null,"description":"d","config":{}}}}"#.into(),
        r#"{"Project":{"Rename":{"name":"p2","to":"p3"}}}"#.into(),
        r#"{"Project":{"Remove":"p2"}}"#.into(),
        r#"{"Project":{"SetTraffic":{"name":"p2","expect":1,"crossing":{"month":203001,"sent":5}}}}"#.into(),
        format!(r#"{{"Network":{{"Add":{network}}}}}"#),
        r#"{"Network":{"Update":{"name":"br0","expect":1,"description":"d","config":{"ipv4.nat":"true"}}}}"#.into(),
        r#"{"Network":{"Rename":{"name":"br0","to":"br1"}}}"#.into(),
        r#"{"Network":{"Remove":"br0"}}"#.into(),
        r#"{"Network":{"Add":{"name":"net0","kind":"ovn","description":"d","config":{"network":"up0"},"generation":1,
            "number":3,"router":{"ipv4":"192.0.2.10","ipv6":"2001:db8::10"}}}}"#
            .into(),
        r#"{"Network":{"Add":{"name":"up0","kind":"physical","description":"d","config":{"parent":"eth1"},"generation":1}}}"#.into(),
        format!(
            r#"{{"Network":{{"Allocate":{{"addresses":[{{"instance":"{ID}","device":"eth0","network":"net0","ipv4":"10.1.0.2",
            "ipv6":"fd42::2"}}]}}}}}}"#
        ),
        r#"{"Network":{"Span":{"name":"br0","expect":null,"description":"d","config":{},"leased":[]}}}"#.into(),
        r#"{"Network":{"AllocateUplink":{"network":"net0","ipv4":"192.0.2.10","ipv6":null}}}"#.into(),
        r#"{"Network":{"PutForward":{"network":"net0","forward":{"listen":"192.0.2.20","description":"d",
            "config":{"target_address":"10.1.0.2"},"ports":[{"description":"p","protocol":"tcp","listen_port":"80,90-91",
            "target_port":"8080","target_address":"10.1.0.3"}],"generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"Network":{"RemoveForward":{"network":"net0","listen":"2001:db8::20"}}}"#.into(),
        r#"{"Network":{"PutBalancer":{"network":"net0","balancer":{"listen":"192.0.2.21","description":"d",
            "config":{"healthcheck":"true"},"backends":[{"name":"b","description":"","target_port":"80",
            "target_address":"10.1.0.2"}],"ports":[{"description":"","protocol":"udp","listen_port":"53",
            "target_backend":["b"]}],"generation":2},"expect":{"Present":2}}}}"#
            .into(),
        r#"{"Network":{"RemoveBalancer":{"network":"net0","listen":"192.0.2.21"}}}"#.into(),
        r#"{"Network":{"PutPeer":{"network":"net0","peer":{"name":"p","description":"d","config":{"user.a":"b"},
            "target":"net1","generation":1},"expect":{"Present":null}}}}"#
            .into(),
        r#"{"Network":{"RemovePeer":{"network":"net0","name":"p"}}}"#.into(),
        r#"{"Network":{"Add":{"name":"net0","project":"p2","kind":"ovn","description":"d","config":{"network":"none"},
            "generation":1}}}"#
            .into(),
        r#"{"Network":{"Rename":{"name":"p2/net0","to":"net1"}}}"#.into(),
        r#"{"Network":{"Remove":"p2/net1"}}"#.into(),
        format!(
            r#"{{"Network":{{"Allocate":{{"addresses":[{{"instance":"{ID}","device":"eth0","network":"p2/net0",
            "ipv4":"10.1.0.2","ipv6":null}}]}}}}}}"#
        ),
        r#"{"Network":{"PutPeer":{"network":"p2/net0","peer":{"name":"p","description":"","config":{},
            "target":"net1","generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"Acl":{"Put":{"acl":{"name":"web","number":4,"description":"d","config":{"user.a":"b"},"ingress":[{"action":
            "allow-stateless","state":"logged","description":"r","source":"@external","destination":"10.1.0.2",
            "protocol":"tcp","source_port":"1-9","destination_port":"80","icmp_type":"","icmp_code":""}],"egress":[],
            "generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"Acl":{"Rename":{"name":"web","to":"www"}}}"#.into(),
        r#"{"Acl":{"Remove":"web"}}"#.into(),
        r#"{"Acl":{"Put":{"acl":{"name":"web","project":"p2","number":5,"description":"d","config":{},"ingress":[],
            "egress":[],"generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"Acl":{"Remove":"p2/web"}}"#.into(),
        r#"{"AddressSet":{"Put":{"set":{"name":"office","number":2,"description":"d","config":{"user.a":"b"},
            "addresses":["192.0.2.9","2001:db8::/32"],"generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"AddressSet":{"Rename":{"name":"office","to":"home"}}}"#.into(),
        r#"{"AddressSet":{"Remove":"office"}}"#.into(),
        r#"{"AddressSet":{"Put":{"set":{"name":"office","project":"p2","number":3,"description":"","config":{},
            "addresses":[],"generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"AddressSet":{"Rename":{"name":"p2/office","to":"home"}}}"#.into(),
        r#"{"Zone":{"Put":{"zone":{"name":"lab.example","project":"default","description":"d",
            "config":{"peers.ns.address":"192.0.2.1"},"generation":1},"expect":"Absent"}}}"#
            .into(),
        r#"{"Zone":{"Remove":"lab.example"}}"#.into(),
        r#"{"Zone":{"PutRecord":{"zone":"lab.example","record":{"name":"www","description":"d","config":{"user.a":"b"},
            "entries":[{"type":"A","ttl":60,"value":"192.0.2.9"}],"generation":1},"expect":{"Present":3}}}}"#
            .into(),
        r#"{"Zone":{"RemoveRecord":{"zone":"lab.example","name":"@"}}}"#.into(),
        format!(r#"{{"Pool":{{"Add":{pool}}}}}"#),
        r#"{"Pool":{"Update":{"name":"p","expect":1,"description":"d","config":{"size":"6GiB"}}}}"#.into(),
        r#"{"Pool":{"SetMemberConfig":{"name":"p","node":1,"config":{"source":"/dev/y"}}}}"#.into(),
        r#"{"Pool":{"Status":{"name":"p","node":1,"status":{"Ready":{"total":9}}}}}"#.into(),
        r#"{"Pool":{"Remove":"p"}}"#.into(),
        r#"{"Pending":{"Set":{"object":{"Pool":"p"},"driver":"dir","node":1,"config":{"source":"/a"}}}}"#.into(),
        r#"{"Pending":{"Remove":{"Network":"br"}}}"#.into(),
        format!(
            r#"{{"Instance":{{"Restore":{{"id":"{ID}","snapshot":"{SNAP}","spec":{spec},
            "stop":{{"force":true,"timeout_secs":30}}}}}}}}"#
        ),
        format!(
            r#"{{"Instance":{{"Move":{{"id":"{ID}","to":2,"plan":{{"target":{{"Group":"g"}},"project":"p2","name":"c9","spec":{spec}}}}}}}}}"#
        ),
        format!(r#"{{"Instance":{{"AssignMove":{{"id":"{ID}","landing":4,"node":2}}}}}}"#),
        format!(r#"{{"Instance":{{"Landed":{{"id":"{ID}","landing":4,"at":7}}}}}}"#),
        format!(r#"{{"Instance":{{"AbortMove":{{"id":"{ID}","landing":4,"reason":"r"}}}}}}"#),
        format!(
            r#"{{"Instance":{{"Create":{}}}}}"#,
            instance.replace(
                &format!(r#"{{"Image":"{HASH}"}}"#),
                &format!(r#"{{"Copy":{{"source":"{ID}","point":"{SNAP}","snapshots":[["{SNAP}","{ID}"]]}}}}"#)
            )
        ),
        format!(
            r#"{{"Instance":{{"Move":{{"id":"{ID}","to":null,"expect":2,"plan":{{"target":"Any","project":"p2","name":"c9","spec":{spec}}}}}}}}}"#
        ),
        format!(
            r#"{{"Instance":{{"Trip":{{"id":"{ID}","step":{{"expect":null,"to":{trip},"run":["Stopped",{{"force":false,"timeout_secs":30}}],"at":7}}}}}}}}"#
        ),
        format!(
            r#"{{"Instance":{{"Trip":{{"id":"{ID}","step":{{"expect":{},"to":null,"run":null,"at":7}}}}}}}}"#,
            trip.replace(r#"{"Out":{"from":1,"moves":true}}"#, r#""Rest""#)
        ),
        format!(
            r#"{{"Instance":{{"Remake":{{"id":"{ID}","spec":{spec},"snapshots_too":true,"at":7,"expect":2}}}}}}"#
        ),
        format!(r#"{{"Instance":{{"AbortRebuild":{{"id":"{ID}","report":{report}}}}}}}"#),
        format!(
            r#"{{"Instance":{{"MoveRunning":{{"id":"{ID}","to":2,"expect":2,"budget_ms":500,"may_restart":true,"plan":{{"target":"Any","project":"p2","name":"c9","spec":{spec}}}}}}}}}"#
        ),
        format!(r#"{{"Instance":{{"AdvanceMove":{{"id":"{ID}","target_epoch":4,"stage":"Stopping"}}}}}}"#),
        format!(r#"{{"Instance":{{"SetStandbys":{{"id":"{ID}","nodes":[2,3]}}}}}}"#),
        format!(
            r#"{{"Snapshot":{{"Create":{{"instance":"{ID}","id":"{SNAP}","name":"s0","at":7,"expires_at":9}}}}}}"#
        ),
        format!(r#"{{"Snapshot":{{"Rename":{{"instance":"{ID}","id":"{SNAP}","name":"s1"}}}}}}"#),
        format!(r#"{{"Snapshot":{{"Update":{{"instance":"{ID}","id":"{SNAP}","expires_at":9}}}}}}"#),
        format!(r#"{{"Snapshot":{{"Delete":{{"instance":"{ID}","id":"{SNAP}"}}}}}}"#),
        format!(r#"{{"Snapshot":{{"Taken":{{"instance":"{ID}","id":"{SNAP}","epoch":3,"size":42}}}}}}"#),
        format!(r#"{{"Snapshot":{{"Failed":{{"instance":"{ID}","id":"{SNAP}","epoch":3,"reason":"r"}}}}}}"#),
        format!(r#"{{"Snapshot":{{"Forget":{{"instance":"{ID}","id":"{SNAP}","epoch":3}}}}}}"#),
        format!(
            r#"{{"Warning":{{"Raise":{{"id":"{ID}","cause":{{"kind":"PoolUnavailable","project":"default",
            "entity":"/1.0/storage-pools/p","node":1}},"message":"m","at":7}}}}}}"#
        ),
        format!(r#"{{"Warning":{{"Resolve":{{"id":"{ID}","at":7}}}}}}"#),
        format!(r#"{{"Warning":{{"SetStatus":{{"id":"{ID}","status":"Acknowledged"}}}}}}"#),
        format!(r#"{{"Warning":{{"Remove":"{ID}"}}}}"#),
        format!(
            r#"{{"Instance":{{"Import":{{"instance":{},"snapshots":[{{"id":"{SNAP}","instance":"{ID}","name":"s0",
            "created_at":7,"expires_at":9,"spec":{spec},"stage":"Coming","size":42}}]}}}}}}"#,
            instance.replace(&format!(r#"{{"Image":"{HASH}"}}"#), r#""External""#)
        ),
        format!(
            r#"{{"Instance":{{"Refresh":{{"id":"{ID}","source":{{"source":"{ID}","point":"{SNAP}",
            "snapshots":[["{SNAP}","{ID}"]]}},"obsolete":["{SNAP}"],"expect":2}}}}}}"#
        ),
        format!(
            r#"{{"Instance":{{"Receive":{{"id":"{ID}","request":5,"snapshots":[{{"id":"{SNAP}","instance":"{ID}",
            "name":"s0","created_at":7,"expires_at":9,"spec":{spec},"stage":"Coming","size":42}}],
            "obsolete":["{SNAP}"]}}}}}}"#
        ),
        format!(r#"{{"Pool":{{"Add":{}}}}}"#, pool.replace(r#""zfs""#, r#""btrfs""#)),
        format!(
            r#"{{"Backup":{{"Create":{{"volume":"{ID}","id":"{SNAP}","name":"backup0",
            "options":{{"alone":true,"optimized":true,"in_place":true,"compression":"zstd"}},"at":7,"expires_at":9}}}}}}"#
        ),
        format!(r#"{{"Backup":{{"Rename":{{"volume":"{ID}","id":"{SNAP}","name":"b1"}}}}}}"#),
        format!(r#"{{"Backup":{{"Delete":{{"volume":"{ID}","id":"{SNAP}"}}}}}}"#),
        format!(
            r#"{{"Warning":{{"Raise":{{"id":"{ID}","cause":{{"kind":"PoolDegraded","project":"default",
            "entity":"/1.0/storage-pools/p","node":1}},"message":"m","at":7}}}}}}"#
        ),
        r#"{"Vault":{"Put":{"vault":{"name":"nas","kind":"dir","home":1,"description":"d","config":{"path":"/srv/b"},
            "generation":2,"verified":{"at":7,"what":"c1","failed":"r"}},"expect":{"Present":2}}}}"#
            .into(),
        r#"{"Vault":{"Put":{"vault":{"name":"nas","kind":"s3","home":null,"description":"","config":{"s3.bucket":"b"},
            "generation":1,"verified":null},"expect":"Absent"}}}"#
            .into(),
        r#"{"Vault":{"Remove":"nas"}}"#.into(),
        format!(r#"{{"Vault":{{"Begin":{{"vault":"nas","volume":"{ID}","id":"{SNAP}","at":7}}}}}}"#),
        format!(r#"{{"Vault":{{"End":{{"vault":"nas","volume":"{ID}","id":"{SNAP}","at":7,"failed":"r"}}}}}}"#),
        r#"{"Vault":{"Verified":{"vault":"nas","verified":{"at":7,"what":"c1","failed":null}}}}"#.into(),
        r#"{"Failover":{"Begin":{"round":{"term":3,"number":2},"lease_ms":20000}}}"#.into(),
        format!(r#"{{"Failover":{{"Guard":{{"id":"{ID}","epoch":3,"on":true}}}}}}"#),
        r#"{"Failover":{"Fence":{"node":2,"at":7}}}"#.into(),
        format!(
            r#"{{"Failover":{{"TakeOver":{{"id":"{ID}","epoch":3,"to":2,"round":{{"term":3,"number":2}}}}}}}}"#
        ),
        format!(r#"{{"Failover":{{"Complete":{{"id":"{ID}","target_epoch":4,"snapshots":["{SNAP}"],"at":7}}}}}}"#),
        format!(
            r#"{{"Instance":{{"SetRunAndMemory":{{"id":"{ID}","intent":"Stopped","memory":"Save","at":7}}}}}}"#
        ),
        format!(
            r#"{{"Snapshot":{{"CreateWithMemory":{{"instance":"{ID}","id":"{SNAP}","name":"s0","at":7,"expires_at":9}}}}}}"#
        ),
        format!(r#"{{"Snapshot":{{"Quiesced":{{"instance":"{ID}","id":"{SNAP}","epoch":3}}}}}}"#),
        format!(
            r#"{{"Snapshot":{{"CreateWithVolumes":{{"instance":"{ID}","id":"{SNAP}","name":"s0","at":7,"expires_at":9}}}}}}"#
        ),
        format!(
            r#"{{"Vault":{{"Verified":{{"vault":"nas","verified":{{"at":7,"what":"c1","failed":null}},"series":"{ID}"}}}}}}"#
        ),
        format!(
            r#"{{"Vault":{{"Checked":{{"vault":"nas","volume":"{ID}","contents":{{"newest":7,"last_good":5,"damaged":1}}}}}}}}"#
        ),
        format!(r#"{{"Instance":{{"CreateOn":{{"instance":{empty},"node":2}}}}}}"#),
        format!(r#"{{"Instance":{{"Recover":{{"instance":{empty},"snapshots":[]}}}}}}"#),
        format!(r#"{{"Instance":{{"Choose":{{"id":"{ID}","epoch":1,"node":2,"why":"w"}}}}}}"#),
    ];
    let texts = texts.into_iter().chain(volume_samples()).collect::<Vec<_>>();
    texts.iter().map(|text| serde_json::from_str(text).unwrap_or_else(|e| panic!("{e}: {text}"))).collect()
}

fn volume_samples() -> Vec<String> {
    let snapshot = format!(
        r#"{{"id":"{SNAP}","volume":"{ID}","name":"s0","description":"d","config":{{"size":"5GiB"}},"created_at":7,
        "expires_at":9,"stage":"Coming","size":42}}"#
    );
    let copy = |moves: bool| {
        format!(r#"{{"source":"{SNAP}","point":"{SNAP}","snapshots":[["{SNAP}","{ID}"]],"moves":{moves}}}"#)
    };
    let volume = |content: &str, origin: &str, stage: &str, job: &str| {
        format!(
            r#"{{"id":"{ID}","pool":"p","project":"default","name":"old data","home":1,"epoch":3,"content":"{content}",
            "origin":{origin},"description":"d","config":{{"size":"5GiB"}},"created_at":7,"generation":2,"stage":{stage},
            "job":{job}}}"#
        )
    };
    let create = |volume: String, snapshots: &str| {
        format!(r#"{{"Volume":{{"Create":{{"volume":{volume},"snapshots":[{snapshots}]}}}}}}"#)
    };
    let begin = |work: &str, snapshots: &str| {
        format!(r#"{{"Volume":{{"Begin":{{"id":"{ID}","work":{work},"snapshots":[{snapshots}]}}}}}}"#)
    };
    let report = |report: &str| format!(r#"{{"Volume":{{"Report":{{"id":"{ID}","epoch":3,"report":{report}}}}}}}"#);
    let idle = r#"{"number":0,"work":null,"failed":null}"#;
    let busy = format!(r#"{{"number":2,"work":{{"Restore":"{SNAP}"}},"failed":null}}"#);
    let refresh = format!(r#"{{"Refresh":{}}}"#, copy(false));
    vec![
        create(volume("filesystem", &format!(r#"{{"Copy":{}}}"#, copy(true)), r#""Wanted""#, idle), &snapshot),
        create(volume("block", r#""Empty""#, r#""Ready""#, &busy), ""),
        create(volume("iso", r#""External""#, r#"{"Failed":{"reason":"r"}}"#, idle), ""),
        create(volume("filesystem", r#""Recovered""#, r#""Doomed""#, r#"{"number":2,"work":null,"failed":"r"}"#), ""),
        format!(r#"{{"Volume":{{"Update":{{"id":"{ID}","expect":2,"description":"d","config":{{"size":"6GiB"}}}}}}}}"#),
        format!(r#"{{"Volume":{{"Rename":{{"id":"{ID}","name":"new data"}}}}}}"#),
        begin(&format!(r#"{{"Restore":"{SNAP}"}}"#), ""),
        begin(&refresh, &snapshot),
        begin(r#""Receive""#, &snapshot),
        format!(r#"{{"Volume":{{"Delete":{{"id":"{ID}"}}}}}}"#),
        format!(r#"{{"Volume":{{"AddSnapshot":{snapshot}}}}}"#),
        format!(
            r#"{{"Volume":{{"UpdateSnapshot":{{"volume":"{ID}","id":"{SNAP}","name":"s1","description":"d",
            "expires_at":9}}}}}}"#
        ),
        format!(r#"{{"Volume":{{"DeleteSnapshot":{{"volume":"{ID}","id":"{SNAP}"}}}}}}"#),
        report(r#""Ready""#),
        report(r#"{"Failed":{"reason":"r"}}"#),
        report(r#"{"Ended":{"job":2,"failed":"r"}}"#),
        report(r#""Gone""#),
        report(&format!(r#"{{"Taken":{{"snapshot":"{SNAP}","size":42}}}}"#)),
        report(&format!(r#"{{"NotTaken":{{"snapshot":"{SNAP}","reason":"r"}}}}"#)),
        report(&format!(r#"{{"Removed":"{SNAP}"}}"#)),
        format!(r#"{{"Volume":{{"Hand":{{"id":"{ID}","epoch":3,"to":2}}}}}}"#),
    ]
}
