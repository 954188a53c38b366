//! An instance that counts, alone in its cluster: where its parts are, and what it has written.

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use basalt_model::instance::Kind;
use basalt_tests::migration::owner;
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::{census, vms, wait};

use crate::migration::{attached, live, vm};

/// How much of a file is read to find its last line.
const TAIL: u64 = 4096;
const UUID_LENGTH: usize = 36;
/// Time between two looks at what it writes. Each copy stays for longer than that when it has ended.
const POLL: Duration = Duration::from_millis(5);
/// How long leftovers may stay: members look for them every 30 seconds.
const CLEANED: Duration = Duration::from_secs(45);

#[derive(Debug)]
pub(super) struct Subject<'a> {
    pub(super) bed: &'a Testbed,
    pub(super) kind: Kind,
    pub(super) id: String,
    /// What each of a container's other files contains.
    noise: Option<Vec<u8>>,
    /// Whether it has a storage volume: see [`attached`].
    has_volume: bool,
}

impl<'a> Subject<'a> {
    /// Finds the instance in its cluster, where it runs.
    pub(super) fn find(bed: &'a Testbed, kind: Kind) -> Result<Self> {
        let id = bed.nodes.iter().find_map(|node| census::guests(node).into_keys().next());
        let noise = (kind == Kind::Container).then(live::noise);
        let has_volume = bed.leader()?.api().instances()?.iter().any(|found| found["devices"]["data"].is_object());
        Ok(Subject { bed, kind, id: id.context("no guest runs")?, noise, has_volume })
    }

    pub(super) fn name(&self) -> &'static str {
        match self.kind {
            Kind::Container => "c",
            Kind::VirtualMachine => "v1",
        }
    }

    /// The directory of its engine on a node.
    pub(super) fn runtime(&self, node: &Node) -> PathBuf {
        let engine = match self.kind {
            Kind::Container => "lxc",
            Kind::VirtualMachine => "qemu",
        };
        node.dir.join(engine).join(&self.id)
    }

    /// The directory of its volume on a node, once that is complete.
    pub(super) fn volume(&self, node: &Node) -> PathBuf {
        node.dir.join("storage-pools/default/instances").join(&self.id)
    }

    /// The last line that it has saved on a node, read on the host; `None` if there is none.
    fn saved(&self, node: &Node) -> Option<String> {
        let (file, mark) = match self.kind {
            Kind::Container => (self.volume(node).join("rootfs/root/count"), ""),
            // Nobody can read its disk while it runs, but it says what it has saved.
            Kind::VirtualMachine => (self.runtime(node).join("console.log"), vm::SAVED),
        };
        let tail = tail(&file).ok()?;
        let whole = &tail[..=tail.rfind('\n')?];
        // A killed VM can leave part of a line, which the output of its next boot continues.
        let is_complete = |line: &&str| line.split_once(' ').is_some_and(|(_, run)| run.len() == UUID_LENGTH);
        whole.lines().rev().filter_map(|line| line.strip_prefix(mark)).find(is_complete).map(str::to_owned)
    }

    /// Follows what it saves on these nodes until that is `over`. Returns the first line that it sees, and the last one of each
    /// node: none of them may ever be lost. That also shows whether it has run on both nodes at the same time.
    pub(super) fn acknowledged(&self, nodes: [&Node; 2], over: &AtomicBool) -> Vec<String> {
        let mut first = None;
        let mut latest = [None, None];
        while !over.load(Ordering::Relaxed) {
            for (line, node) in latest.iter_mut().zip(nodes) {
                if let Some(newer) = self.saved(node) {
                    first = first.or_else(|| Some(newer.clone()));
                    *line = Some(newer);
                }
            }
            std::thread::sleep(POLL);
        }
        first.into_iter().chain(latest.into_iter().flatten()).collect()
    }

    /// Everything that it has written.
    pub(super) fn written(&self, through: &Node) -> Result<String> {
        match self.kind {
            Kind::Container => live::counted(&through.api()),
            Kind::VirtualMachine => vm::counted(through),
        }
    }

    /// Waits until it counts on at its `owner`. If it has ended, its user starts it again.
    pub(super) fn runs_on(&self, owner: &Node, through: &Node, has_ended: bool) -> Result<()> {
        let api = through.api();
        let mut before = None;
        vms::until(owner, self.name(), "it runs on", || {
            if has_ended && api.status(self.name())? != "Running" {
                api.act(self.name(), "start", false)?;
            }
            // Not by asking the guest: each call takes a second of an emulated processor.
            let now = self.saved(owner).context("it has saved nothing there")?;
            Ok((now != *before.get_or_insert_with(|| now.clone())).then_some(()))
        })
    }

    /// Waits until its members have cleaned up: one of them has the instance, and no other one anything of it.
    pub(super) fn is_alone(&self) -> Result<()> {
        let begun = Instant::now();
        census::agree(self.bed, CLEANED)?;
        wait::until_true("nothing else is left of the move", CLEANED.saturating_sub(begun.elapsed()), || {
            let api = self.bed.leader()?.api();
            let moves = api.get("/1.0/migrations")?;
            ensure!(moves.as_array().is_some_and(Vec::is_empty), "it continues: {moves}");
            let owner = owner(&api, self.name())?;
            for node in &self.bed.nodes {
                ensure!(census::is_clean(node), "{} has parts of its volume", node.name);
                let programs = census::programs(node, &self.id);
                ensure!(node.name == owner || programs.is_empty(), "{} runs {programs:?}", node.name);
            }
            Ok(true)
        })
    }

    /// Checks the files that it does not change, and that its storage volume has what it has `written`.
    pub(super) fn is_whole(&self, owner: &Node, written: &str) -> Result<()> {
        if self.has_volume {
            attached::check(owner, (&self.id, self.kind), written)?;
        }
        let Some(noise) = &self.noise else { return Ok(()) };
        for number in live::NOISE {
            let file = self.volume(owner).join(format!("rootfs/root/noise{number}"));
            let content = std::fs::read(&file).with_context(|| file.display().to_string())?;
            ensure!(content == *noise, "{} has changed", file.display());
        }
        Ok(())
    }
}

/// The end of a file.
pub(super) fn tail(path: &Path) -> Result<String> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL)))?;
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
