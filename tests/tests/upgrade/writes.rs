//! Writers that run throughout an upgrade: a client and a container on each member.
//!
//! No write replaces an earlier one, so a later write cannot hide a lost one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Result, ensure};
use basalt_tests::api::Api;
use basalt_tests::testbed::{Node, Testbed};
use basalt_tests::wait;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::SOON;

/// Time between the writes of a client, which must leave the cores to other tests.
const PAUSE: Duration = Duration::from_millis(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The containers append 1, 2, 3 and so on to a file. After a restart they would begin with 1 again.
const COUNTER_SCRIPT: &str = "n=0; while n=$((n + 1)); do echo $n >>/root/numbers; sleep 0.5; done\n";

/// The writers of one member.
struct Writer {
    /// Name of the container, and of the profile to which the client adds keys.
    name: String,
    api: Api,
    acknowledged: Mutex<Vec<String>>,
}

impl Writer {
    fn create(node: &Node, image: &str) -> Result<Self> {
        let api = node.api();
        let name = format!("writer-{}", node.name);
        api.run("POST", "/1.0/profiles", &json!({"name": name}))?;
        api.create(&name, image, Some(&node.name), &Value::Null)?;
        api.write_file(&name, "/root/count", COUNTER_SCRIPT.as_bytes())?;
        let inittab = api.read_file(&name, "/etc/inittab")? + "\n::respawn:/bin/sh /root/count\n";
        api.write_file(&name, "/etc/inittab", inittab.as_bytes())?;
        api.act(&name, "start", false)?;
        Ok(Self { name, api: api.timeout(REQUEST_TIMEOUT), acknowledged: Mutex::default() })
    }

    fn profile(&self) -> String {
        format!("/1.0/profiles/{}", self.name)
    }

    fn add_keys(&self, stop: &AtomicBool) {
        let mut number = 0;
        while !stop.load(Ordering::Relaxed) {
            number += 1;
            let key = format!("user.{number}");
            if self.api.run("PATCH", &self.profile(), &json!({"config": {&key: "written"}})).is_ok() {
                self.acknowledged.lock().push(key);
            }
            std::thread::sleep(PAUSE);
        }
    }

    fn acknowledged(&self) -> Vec<String> {
        self.acknowledged.lock().clone()
    }

    /// Returns how many numbers the container has written, and checks that none is missing.
    fn count_numbers(&self) -> Result<usize> {
        let numbers = self.api.read_file(&self.name, "/root/numbers")?;
        for (index, line) in numbers.lines().enumerate() {
            assert_eq!(line, (index + 1).to_string(), "{} has lost a write, or was restarted", self.name);
        }
        Ok(numbers.lines().count())
    }
}

/// The running writers. Dropping this stops the clients.
pub(super) struct Writes {
    writers: Vec<Arc<Writer>>,
    clients: Vec<JoinHandle<()>>,
    stop: Arc<AtomicBool>,
}

impl Writes {
    /// Launches the containers from this image, and starts the clients.
    pub(super) fn start(bed: &Testbed, image: &str) -> Self {
        let mut writes = Self { writers: Vec::new(), clients: Vec::new(), stop: Arc::default() };
        for node in &bed.nodes {
            let writer = Arc::new(Writer::create(node, image).unwrap());
            writes.writers.push(Arc::clone(&writer));
            let stop = Arc::clone(&writes.stop);
            writes.clients.push(std::thread::spawn(move || writer.add_keys(&stop)));
        }
        writes
    }

    /// Checks that all writers continue, and that every member has every acknowledged write.
    pub(super) fn check(&self, bed: &Testbed) {
        let mut counts = Vec::new();
        for writer in &self.writers {
            let numbers = wait::until("the container's file", SOON, || writer.count_numbers().map(Some)).unwrap();
            counts.push((writer.acknowledged().len(), numbers));
        }
        for (writer, (keys, numbers)) in self.writers.iter().zip(counts) {
            wait::until_true(&format!("{} continues", writer.name), SOON, || {
                Ok(writer.acknowledged().len() > keys && writer.count_numbers()? > numbers)
            })
            .unwrap();
            let acknowledged = writer.acknowledged();
            for node in &bed.nodes {
                wait::until_true(&format!("{} has the keys of {}", node.name, writer.name), SOON, || {
                    let profile = node.api().get(&writer.profile())?;
                    for key in &acknowledged {
                        ensure!(profile["config"][key] == "written", "{key} was acknowledged, but is missing");
                    }
                    Ok(true)
                })
                .unwrap();
            }
        }
    }
}

impl Drop for Writes {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            // A client that has panicked has printed why, and has failed the next check.
            let _ = client.join();
        }
    }
}
