//! A seeded sequence of copies, imports, restores and moves of real containers. Each new instance has the bytes and the
//! filters that were saved, and what it writes changes no other instance.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;

use basalt_tests::migration::import_busybox;
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, require};
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::{run, start};

/// The first container. It has a file on each kind of disk: its root, a volume of its own, a volume of its profile, and a
/// directory of the host.
const ORIGINAL: &str = "original";
const ROOT_FILE: &str = "/root/note";
const HOST_FILE: &str = "/host/note";
const FILES: &str = "/root/note /data/note /logs/note /host/note";
const FILTERS: [(&str, &str); 2] = [("security.acls", "closed"), ("security.mac_filtering", "true")];
const MAX_INSTANCES: usize = 3;

#[derive(Debug, Clone, Copy)]
enum Operation {
    Copy,
    CopyOfSnapshot,
    /// The snapshot of a copy was taken while its devices referred to the disks of the source.
    CopyAndRestoreSnapshot,
    Import,
    RestoreBackup,
    CopyAndMove,
}

const OPERATIONS: [Operation; 6] = [
    Operation::Copy,
    Operation::CopyOfSnapshot,
    Operation::CopyAndRestoreSnapshot,
    Operation::Import,
    Operation::RestoreBackup,
    Operation::CopyAndMove,
];

/// The content of a container's files, by path.
type Files = BTreeMap<String, String>;

struct Sequence<'a> {
    bed: &'a Testbed,
    node: &'a Node,
    random: StdRng,
    expected: BTreeMap<String, Files>,
    /// What has happened, for a failure.
    history: Vec<String>,
}

impl<'a> Sequence<'a> {
    fn begin(bed: &'a Testbed, seed: u64) -> Self {
        let node = &bed.nodes[0];
        let member = &node.name;
        let host_directory = bed.dir().join("host");
        std::fs::create_dir(&host_directory).unwrap();
        std::fs::write(host_directory.join("note"), "0").unwrap();
        std::fs::set_permissions(host_directory.join("note"), PermissionsExt::from_mode(0o666)).unwrap();
        import_busybox(bed).unwrap();
        for line in [
            "network acl create closed".to_owned(),
            format!("storage volume create default data --target {member}"),
            format!("storage volume create default logs --target {member}"),
            "profile device add default logs disk pool=default source=logs path=/logs".to_owned(),
            format!("create busybox {ORIGINAL} --target {member}"),
            format!("config device add {ORIGINAL} data disk pool=default source=data path=/data"),
            format!("config device add {ORIGINAL} host disk source={} path=/host", host_directory.display()),
            format!("start {ORIGINAL}"),
        ] {
            run(node, &line);
        }
        let files = FILES.split(' ').map(|path| (path.to_owned(), "0".to_owned())).collect();
        let expected = BTreeMap::from([(ORIGINAL.to_owned(), files)]);
        let history = vec![format!("seed {seed}")];
        let sequence = Sequence { bed, node, random: StdRng::seed_from_u64(seed), expected, history };
        sequence.exec(ORIGINAL, &format!("for file in {FILES}; do echo -n 0 > $file; done"));
        sequence
    }

    fn run(&mut self, line: String) {
        let result = self.node.basalt(&line.split(' ').collect::<Vec<_>>());
        self.history.push(line);
        result.unwrap_or_else(|error| panic!("{error:#}: {:#?}", self.history));
    }

    fn exec(&self, instance: &str, script: &str) -> String {
        self.node.basalt(&["exec", instance, "--", "sh", "-ec", script]).unwrap()
    }

    /// Appends to each file of an instance. It does so in place, which also reveals a shared inode.
    fn write(&mut self, instance: &str) {
        let text = format!(",{}", self.history.len());
        self.history.push(format!("{instance} writes {text}"));
        self.exec(instance, &format!("for file in {FILES}; do [ ! -f $file ] || echo -n {text} >> $file; done"));
        for content in self.expected.get_mut(instance).unwrap().values_mut() {
            content.push_str(&text);
        }
    }

    fn check_all_files(&self) {
        let script = format!("for file in {FILES}; do [ ! -f $file ] || echo $file=$(cat $file); done");
        for (instance, expected) in &self.expected {
            let output = self.exec(instance, &script);
            let pairs = output.lines().filter_map(|line| line.split_once('='));
            let found: Files = pairs.map(|(path, content)| (path.to_owned(), content.to_owned())).collect();
            assert_eq!(&found, expected, "{instance}: {:#?}", self.history);
        }
    }

    fn filters(&self, instance: &str) -> Vec<(&'static str, &'static str)> {
        let shown = self.node.api().get(&format!("/1.0/instances/{instance}")).unwrap();
        let interface = &shown["expanded_devices"]["eth0"];
        assert_eq!(interface["type"], "nic", "{instance}: {:#?}", self.history);
        FILTERS.into_iter().filter(|(key, value)| interface[key] == *value).collect()
    }

    fn set_profile_filters(&mut self, filters: &[(&str, &str)]) {
        let pairs = FILTERS.map(|filter| {
            let (key, value) = filter;
            format!("{key}={}", if filters.contains(&filter) { value } else { "" })
        });
        self.run(format!("profile device set default eth0 {}", pairs.join(" ")));
    }

    fn pick_member(&mut self) -> &'a str {
        &self.bed.nodes[self.random.random_range(0..self.bed.nodes.len())].name
    }

    /// Makes the stopped instance `new` of `source`, which writes in between if it is saved first. Returns the files that
    /// `new` must have.
    fn derive(&mut self, operation: Operation, source: &str, new: &str) -> Files {
        let saved = self.expected[source].clone();
        let member = self.pick_member();
        match operation {
            Operation::Copy => self.run(format!("copy {source} {new} --target {member}")),
            Operation::CopyOfSnapshot => {
                self.run(format!("snapshot create {source} for-{new} --with-volumes"));
                self.write(source);
                self.run(format!("copy {source}/for-{new} {new} --target {member}"));
            }
            Operation::CopyAndRestoreSnapshot => {
                self.run(format!("snapshot create {source} for-{new}"));
                self.write(source);
                self.run(format!("copy {source} {new} --target {member}"));
                self.run(format!("snapshot restore {new} for-{new}"));
                let mut files = self.expected[source].clone();
                files.insert(ROOT_FILE.to_owned(), saved[ROOT_FILE].clone());
                return files;
            }
            Operation::Import => {
                let file = self.bed.dir().join(format!("{new}.tar")).display().to_string();
                self.run(format!("export {source} {file} --compression none --instance-only"));
                self.write(source);
                self.set_profile_filters(&[]);
                self.run(format!("import {file} {new} --target {member}"));
            }
            Operation::RestoreBackup => {
                self.run(format!("backup run nas {source}"));
                self.write(source);
                self.set_profile_filters(&[]);
                self.run(format!("backup restore nas {source} {new} --target {member}"));
            }
            Operation::CopyAndMove => {
                self.run(format!("copy {source} {new} --target {member}"));
                let other = self.bed.nodes.iter().find(|node| node.name != member).unwrap();
                self.run(format!("move {new} --target {}", other.name));
            }
        }
        saved
    }

    fn step(&mut self, operation: Operation) {
        let names: Vec<String> = self.expected.keys().cloned().collect();
        let source = &names[self.random.random_range(0..names.len())];
        let new = format!("c{}", self.history.len());
        let mut wanted = FILTERS.to_vec();
        wanted.shuffle(&mut self.random);
        wanted.truncate(self.random.random_range(1..=FILTERS.len()));
        self.set_profile_filters(&wanted);
        let saved_filters = self.filters(source);

        let mut files = self.derive(operation, source, &new);
        files.remove(HOST_FILE);
        self.expected.insert(new.clone(), files);
        self.run(format!("start {new}"));
        let filters = self.filters(&new);
        assert!(saved_filters.iter().all(|filter| filters.contains(filter)), "{filters:?}: {:#?}", self.history);
        self.write(&new);
        self.check_all_files();

        if self.expected.len() > MAX_INSTANCES {
            let earlier = names.iter().find(|name| *name != ORIGINAL).unwrap();
            self.run(format!("delete --force {earlier}"));
            self.expected.remove(earlier);
        }
    }
}

/// Each round has all operations, in another order.
fn run_sequence(storage: &str, seed: u64, rounds: usize) {
    let (bed, _keys) = start(Options { storage: storage.into(), ..Options::real(2) });
    let mut sequence = Sequence::begin(&bed, seed);
    for _ in 0..rounds {
        let mut operations = OPERATIONS;
        operations.shuffle(&mut sequence.random);
        for operation in operations {
            sequence.step(operation);
        }
    }
}

#[test]
fn a_new_instance_changes_no_byte_of_another() {
    require!(facility::containers());
    run_sequence("dir", 76, 1);
}

#[test]
#[ignore = "make deep"]
fn a_new_instance_changes_no_byte_of_another_in_long_sequences() {
    require!(facility::containers().or_else(facility::btrfs));
    for (storage, seed) in [("dir", 1), ("btrfs", 2)] {
        run_sequence(storage, seed, 3);
    }
}
