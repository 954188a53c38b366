//! Background writers that remember which of their writes were acknowledged, so that a test can check them afterwards.
//!
//! Each writer has its own key (`user.*` in the config of one instance), and counts up in it. The outcome of a failed
//! write is *unknown*, never *absent*: the key may hold either value afterwards. An acknowledged value must never be
//! lost: no read may return a smaller number than the last one acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use parking_lot::Mutex;
use serde_json::json;

use crate::api::Api;
use crate::wait;

/// Time between the writes of a writer. Without it, a few of them take all cores from the other suites.
const PAUSE: Duration = Duration::from_millis(100);

/// State of a writer's key.
#[derive(Debug, Clone, Copy, Default)]
struct Known {
    /// The last number that was acknowledged.
    acknowledged: u64,
    /// The last number that was sent.
    sent: u64,
}

/// A running load.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
    known: Arc<Mutex<Vec<Known>>>,
    acknowledged: Arc<AtomicU64>,
    refused: Arc<AtomicU64>,
    instance: String,
}

impl Load {
    /// Starts `writers` threads, each with its own key in the config of `instance`. Writer `n` talks to node `n %
    /// apis.len()`, and moves on to the next one after a failed write.
    pub fn start(apis: &[Api], instance: &str, writers: usize) -> Self {
        let mut load = Self {
            stop: Arc::default(),
            threads: Vec::new(),
            known: Arc::new(Mutex::new(vec![Known::default(); writers])),
            acknowledged: Arc::default(),
            refused: Arc::default(),
            instance: instance.to_owned(),
        };
        for writer in 0..writers {
            let apis: Vec<Api> = apis.iter().map(|a| a.clone().timeout(Duration::from_secs(5))).collect();
            let stop = load.stop.clone();
            let known = load.known.clone();
            let good = load.acknowledged.clone();
            let bad = load.refused.clone();
            let path = format!("/1.0/instances/{instance}");
            load.threads.push(std::thread::spawn(move || {
                let mut at = writer;
                while !stop.load(Ordering::Relaxed) {
                    let number = {
                        let mut all = known.lock();
                        all[writer].sent += 1;
                        all[writer].sent
                    };
                    let body = json!({"config": {key(writer): number.to_string()}});
                    if apis[at % apis.len()].run("PATCH", &path, &body).is_ok() {
                        known.lock()[writer].acknowledged = number;
                        good.fetch_add(1, Ordering::Relaxed);
                    } else {
                        bad.fetch_add(1, Ordering::Relaxed);
                        at += 1;
                    }
                    std::thread::sleep(PAUSE);
                }
            }));
        }
        load
    }

    /// Writes acknowledged so far.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Writes that failed so far, refused or without a response.
    pub fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }

    /// Waits until `count` more writes are acknowledged, and returns how long that took.
    ///
    /// # Errors
    /// If they are not in time.
    pub fn progress(&self, count: u64, within: Duration) -> Result<Duration> {
        let begun = Instant::now();
        let wanted = self.acknowledged() + count;
        wait::until_true(&format!("{count} more acknowledged writes"), within, || Ok(self.acknowledged() >= wanted))?;
        Ok(begun.elapsed())
    }

    /// Checks, while the load runs, that `api` returns every acknowledged write. A lagging member may return old values
    /// for a while; a lost one stays lost.
    ///
    /// # Errors
    /// If an acknowledged write is missing.
    pub fn check(&self, api: &Api, within: Duration) -> Result<()> {
        let before = self.known.lock().clone();
        let path = format!("/1.0/instances/{}", self.instance);
        wait::until_true("every acknowledged write", within, || {
            let config = api.get(&path)?["config"].take();
            for (writer, known) in before.iter().enumerate() {
                let text = config[key(writer)].as_str().unwrap_or("0");
                let found: u64 = text.parse().with_context(|| format!("{} is {text:?}", key(writer)))?;
                if found < known.acknowledged {
                    bail!("{} is {found}, but {} was acknowledged", key(writer), known.acknowledged);
                }
            }
            Ok(true)
        })
    }

    /// Ends the load, and checks that each value is between the last acknowledged and the last sent one. Returns the
    /// numbers of acknowledged and failed writes.
    ///
    /// # Errors
    /// If a value is smaller or larger.
    pub fn finish(mut self, api: &Api) -> Result<(u64, u64)> {
        self.end();
        self.check(api, Duration::from_secs(20))?;
        let config = api.get(&format!("/1.0/instances/{}", self.instance))?["config"].take();
        for (writer, known) in self.known.lock().iter().enumerate() {
            let found: u64 = config[key(writer)].as_str().unwrap_or("0").parse()?;
            if found > known.sent {
                bail!("{} is {found}, but only {} was ever sent", key(writer), known.sent);
            }
        }
        Ok((self.acknowledged(), self.refused()))
    }

    fn end(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            let _ = thread.join();
        }
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.end();
    }
}

fn key(writer: usize) -> String {
    format!("user.writer{writer}")
}
