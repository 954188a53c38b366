//! Copies of a disk in a fake QEMU, which serves one client at a time like the real one.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use basalt_model::device::{DiskIo, DiskLimits};
use parking_lot::Mutex;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixListener;

use super::*;

/// Numbers of blocks.
type Blocks = BTreeSet<u32>;

/// What the fake has.
#[derive(Debug, Default)]
struct Fake {
    /// The bitmaps of the root node and of the second one.
    changed: Blocks,
    taken: Blocks,
    /// What the VM writes once the next copy has begun.
    writes: Blocks,
    /// What the target has received.
    copied: Blocks,
    nodes: BTreeMap<String, Value>,
    job: Option<&'static str>,
    /// Jobs do not end, unless their speed is no longer limited.
    hangs: bool,
    /// Why jobs fail.
    fails: Option<&'static str>,
    speed: Option<u64>,
}

impl Fake {
    fn answer(&mut self, message: &Value) -> Value {
        let command = message["execute"].as_str().unwrap();
        let arguments = &message["arguments"];
        let done = || json!({ "return": {} });
        match command {
            "blockdev-add" => {
                self.nodes.insert(arguments["node-name"].as_str().unwrap().to_owned(), arguments.clone());
                done()
            }
            "blockdev-del" => match self.nodes.remove(arguments["node-name"].as_str().unwrap()) {
                Some(_) => done(),
                None => json!({ "error": { "class": "GenericError", "desc": "Failed to find node" } }),
            },
            "add-fd" => json!({ "return": { "fdset-id": 3, "fd": 20 } }),
            "transaction" => {
                arguments["actions"].as_array().unwrap().iter().for_each(|action| self.act(action));
                done()
            }
            "blockdev-backup" => {
                // The VM's writes would wait for a copy of its own node.
                assert_eq!(
                    (&arguments["device"], &arguments["bitmap"]),
                    (&json!(SECOND_ROOT_NODE), &json!(DIRTY_BITMAP_NAME))
                );
                assert_eq!(self.job, None);
                (self.job, self.speed) = (Some("running"), arguments["speed"].as_u64());
                self.hangs &= self.speed.is_some();
                self.changed.append(&mut self.writes);
                done()
            }
            "block-job-set-speed" => {
                assert_eq!((&arguments["device"], self.job.is_some()), (&json!(TARGET_ROOT_NODE), true));
                self.hangs &= arguments["speed"] != 0;
                done()
            }
            "query-jobs" => {
                let jobs: Vec<Value> = self.job.iter().map(|status| self.show(status)).collect();
                if self.job == Some("running") && !self.hangs {
                    self.end();
                }
                json!({ "return": jobs })
            }
            "job-cancel" => {
                self.job = Some("concluded");
                done()
            }
            "job-dismiss" => {
                assert_eq!(self.job.take(), Some("concluded"));
                done()
            }
            _ => done(),
        }
    }

    fn act(&mut self, action: &Value) {
        let kind = action["type"].as_str().unwrap();
        let data = &action["data"];
        let root = json!({ "node": "incus_root", "name": DIRTY_BITMAP_NAME });
        match kind {
            "block-dirty-bitmap-merge" => {
                assert_eq!((&data["node"], &data["bitmaps"]), (&json!(SECOND_ROOT_NODE), &json!([root])));
                self.taken.extend(&self.changed);
            }
            "block-dirty-bitmap-clear" => {
                assert_eq!(data, &root);
                self.changed.clear();
            }
            _ => panic!("{kind}"),
        }
    }

    fn show(&self, status: &str) -> Value {
        let mut job = json!({ "id": TARGET_ROOT_NODE, "type": "backup", "status": status });
        if status == "concluded"
            && let Some(why) = self.fails
        {
            job["error"] = why.into();
        }
        job
    }

    fn end(&mut self) {
        self.job = Some("concluded");
        if self.fails.is_none() {
            self.copied.append(&mut self.taken);
        }
    }
}

async fn serve(listener: &UnixListener, fake: &Mutex<Fake>) -> Infallible {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        // A client may leave at any moment.
        let _ = stream.write_all(b"{\"QMP\": {}}\r\n").await;
        let mut line = String::new();
        while stream.read_line(&mut line).await.is_ok_and(|length| length > 0) {
            let Ok(message) = serde_json::from_str(&line) else { break };
            let answer = fake.lock().answer(&message);
            let _ = stream.write_all(format!("{answer}\r\n").as_bytes()).await;
            line.clear();
        }
    }
}

/// Does the `work` with the fake at `socket`.
async fn served<T>(socket: &Path, fake: &Mutex<Fake>, work: impl Future<Output = T>) -> T {
    let listener = UnixListener::bind(socket).unwrap();
    tokio::select! {
        done = work => done,
        never = serve(&listener, fake) => match never {},
    }
}

fn blocks(numbers: &[u32]) -> Blocks {
    numbers.iter().copied().collect()
}

#[tokio::test]
async fn what_is_written_during_a_copy_is_in_the_next_one() {
    let directory = tempfile::tempdir().unwrap();
    let changes = IncrementalCopy { qmp_socket: directory.path().join("qmp.sock"), device: ROOT_DEVICE_NAME.into() };
    let fake = Mutex::new(Fake { changed: blocks(&[1, 2]), writes: blocks(&[2, 3]), ..Fake::default() });
    let work = async {
        changes.copy_dirty_blocks(Some(7)).await.unwrap().unwrap();
        {
            let fake = fake.lock();
            assert_eq!((&fake.copied, &fake.changed, fake.speed), (&blocks(&[1, 2]), &blocks(&[2, 3]), Some(7)));
        }
        changes.copy_dirty_blocks(None).await.unwrap().unwrap();
        let fake = fake.lock();
        assert_eq!((&fake.copied, &fake.changed, fake.speed), (&blocks(&[1, 2, 3]), &blocks(&[]), None));
    };
    served(&changes.qmp_socket, &fake, work).await;
}

#[tokio::test]
async fn a_copy_that_fails_or_is_given_up_loses_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let changes = IncrementalCopy { qmp_socket: directory.path().join("qmp.sock"), device: ROOT_DEVICE_NAME.into() };
    let fake = Mutex::new(Fake { changed: blocks(&[1]), fails: Some("no route"), ..Fake::default() });
    let work = async {
        assert_eq!(changes.copy_dirty_blocks(None).await.unwrap(), Err("no route".to_owned()));
        {
            let mut fake = fake.lock();
            (fake.fails, fake.hangs) = (None, true);
            fake.changed.insert(2);
        }
        // Wherever it is by then.
        assert!(tokio::time::timeout(Duration::from_millis(100), changes.copy_dirty_blocks(Some(7))).await.is_err());
        fake.lock().changed.insert(3);
        let last = tokio::time::timeout(Duration::from_secs(20), changes.copy_dirty_blocks(None)).await;
        last.expect("it is as fast as it can").unwrap().unwrap();
        let fake = fake.lock();
        assert_eq!((&fake.copied, &fake.changed, fake.job), (&blocks(&[1, 2, 3]), &blocks(&[]), None));
    };
    served(&changes.qmp_socket, &fake, work).await;
}

#[tokio::test]
async fn nothing_of_a_move_stays_in_qemu() {
    let directory = tempfile::tempdir().unwrap();
    let changes = IncrementalCopy { qmp_socket: directory.path().join("qmp.sock"), device: ROOT_DEVICE_NAME.into() };
    let path = directory.path().join("root.img");
    std::fs::write(&path, "").unwrap();
    let name = "root".into();
    let medium = Medium::Disk;
    let limits = DiskLimits::default();
    let io = DiskIo::default();
    let root = Drive {
        name,
        path,
        readonly: false,
        is_block_device: false,
        uses_direct_io: false,
        size: 0,
        medium,
        limits,
        io,
    };
    let disk = read_only_twin(&root);
    let file = disk.open().unwrap();
    let fake = Mutex::new(Fake::default());
    let work = async {
        // The second time, an agent was killed in between.
        for _ in 0..2 {
            changes
                .connect(Path::new("/disk.sock"), &disk, &SecondNodeSource::File(file.try_clone().unwrap()))
                .await
                .unwrap();
            let mut fake = fake.lock();
            assert_eq!(fake.nodes.keys().collect::<Vec<_>>(), [TARGET_ROOT_NODE, SECOND_ROOT_NODE]);
            // QEMU has locked the disk for the VM, which is the only one that writes to it.
            let node = &fake.nodes[SECOND_ROOT_NODE];
            assert_eq!((&node["read-only"], &node["file"]["locking"]), (&json!(true), &json!("off")));
            (fake.job, fake.hangs) = (Some("running"), true);
        }
        changes.cancel_and_disconnect(&mut changes.connect_qmp().await.unwrap()).await.unwrap();
        let fake = fake.lock();
        assert_eq!((fake.nodes.len(), fake.job), (0, None));
    };
    served(&changes.qmp_socket, &fake, work).await;
}

#[test]
fn each_disk_has_names_of_its_own_that_qemu_accepts() {
    let devices = [ROOT_DEVICE_NAME, "data", "home", &"long".repeat(10), &"x".repeat(25)];
    let disks = devices.map(|device| IncrementalCopy { qmp_socket: PathBuf::new(), device: device.to_owned() });
    let names = disks.iter().flat_map(|disk| [disk.target_node(), disk.second_node(), name_in_guest(&disk.device)]);
    let names: BTreeSet<String> = names.collect();
    assert!(names.len() == 15 && names.iter().all(|name| name.len() < 32), "{names:?}");
}
