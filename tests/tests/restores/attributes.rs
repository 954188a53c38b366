//! Moves between servers keep the attributes of files, or fail.

use std::time::Duration;

use basalt_tests::compat::{Cli, Client};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require, wait};

use super::{run, with_files};

/// `user::rw, user:1234:rw, group::-, mask::rw, other::-`
const ACL: &str = "0x0200000001000600ffffffff02000600d204000004000000ffffffff10000600ffffffff20000000ffffffff";
/// Version 2, with `CAP_NET_RAW`.
const CAPABILITY: &str = "0x0100000200200000000000000000000000000000";

#[test]
fn a_move_to_another_cluster_keeps_all_attributes_or_fails() {
    require!(facility::testbed().or_else(facility::btrfs));
    let bed = Testbed::start(&Options::fake(2)).unwrap();
    let [near, far] = &bed.nodes[..] else { panic!("two nodes") };
    let cli = Cli::new(Client::Basalt, &bed).unwrap();
    for (node, remote) in [(near, "near"), (far, "far")] {
        node.init().unwrap();
        let token = run(node, "trust token client");
        cli.run(&["remote", "add", remote, token.split_whitespace().last().unwrap()]);
    }
    run(near, "storage create data dir");
    run(far, "storage create data btrfs size=1GiB btrfs.mount_options=noacl");
    run(far, "storage create complete dir");
    run(near, "create c --empty --storage data");
    let directory = bed.dir().display();
    std::fs::write(bed.dir().join("ping"), "program").unwrap();
    run(near, &format!("file push {directory}/ping c/ping"));
    let set = format!(
        "setfattr -n system.posix_acl_access -v {ACL} $0; setfattr -n security.capability -v {CAPABILITY} $0; \
         setfattr -n security.selinux -v system_u:object_r:ping_exec_t:s0 $0; chattr +d $0"
    );
    with_files(near, "ping", &set);
    let describe = "cd ${0%/*}; getfattr -d -m - -e hex ping | sort; lsattr -l ping | grep -o No_Dump";
    let original = with_files(near, "ping", describe);
    for part in [ACL, CAPABILITY, "security.selinux", "No_Dump"] {
        assert!(original.contains(part), "{part}: {original}");
    }

    // A container of LXD or Incus moves as such a file.
    run(near, &format!("export c {directory}/c.tar --compression none"));
    let file = std::fs::read(bed.dir().join("c.tar")).unwrap();
    let api = far.api();
    let sent = api.connect().unwrap().request("POST", "/1.0/instances?move=%7B%7D", "application/octet-stream", &file);
    let as_file = format!("{:#}", api.finish(&sent.unwrap()).unwrap_err());
    for refusal in [as_file, cli.refused(&["move", "near:c", "far:c"])] {
        assert!(refusal.contains("cannot store the ACL of rootfs/ping"), "{refusal}");
    }
    // The source learns of the failure before the target has removed its record.
    wait::until_true("nothing is left", Duration::from_secs(30), || Ok(api.instances()?.is_empty())).unwrap();
    assert_eq!(with_files(near, "ping", describe), original);

    cli.run(&["move", "near:c", "far:c", "--storage", "complete"]);
    let in_new_pool = format!("case $0 in */storage-pools/complete/*) {describe};; esac");
    assert_eq!(with_files(far, "ping", &in_new_pool), original);
    // The original of a copy stays, so the copy may lack what its pool cannot store.
    run(far, &format!("import {directory}/c.tar imported"));

    run(near, "storage volume create data v");
    run(near, &format!("storage volume file push {directory}/ping data v/tool"));
    with_files(near, "tool", &set);
    let refusal = cli.refused(&["storage", "volume", "move", "near:data/v", "far:data/v"]);
    assert!(refusal.contains("cannot store the ACL of"), "{refusal}");
    assert_eq!(with_files(near, "tool", "cat $0"), "program");
}
