//! Scheduled backups: to a directory of another member and to an S3 store, while members are killed, replies are lost, keys
//! are wrong and the place is full. What is restored is what was saved.

#![allow(clippy::disallowed_methods, clippy::unwrap_used)] // runs commands as a user would; fails by panicking

mod files;
mod s3;

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{census, facility, image, require, wait};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};

/// Deadline for a run that begins again; two suites may share two cores.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Bytes of the large file: several parts of a backup.
const SIZE: usize = 24 << 20;
const NAS: &str = "/1.0/backup-targets/nas";

/// Mode and content of every file in a directory.
type Tree = BTreeMap<PathBuf, (u32, u32)>;

fn tree(directory: &Path) -> Tree {
    let mut found = Tree::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(next) = directories.pop() {
        for entry in std::fs::read_dir(&next).unwrap() {
            let path = entry.unwrap().path();
            let about = path.symlink_metadata().unwrap();
            let mut content = flate2::Crc::new();
            if about.is_dir() {
                directories.push(path.clone());
            } else if about.is_file() {
                content.update(&std::fs::read(&path).unwrap());
            }
            found.insert(path.strip_prefix(directory).unwrap().to_owned(), (about.mode(), content.sum()));
        }
    }
    found
}

/// An instance on a node with the fake driver, whose files the test changes from outside.
struct Subject {
    root: PathBuf,
    random: StdRng,
}

impl Subject {
    fn create(node: &Node, name: &str) -> Self {
        let before = census::of(node).unwrap().volumes;
        node.api().create(name, "", Some(&node.name), &Value::Null).unwrap();
        let subject = Self { root: new_root(node, &before), random: StdRng::seed_from_u64(11) };
        let mut large = vec![0; SIZE];
        StdRng::seed_from_u64(12).fill_bytes(&mut large);
        std::fs::create_dir_all(subject.root.join("etc")).unwrap();
        std::fs::write(subject.root.join("large"), large).unwrap();
        subject
    }

    /// Changes something small.
    fn change(&mut self) -> Tree {
        std::fs::write(self.root.join("etc/state"), self.random.next_u64().to_string()).unwrap();
        tree(&self.root)
    }
}

/// The root file system of the instance that this node has had since `before`.
fn new_root(node: &Node, before: &std::collections::BTreeSet<String>) -> PathBuf {
    let all = census::of(node).unwrap().volumes;
    let id = all.difference(before).next().expect("a new volume");
    let pools = std::fs::read_dir(node.dir.join("storage-pools")).unwrap();
    let mut roots = pools.map(|pool| pool.unwrap().path().join("instances").join(id).join("rootfs"));
    roots.find(|root| root.exists()).unwrap()
}

/// Runs `basalt` with these words.
fn run(node: &Node, line: &str) -> String {
    node.basalt(&line.split(' ').collect::<Vec<_>>()).unwrap()
}

fn refused(node: &Node, line: &str) -> String {
    let output = node.basalt_raw(&line.split(' ').collect::<Vec<_>>()).unwrap();
    assert!(!output.status.success(), "{line} did not fail");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Restores a backup on `node`, and returns the files. Deletes the instance again.
fn restored(node: &Node, target: &str, backup: &str) -> Tree {
    let before = census::of(node).unwrap().volumes;
    run(node, &format!("backup restore {target} {backup} copy --target {}", node.name));
    let found = tree(&new_root(node, &before));
    run(node, "delete copy");
    found
}

/// Names of the backups of `a`, oldest first.
fn backups(node: &Node, target: &str) -> Vec<String> {
    let list = run(node, &format!("backup list {target} a --format csv"));
    list.lines().map(|line| line.split(',').next().unwrap().to_owned()).collect()
}

/// Backups whose data is in a directory, whole or not.
fn with_data(safe: &Path) -> Vec<PathBuf> {
    let inside = |directory: PathBuf| {
        let entries =
            std::fs::read_dir(directory).map(|all| all.map(|entry| entry.unwrap().path()).collect::<Vec<_>>());
        entries.unwrap_or_default()
    };
    inside(safe.join("data")).into_iter().flat_map(inside).collect()
}

/// Unless all parts were read in time, the error names the member and the next step.
fn kill_the_target_during_a_restore(node: &Node, target: &Node) {
    let all = node.api().get(&format!("{NAS}/backups")).unwrap();
    let newest = all.as_array().unwrap().last().unwrap().as_str().unwrap();
    let begun = node.api().call("POST", &format!("{newest}?target={}", node.name), &json!({"name": "cut"})).unwrap();
    target.restart().unwrap();
    match node.api().timeout(TIMEOUT).finish(&begun) {
        Ok(_) => drop(run(node, "delete cut")),
        Err(error) => {
            let text = format!("{error:#}");
            assert!(text.contains(&format!("member {}", target.name)) && !text.contains("rustls"), "{text}");
            assert!(text.contains("Nothing was created: try again"), "{text}");
        }
    }
    assert!(!run(node, "list -c n --format csv").contains("cut"));
}

#[test]
fn a_directory_of_another_member() {
    require!(facility::testbed());
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), keys.path().display().to_string()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::fake(3) }).unwrap();
    let [one, two, other] = &bed.nodes[..] else { panic!("three nodes") };
    let safe = bed.dir().join("safe");
    let key = keys.path().join("nas.key");
    let create = format!("backup target create nas dir path={} --target {}", safe.display(), two.name);
    assert!(refused(one, &create).contains("basalt backup key"), "it says how to begin");
    run(one, &format!("backup key {}", key.display()));
    assert!(refused(one, &create).contains("there is no directory"), "its disk may not be mounted yet");
    std::fs::create_dir(&safe).unwrap();
    run(one, &create);

    let mut subject = Subject::create(one, "a");
    let mut states = vec![subject.change()];
    run(other, "backup run nas a");
    states.push(subject.change());
    run(other, "backup run nas a");
    let size =
        |at: usize| other.api().get(&format!("{NAS}/backups?recursion=1")).unwrap()[at]["size"].as_u64().unwrap();
    assert!(size(0) > SIZE as u64 && size(1) < SIZE as u64 / 100, "the second one has only the changes");

    // Otherwise, manual backups are all kept.
    run(other, "backup target set nas keep.daily=0");
    // Whichever member is killed in the middle, the backup is made, and nothing else is left.
    for killed in [one, two] {
        states.push(subject.change());
        // Everything has to be sent again.
        std::fs::rename(subject.root.join("large"), subject.root.join(format!("for-{}", killed.name))).unwrap();
        std::fs::copy(subject.root.join(format!("for-{}", killed.name)), subject.root.join("large")).unwrap();
        *states.last_mut().unwrap() = tree(&subject.root);
        let before = with_data(&safe).len();
        let begun = other.api().call("POST", &format!("{NAS}/backups"), &json!({"name": "a"})).unwrap();
        wait::until_true("the first part is there", TIMEOUT, || Ok(with_data(&safe).len() > before)).unwrap();
        killed.restart().unwrap();
        other.api().timeout(TIMEOUT).finish(&begun).unwrap();
        assert_eq!(
            (with_data(&safe).len(), backups(other, "nas").len()),
            (2, 2),
            "the first of the day, and the newest"
        );
    }
    for (state, backup) in [&states[0], &states[states.len() - 1]].into_iter().zip(backups(other, "nas")) {
        assert!(restored(two, "nas", &backup) == *state, "{backup}");
    }

    kill_the_target_during_a_restore(one, two);

    // Each member has the key that it has now.
    let right = std::fs::read(&key).unwrap();
    std::fs::write(&key, "0".repeat(64)).unwrap();
    assert!(refused(other, "backup run nas a").contains("another key"));
    let is_reported = || Ok(run(other, "warning list").contains("Backup failure"));
    wait::until_true("there is a warning", TIMEOUT, is_reported).unwrap();
    std::fs::write(&key, right).unwrap();

    // Only the newest one, and the whole one that it builds on.
    run(other, "backup target set nas keep.daily=0 keep.weekly=0 keep.monthly=0");
    let last = subject.change();
    run(other, "backup run nas a");
    assert_eq!((backups(other, "nas").len(), with_data(&safe).len()), (2, 2));
    assert!(restored(one, "nas", "a") == last);

    // The backups outlive the target, and the instance.
    run(other, "delete --force a");
    run(other, "backup target delete nas");
    run(one, &create);
    assert!(restored(one, "nas", "a") == last);

    // A target that is in use outlives its member.
    run(one, "profile set default backups.target=nas");
    let elsewhere = format!("backup target create nas dir path={} --target {}", safe.display(), other.name);
    assert!(refused(one, &elsewhere).contains("already exists"));
    let remove = format!("cluster remove --force {}", two.name);
    assert!(refused(one, &remove).contains("still answers"));
    two.stop().unwrap();
    run(one, &remove);
    let says_what_to_do = || Ok(refused(one, "backup list nas").contains("basalt backup target create nas"));
    wait::until_true("the error says what to do", TIMEOUT, says_what_to_do).unwrap();
    run(one, &elsewhere);
    assert!(restored(one, "nas", "a") == last);
}

#[test]
fn a_trial_restore_boots_the_container() {
    require!(facility::containers());
    let keys = tempfile::tempdir().unwrap();
    let arguments = vec!["--backup-keys".to_owned(), keys.path().display().to_string()];
    let bed = Testbed::cluster(&Options { arguments, ..Options::real(1) }).unwrap();
    let node = &bed.nodes[0];
    let safe = bed.dir().join("safe");
    let file = bed.dir().join("busybox.tar.gz");
    image::busybox(&file).unwrap();
    run(node, &format!("image import {} --alias busybox", file.display()));
    std::fs::create_dir(&safe).unwrap();
    run(node, &format!("backup key {}", keys.path().join("nas.key").display()));
    run(node, &format!("backup target create nas dir path={}", safe.display()));
    run(node, "launch busybox c1 -c backups.target=nas");
    run(node, "storage volume create default data");
    run(node, "storage volume attach default data c1 /srv");
    let begun = UNIX_EPOCH.elapsed().unwrap().as_secs() + 1;
    wait::until_true("it is older than its backup", TIMEOUT, || Ok(UNIX_EPOCH.elapsed()?.as_secs() >= begun)).unwrap();
    run(node, "backup run nas c1");
    let metric = |name: &str| {
        let page = node.api().call("GET", "/1.0/metrics", &Value::Null).unwrap().bytes;
        let page = String::from_utf8(page).unwrap();
        page.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<u64>().ok())
    };
    let verified = || metric(r#"basalt_backup_verified{target="nas"}"#);
    let reported = |wanted| wait::until_true("the metric", TIMEOUT, || Ok(verified() == Some(wanted))).unwrap();
    let tried = run(node, "backup verify nas");
    assert!(tried.contains("Backup c1/20") && tried.contains("with default/data"), "{tried}");
    assert_eq!(run(node, "backup list nas").matches("m ago").count(), 2);
    assert_eq!(node.api().instances().unwrap().len(), 1, "nothing is left of the trial");
    reported(1);
    let last = || metric(r#"basalt_backup_last_success_timestamp_seconds{name="c1",project="default",target="nas"}"#);
    let counts = |wanted: bool| {
        let is_reported = || Ok(last().is_some_and(|last| (last >= begun) == wanted));
        wait::until_true("the metric has the last good backup", TIMEOUT, is_reported).unwrap();
    };
    counts(true);

    // A bit of the disk has changed.
    let part = with_data(&safe)[0].join("c000000");
    let mut content = std::fs::read(&part).unwrap();
    let middle = content.len() / 2;
    content[middle] ^= 1;
    std::fs::write(&part, content).unwrap();
    assert!(refused(node, "backup verify nas").contains("damaged"));
    assert_eq!(node.api().instances().unwrap().len(), 1, "nothing is left of the trial");
    reported(0);
    assert!(!run(node, "storage volume list default").contains("verify-"));
    let listed = run(node, "backup list nas");
    assert!(listed.contains("DAMAGED") && listed.contains("never"), "there is no good backup: {listed}");
    counts(false);
    let shows = |summary: &str, level: u64| {
        let is_shown = || Ok(run(node, "info c1").contains(&format!("Backups: {summary}")));
        wait::until_true("the verdict is shown", TIMEOUT, is_shown).unwrap();
        assert_eq!(run(node, "list -c nB -f csv").trim(), format!("c1,{}", summary.to_uppercase()));
        let listed: Value = serde_json::from_str(&run(node, "list -f json")).unwrap();
        assert_eq!(listed[0]["protection"]["backup"]["summary"], summary);
        assert_eq!(metric(r#"basalt_instance_protection{kind="backup",name="c1",project="default"}"#), Some(level));
        assert!(run(node, "backup target list").contains("1 DAMAGED"));
        assert_eq!(metric(r#"basalt_backup_target_verdict{target="nas"}"#), Some(3));
    };
    shows("Damaged", 3);
    run(node, "backup run nas c1");
    counts(true);
    shows("Partly damaged", 2);
    let listed = run(node, "backup list nas");
    assert!(listed.matches("DAMAGED").count() == 1 && !listed.contains("never"), "{listed}");
    run(node, "backup restore nas c1 again");
}
