//! Live migrations of a VM between two nodes, and of a copy of it between two bare QEMUs with TLS. Both use multifd with
//! two channels, and QEMU's trace gives the times. The VM that is not measured is paused.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use basalt_tests::testbed::{Node, Options, Testbed};
use basalt_tests::{facility, host, migration, wait};
use serde_json::json;

use super::bare::{Bare, Line, Original};
use super::console::Console;
use super::turns;
use crate::trace::{between, last};
use crate::{Report, Sample, Target, repeats};

const NAME: &str = "v1";
const ROUNDS: usize = repeats(8);
const TRACE: &str = "raw.qemu=-msg timestamp=on -trace runstate_set -trace migrate_set_state";
/// Limits a node's link to 100 Mbit/s.
const SLOW: &str = "tc qdisc add dev eth0 root tbf rate 100mbit burst 256k latency 50ms";
/// Fills 512 MiB of the guest's memory with random pages, and notes their checksum.
const FILL: &str = "mkdir /m && mount -t tmpfs -o size=600m m /m && cd /m && head -c 4194304 /dev/urandom >r && \
                    for i in $(seq 128); do cat r; done >full && md5sum r >sum";
/// Also checks that the writer has run, and still does.
const CHECK: &str = "rm w && sleep 3 && [ -s w ] && tail -c 4194304 full >r && md5sum -c sum";
/// Each load: its name, the command that starts it, and the downtime limit of bare QEMU in milliseconds.
const LOADS: [(&str, &str, u64); 2] = [
    ("idle", "true", 30),
    ("writing", "(while dd if=full of=w bs=1M count=16 conv=notrunc 2>/dev/null; do sleep 0.1; done &)", 300),
];

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("live migration beside bare QEMU: two nodes, `dir` pools");
    if let Some(why) = facility::live_migration() {
        report.skip("live migration", &why);
        return Ok(());
    }
    let bed = Testbed::cluster(&Options::real(2))?;
    let node = &bed.nodes[0];
    let api = bed.nodes[0].api().timeout(migration::BOOT);
    // Without an interface, which only one of the two could have.
    let options = ["--no-profiles", "-s", "default", "-c", TRACE];
    migration::launch_vm(&bed, NAME, node, &[&options[..], &migration::SMALL, &["-climits.memory=768MiB"]].concat())?;
    node.basalt(&["config", "set", "cluster.migration_channels=2"])?;
    super::remark_on_accelerator(report, node);
    let first = Original::of(node)?;
    let volume = bed.dir().join("bare-volume");
    api.act(NAME, "stop", true)?;
    host::run(&["cp", "-a", &first.volume.to_string_lossy(), &volume.to_string_lossy()])?;
    api.act(NAME, "start", false)?;
    let mut ours = Moves::default();
    Console::after_boot(&first.directory)?;
    compress(report, &bed, &mut ours)?;
    let mut theirs = Twin::start(&bed, &first, &volume)?;
    Console::open(&Original::of(ours.node(&bed))?.directory)?.run(FILL)?;
    Console::after_boot(&theirs.directory())?.run(FILL)?;
    for (load, command, limit) in LOADS {
        for directory in [Original::of(ours.node(&bed))?.directory, theirs.directory()] {
            Console::open(&directory)?.run(command)?;
        }
        for is_ours in turns(ROUNDS) {
            if is_ours {
                theirs.vm.run("stop", json!({}))?;
                ours.migrate(&bed)?;
                theirs.vm.run("cont", json!({}))?;
            } else {
                api.act(NAME, "freeze", false)?;
                theirs.migrate(limit)?;
                api.act(NAME, "unfreeze", false)?;
            }
        }
        compare(report, load, [&mut ours, &mut theirs.moves].map(|moves| std::mem::take(&mut moves.times)));
    }
    [Original::of(ours.node(&bed))?.directory, theirs.directory()]
        .iter()
        .try_for_each(|at| Console::open(at)?.run(CHECK))
}

/// Migrates the VM as it has booted over a slow link, with and without compression.
fn compress(report: &mut Report, bed: &Testbed, ours: &mut Moves) -> Result<()> {
    let on_nodes = |command: &str| {
        let run =
            |node: &Node| host::run(&["nsenter", &format!("--net=/run/netns/{}", node.netns), "sh", "-c", command]);
        bed.nodes.iter().try_for_each(|node| run(node).map(drop))
    };
    on_nodes(SLOW)?;
    let mut rates = Vec::new();
    for is_on in [true, false] {
        bed.nodes[0].basalt(&["config", "set", &format!("cluster.transfer_compression={is_on}")])?;
        ours.migrate(bed)?;
        rates.push(std::mem::take(&mut ours.times).rates);
    }
    let figure = "booted VM, memory transfer at 100 Mbit/s, compressed";
    report.ratio((figure, "MiB/s"), &rates[0], ("uncompressed", &rates[1]), None);
    on_nodes("tc qdisc del dev eth0 root")
}

fn compare(report: &mut Report, load: &str, [ours, theirs]: [Times; 2]) {
    let figure = format!("{load} VM, memory transfer");
    report.ratio((&figure, "MiB/s"), &ours.rates, ("bare QEMU", &theirs.rates), Target::AtLeast(0.95));
    let target = |most| (load == "idle").then_some(Target::AtMost(most));
    report.check(&format!("{load} VM, paused"), &ours.pauses, "ms", target(60.0));
    report.note(&format!("{load} VM, paused, QEMU's own part"), &ours.engine, "ms");
    report.note(&format!("{load} VM, paused, bare QEMU"), &theirs.pauses, "ms");
    let more = Sample(ours.pauses.0.iter().map(|pause| pause - theirs.pauses.median()).collect());
    report.check(&format!("{load} VM, paused, beyond bare"), &more, "ms", target(30.0));
}

#[derive(Debug, Default)]
struct Times {
    /// The guest's 768 MiB, divided by the time from the first page until it runs on the target.
    rates: Sample,
    pauses: Sample,
    /// The part of our pauses in which QEMU stops the VM, sends the rest and loads it at the target.
    engine: Sample,
}

/// The migrations of one VM, back and forth.
#[derive(Debug, Default)]
struct Moves {
    count: usize,
    times: Times,
}

impl Moves {
    fn node<'a>(&self, bed: &'a Testbed) -> &'a Node {
        &bed.nodes[self.count % 2]
    }

    /// Migrates our VM.
    fn migrate(&mut self, bed: &Testbed) -> Result<()> {
        let from = self.node(bed);
        let to = &bed.nodes[(self.count + 1) % 2];
        // A VM that has just moved cannot release its vsock device.
        migration::wait_for_agent(from, NAME)?;
        // The source removes its log.
        let log = File::open(Original::of(from)?.directory.join("qemu.log")).context("QEMU's log")?;
        migration::relocate(&from.api().timeout(migration::BOOT), NAME, &to.name, None)?;
        let sent = self.add(log, &Original::of(to)?.directory)?;
        let stop = between(last(&sent, "(finish-migrate)")?, last(&sent, "new state pre-switchover")?);
        let rest = between(last(&sent, "new state device")?, last(&sent, "new state completed")?);
        self.times.engine.push_time(stop + rest);
        Ok(())
    }

    /// Counts a migration, given the log of its source and the runtime directory of its target. Returns that log.
    fn add(&mut self, mut source: File, target: &Path) -> Result<String> {
        let ran = wait::until("the VM runs on the target", migration::BOOT, || {
            Ok(Some(last(&std::fs::read_to_string(target.join("qemu.log"))?, "(running)")?))
        })?;
        let mut sent = String::new();
        source.read_to_string(&mut sent).context("QEMU's log at the source")?;
        self.times.rates.push(768.0 / between(last(&sent, "new state active")?, ran).as_secs_f64());
        self.times.pauses.push_time(between(last(&sent, "(finish-migrate)")?, ran));
        self.count += 1;
        Ok(sent)
    }
}

/// The copy of our VM in bare QEMU. Source and target share its disk.
struct Twin<'a> {
    bed: &'a Testbed,
    /// For each node.
    lines: [Line; 2],
    vm: Bare,
    moves: Moves,
}

impl<'a> Twin<'a> {
    fn start(bed: &'a Testbed, original: &Original, volume: &Path) -> Result<Self> {
        let keys = bed.dir().join("bare-keys");
        std::fs::create_dir(&keys)?;
        std::fs::write(keys.join("keys.psk"), format!("qemu:{}\n", uuid::Uuid::new_v4().simple()))?;
        // With a pre-shared key, GnuTLS would choose ChaCha20, which is much slower than the AES of our side.
        let options = format!("dir={},priority=NORMAL:-CIPHER-ALL:+AES-128-GCM", keys.display());
        let credentials = |end| format!("tls-creds-psk,id={end},endpoint={end},{options}");
        let lines = [0, 1].map(|at| {
            let line = original.line(&bed.dir().join(format!("bare-{at}"))).moved(&original.volume, volume);
            line.without_vsock().with(&["-object", &credentials("client"), "-object", &credentials("server")])
        });
        Ok(Twin { bed, vm: lines[0].start(&bed.nodes[0])?, lines, moves: Moves::default() })
    }

    fn directory(&self) -> PathBuf {
        self.lines[self.moves.count % 2].directory.clone()
    }

    fn migrate(&mut self, limit: u64) -> Result<()> {
        let next = (self.moves.count + 1) % 2;
        let line = self.lines[next].clone().with(&["-incoming", "defer"]);
        let node = &self.bed.nodes[next];
        let mut target = line.start(node)?;
        let uri = format!("tcp:{}:{}", node.address, 4400 + self.moves.count);
        target.run("migrate-set-parameters", json!({"tls-creds": "server"}))?;
        let multifd = json!({"capabilities": [{"capability": "multifd", "state": true}]});
        target.run("migrate-set-capabilities", multifd.clone())?;
        self.vm.run("migrate-set-capabilities", multifd)?;
        target.run("migrate-incoming", json!({"uri": uri}))?;
        let converge = json!({"capabilities": [{"capability": "auto-converge", "state": true}]});
        self.vm.run("migrate-set-capabilities", converge)?;
        let parameters = json!({"tls-creds": "client", "max-bandwidth": 1u64 << 34, "downtime-limit": limit});
        self.vm.run("migrate-set-parameters", parameters)?;
        self.vm.run("migrate", json!({"uri": uri}))?;
        self.moves.add(File::open(self.directory().join("qemu.log"))?, &line.directory)?;
        self.vm = target;
        Ok(())
    }
}
