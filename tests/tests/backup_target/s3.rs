//! Backups to S3: the features of a real server, and the faults of a fake one.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use basalt_tests::imageserver::Authority;
use basalt_tests::radosgw::{KEY, Radosgw, SECRET};
use basalt_tests::s3::{BUCKET, S3Store};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require};

use super::{Subject, backups, refused, restored, run};

const VERSIONING: &str = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
const RETENTION: &str = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
                         <Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule></ObjectLockConfiguration>";

#[test]
fn real_and_faulty_stores() {
    require!(facility::s3());
    let keys = tempfile::tempdir().unwrap();
    let authority = Authority::new(keys.path()).unwrap();
    let arguments =
        ["--backup-keys", keys.path().to_str().unwrap(), "--image-ca-file", authority.file.to_str().unwrap()];
    let bed =
        Testbed::cluster(&Options { arguments: arguments.map(str::to_owned).to_vec(), ..Options::fake(1) }).unwrap();
    let node = &bed.nodes[0];
    let netns = bed.fabric.netns();
    let address = bed.fabric.address(254);
    run(node, &format!("backup key {}", keys.path().join("nas.key").display()));
    let login = |secret: &str| {
        let path = keys.path().join("nas.s3");
        std::fs::write(&path, format!("aws_access_key_id = {KEY}\naws_secret_access_key = {secret}\n")).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
    };
    let server = Radosgw::start(&authority, &netns, (address, 9000).into()).unwrap();
    server.request("PUT", "plain", &[]).unwrap();
    login("wrong");
    assert!(refused(node, &create(&server.url, "plain")).contains("SignatureDoesNotMatch"));
    login(SECRET);
    assert!(refused(node, &create(&server.url, "missing")).contains("NoSuchBucket"));
    let mut subject = Subject::create(node, "a");
    buckets(node, &server, &mut subject);
    group(node, &server, &keys.path().join("note"));
    faults(node, &S3Store::start(&authority, &netns, (address.into(), 9001)).unwrap(), &mut subject);
}

fn create(url: &str, bucket: &str) -> String {
    format!("backup target create nas s3 s3.endpoint={url} s3.bucket={bucket} s3.prefix=cluster1")
}

fn delete_all(node: &Node) {
    for backup in backups(node, "nas").iter().rev() {
        run(node, &format!("backup delete nas {backup}"));
    }
    run(node, "backup target delete nas");
}

fn buckets(node: &Node, server: &Radosgw, subject: &mut Subject) {
    server.request("PUT", "versioned", &[]).unwrap();
    server.request("PUT", "versioned?versioning=", &["-d", VERSIONING]).unwrap();
    server.request("PUT", "locked", &["-H", "x-amz-bucket-object-lock-enabled:true"]).unwrap();
    server.request("PUT", "locked?object-lock=", &["-d", RETENTION]).unwrap();
    for bucket in ["plain", "versioned", "locked"] {
        let count = |query: &str, tag: &str| {
            server.request("GET", &format!("{bucket}{query}"), &[]).unwrap().matches(tag).count()
        };
        run(node, &create(&server.url, bucket));
        let state = subject.change();
        run(node, "backup run nas a");
        assert!(restored(node, "nas", "a") == state, "{bucket}");
        let stored = count("", "<Key>cluster1/");
        assert!(stored > 5, "{bucket} has {stored} objects");
        delete_all(node);
        assert_eq!(count("", "<Key>"), 1, "{bucket}");
        let left = ["<Version>", "<DeleteMarker>"].map(|tag| count("?versions=", tag));
        assert_eq!(left, if bucket == "locked" { [stored, stored - 1] } else { [1, 0] }, "{bucket}");
    }
}

/// An instance with a volume is saved, pruned, restored and deleted as one backup.
fn group(node: &Node, server: &Radosgw, note: &Path) {
    run(node, &format!("{} keep.daily=0", create(&server.url, "versioned")));
    run(node, "create db --empty");
    run(node, "storage volume create default data");
    run(node, "storage volume attach default data db /srv");
    for text in ["first", "second", "third"] {
        std::fs::write(note, text).unwrap();
        run(node, &format!("storage volume file push {} default data/note", note.display()));
        run(node, "backup run nas db");
    }
    let listed = run(node, "backup list nas db --format csv");
    let manifests = server.request("GET", "versioned", &[]).unwrap().matches("<Key>cluster1/backups/").count();
    assert_eq!(manifests, 2 * listed.lines().count(), "{listed}");
    assert_eq!(run(node, "backup file pull nas db /srv/note -"), "third");
    run(node, "backup restore nas db old");
    assert_eq!(run(node, "storage volume file pull default old-data/note -"), "third");
    for line in listed.lines().rev() {
        run(node, &format!("backup delete nas {}", line.split(',').next().unwrap()));
    }
    run(node, "backup target delete nas");
    assert_eq!(server.request("GET", "versioned?versions=", &[]).unwrap().matches("<Key>").count(), 1);
}

fn faults(node: &Node, store: &S3Store, subject: &mut Subject) {
    run(node, &create(&store.url, BUCKET));
    store.stall("c000000", "c000002");
    store.set_capacity(Some(4));
    assert!(refused(node, "backup run nas a").contains("no space left"));
    assert_eq!(store.names(), ["cluster1/basalt-vault"], "the failed run has removed its parts");
    store.set_capacity(None);

    subject.change();
    store.refuse_uploads(&[
        ("400 Bad Request", "RequestTimeout"),
        ("400 Bad Request", "BadDigest"),
        ("503 Slow Down", "SlowDown"),
    ]);
    run(node, "backup run nas a");
    subject.change();
    store.lose_replies(2);
    run(node, "backup run nas a");
    let state = subject.change();
    run(node, "backup run nas a");
    assert_eq!(backups(node, "nas").len(), 3, "manual backups are kept");

    let stored = store.names().len();
    run(node, "backup target set nas keep.daily=0");
    store.set_capacity(Some(0));
    assert!(refused(node, "backup run nas a").contains("no space left"));
    assert!(backups(node, "nas").len() == 2 && store.names().len() < stored, "pruning does not wait for a success");
    assert!(restored(node, "nas", "a") == state);
    let (connections, requests) = store.traffic();
    assert!(connections * 2 < requests, "{connections} connections for {requests} requests");
    delete_all(node);
    assert_eq!(store.names(), ["cluster1/basalt-vault"]);
}
