//! Refreshes between two clusters.

use basalt_tests::compat::{Cli, Client};
use basalt_tests::testbed::{Options, Testbed};
use basalt_tests::{facility, require};

use super::run;

/// A snapshot offers no snapshots, which does not mean that its instance or volume has none.
#[test]
fn a_refresh_from_a_snapshot_of_another_cluster_keeps_the_snapshots_of_the_copy() {
    require!(facility::testbed());
    let bed = Testbed::start(&Options::fake(2)).unwrap();
    let [near, far] = &bed.nodes[..] else { panic!("two nodes") };
    let cli = Cli::new(Client::Basalt, &bed).unwrap();
    for (node, remote) in [(near, "near"), (far, "far")] {
        node.init().unwrap();
        let token = run(node, "trust token client");
        cli.run(&["remote", "add", remote, token.split_whitespace().last().unwrap()]);
    }
    run(near, "create c --empty");
    run(near, "storage volume create default v");
    let note = bed.dir().join("note");
    for (prefix, object, remote_object) in [("", "c", "c"), ("storage volume ", "default v", "default/v")] {
        let copy = |source: &str| {
            let line = format!("{prefix}copy near:{source} far:{remote_object} --refresh");
            cli.run(&line.split(' ').collect::<Vec<_>>());
        };
        let content = || run(far, &format!("{prefix}file pull {object}/note -"));
        let snapshots = || run(far, &format!("{prefix}snapshot list {object} --format csv")).lines().count();
        for text in ["early", "late"] {
            std::fs::write(&note, text).unwrap();
            run(near, &format!("{prefix}file push {} {object}/note", note.display()));
            run(near, &format!("{prefix}snapshot create {object} {text}"));
        }
        copy(remote_object);
        run(far, &format!("{prefix}snapshot create {object} own"));
        assert_eq!(content(), "late");

        copy(&format!("{remote_object}/early"));
        assert_eq!(content(), "early");
        assert_eq!(snapshots(), 3, "{object}");

        copy(remote_object);
        assert_eq!(content(), "late");
        assert_eq!(snapshots(), 2, "{object} has exactly those of its source");
    }
}
