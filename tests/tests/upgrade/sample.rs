//! Unpacks the stored state of a release, and starts today's agent on it.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::ensure;
use basalt_tests::api::Api;
use basalt_tests::testbed::{self, Options, Testbed};
use basalt_tests::{host, wait};

use super::{Release, SOON, release_file, text};

/// Where the agent finds the state directory.
#[derive(Clone, Copy)]
pub(super) enum Place {
    /// At `/var/lib/basalt`, where it was written.
    Original,
    Moved,
}

/// Unpacks the stored state into a new directory of the testbed, and returns that.
pub(super) fn unpack(release: &Release, bed: &Testbed, name: &str) -> PathBuf {
    let directory = bed.dir().join(name);
    std::fs::create_dir(&directory).unwrap();
    let tar = ["tar", "--zstd", "--numeric-owner", "--xattrs", "--acls", "-xf"];
    host::run(&[&tar[..], &[text(&release_file(release.revision, "state.tar.zst")), "-C", text(&directory)]].concat())
        .unwrap();
    directory
}

/// The directory of the pool in an unpacked state.
pub(super) fn pool(unpacked: &Path) -> PathBuf {
    unpacked.join("basalt/storage-pools/default")
}

/// An agent that runs on a stored state.
pub(super) struct Sample {
    pub(super) bed: Testbed,
    pub(super) api: Api,
    /// The copy of the state that the agent uses.
    pub(super) used: PathBuf,
    /// A copy that nothing changes.
    pub(super) reference: PathBuf,
}

impl Sample {
    pub(super) fn open(release: &Release, place: Place) -> Self {
        let bed = Testbed::unstarted(&Options::real(1)).unwrap();
        let node = &bed.nodes[0];
        let reference = unpack(release, &bed, "reference");
        let used = unpack(release, &bed, "used");
        // In this node's mount namespace only.
        let bind = |from: &Path, to: &str| {
            assert!(node.inside(Path::new("mount")).args(["--bind", text(from), to]).status().unwrap().success());
        };
        if release.has_volumes {
            bind(&used.join("backups"), "/mnt");
        }
        let in_node = match place {
            Place::Original => {
                // Last, as this hides the directory of the testbed.
                bind(&used, "/var/lib");
                Path::new("/var/lib")
            }
            Place::Moved => used.as_path(),
        };
        let mut agent = node.inside(testbed::basaltd());
        agent.args(["--listen", "127.0.0.1:8443", "--cgroup-prefix", &node.cgroup]);
        agent.arg("--state-dir").arg(in_node.join("basalt")).arg("--backup-keys").arg(in_node.join("keys"));
        let log = std::fs::OpenOptions::new().create(true).append(true).open(node.log()).unwrap();
        // The agent is killed with the testbed's processes.
        let mut agent = agent.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        let api = Api::new(used.join("basalt/unix.socket"));
        wait::until_true("the agent lists the instances", SOON, || {
            ensure!(agent.try_wait()?.is_none(), "it ended");
            Ok(!api.instances()?.is_empty())
        })
        .unwrap();
        Self { bed, api, used, reference }
    }

    /// Runs today's client with the words of this line, and returns what it prints.
    pub(super) fn basalt(&self, line: &str) -> String {
        let mut client = Command::new(testbed::basalt());
        let done = client.env("BASALT_DIR", self.used.join("basalt")).args(line.split(' ')).output().unwrap();
        assert!(done.status.success(), "basalt {line}: {}", String::from_utf8_lossy(&done.stderr));
        String::from_utf8(done.stdout).unwrap()
    }
}
