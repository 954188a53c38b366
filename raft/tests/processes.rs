//! Members as processes of their own: killed and frozen. Each child is this program again, running `member`.
#![allow(clippy::disallowed_methods, clippy::unwrap_used, unreachable_pub, dead_code)]

use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::group::harness::*;
use basalt_model::{Cluster, ProjectName};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

/// A member in its own process.
struct Process {
    dir: Arc<TempDir>,
    address: SocketAddr,
    control: SocketAddr,
    child: Child,
}

impl Process {
    async fn start(dir: Arc<TempDir>, address: SocketAddr) -> Process {
        let control = free_address().await;
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["processes::member", "--exact", "--ignored", "--nocapture", "--test-threads=1"])
            .env("BASALT_TEST_DIR", dir.path())
            .env("BASALT_TEST_ADDRESS", address.to_string())
            .env("BASALT_TEST_CONTROL", control.to_string())
            .stdout(output())
            .spawn()
            .unwrap();
        Process { dir, address, control, child }
    }

    fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(i32::try_from(self.child.id()).unwrap()), signal).unwrap();
    }

    async fn restart(mut self) -> Process {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        let dir = Arc::clone(&self.dir);
        let address = self.address;
        drop(self);
        Process::start(dir, address).await
    }

    /// Sends a question to the member; `None` if it does not answer.
    async fn ask(&self, question: &str, limit: Duration) -> Option<String> {
        let asked = async {
            let mut stream = TcpStream::connect(self.control).await.ok()?;
            stream.write_all(format!("{question}\n").as_bytes()).await.ok()?;
            let mut answer = String::new();
            BufReader::new(stream).read_line(&mut answer).await.ok()?;
            (!answer.is_empty()).then(|| answer.trim_end().to_owned())
        };
        tokio::time::timeout(limit, asked).await.ok().flatten()
    }

    async fn ask_with_retry(&self, question: &str) -> String {
        let began = Instant::now();
        loop {
            if let Some(answer) = self.ask(question, TIMEOUT).await {
                return answer;
            }
            assert!(began.elapsed() < TIMEOUT, "no answer to {question}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Not a test: the program of the child processes.
#[test]
#[ignore = "the body of the other tests' children"]
fn member() {
    let Some(dir) = std::env::var_os("BASALT_TEST_DIR") else { return };
    let variable = |name: &str| std::env::var(name).unwrap().parse::<SocketAddr>().unwrap();
    let address = variable("BASALT_TEST_ADDRESS");
    let control = variable("BASALT_TEST_CONTROL");
    logging();
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
    runtime.block_on(async move {
        let mut options = options(std::path::Path::new(&dir));
        options.snapshot_entries = 2000;
        options.segment_bytes = 8 << 20;
        let cluster = open(options).await.unwrap();
        let listener = TcpListener::bind(address).await.unwrap();
        let _serving = serve(listener, &cluster.identity().unwrap(), &cluster);
        let listener = TcpListener::bind(control).await.unwrap();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let cluster = Arc::clone(&cluster);
            tokio::spawn(async move {
                let mut stream = BufReader::new(stream);
                let mut question = String::new();
                let _ = stream.read_line(&mut question).await;
                let answer = answer(&cluster, question.trim_end()).await;
                let _ = stream.write_all(format!("{answer}\n").as_bytes()).await;
            });
        }
    });
}

async fn answer(cluster: &Arc<basalt_raft::RaftCluster>, question: &str) -> String {
    match question.split_once(' ').unwrap_or((question, "")) {
        ("write", name) => match cluster.propose(write(name)).await {
            Ok(_) => "ok".into(),
            Err(error) => error.to_string(),
        },
        ("has", name) => match cluster.linearizable().await {
            Ok(view) => view.projects.contains_key(&ProjectName::new(name).unwrap()).to_string(),
            Err(error) => error.to_string(),
        },
        ("leads", _) => cluster.subscribe_leadership().borrow().is_local_leader.to_string(),
        other => format!("what is {other:?}"),
    }
}

/// Three voters, each a process.
async fn three() -> Vec<Process> {
    let mut nodes = group(3).await;
    for node in &mut nodes {
        node.stop().await;
    }
    let places: Vec<_> = nodes.iter().map(|node| (Arc::clone(&node.dir), node.address)).collect();
    drop(nodes);
    let mut processes = Vec::new();
    for (dir, address) in places {
        // The directory is free once the last task of this process has dropped its handle.
        let cluster = reopen(dir.path()).await;
        cluster.shutdown().await;
        drop(cluster);
        processes.push(Process::start(dir, address).await);
    }
    for process in &processes {
        process.ask_with_retry("has default").await;
    }
    processes
}

async fn leading(processes: &[Process]) -> usize {
    let began = Instant::now();
    loop {
        for (at, process) in processes.iter().enumerate() {
            if process.ask("leads", Duration::from_millis(300)).await.as_deref() == Some("true") {
                return at;
            }
        }
        assert!(began.elapsed() < TIMEOUT, "nobody leads");
    }
}

/// Writes new names through `process` until one is acknowledged.
async fn next_commit(process: &Process, tag: &str) -> (Duration, String) {
    let began = Instant::now();
    for attempt in 0.. {
        let name = format!("{tag}-{attempt}");
        if process.ask(&format!("write {name}"), TIMEOUT).await.as_deref() == Some("ok") {
            return (began.elapsed(), name);
        }
        assert!(began.elapsed() < TIMEOUT, "no commit");
    }
    unreachable!("it returns or panics")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_is_killed_or_frozen_is_replaced_in_time() {
    logging();
    let mut processes = three().await;
    let mut written = Vec::new();
    for round in 0..4 {
        let lost = leading(&processes).await;
        let witness = (lost + 1) % 3;
        let (signal, what) = match round % 2 {
            0 => (Signal::SIGKILL, "killed"),
            _ => (Signal::SIGSTOP, "frozen"),
        };
        processes[lost].signal(signal);
        let (took, name) = next_commit(&processes[witness], &format!("r{round}")).await;
        println!("leader {what} to next commit: {took:?}");
        // The goal is 1.5 s, measured by the benchmark; here other tests may keep the host busy.
        assert!(took < Duration::from_secs(5), "leader {what}: {took:?}");
        written.push(name);
        if round % 2 == 1 {
            processes[lost].signal(Signal::SIGCONT);
        } else {
            let back = processes.remove(lost).restart().await;
            processes.insert(lost, back);
        }
        for process in &processes {
            for name in &written {
                assert_eq!(process.ask_with_retry(&format!("has {name}")).await, "true", "{name} was acknowledged");
            }
        }
    }
}

/// Output of a child: a file of its own in the directory that `BASALT_TEST_OUTPUT` names, if set.
fn output() -> Stdio {
    match std::env::var_os("BASALT_TEST_OUTPUT") {
        None => Stdio::null(),
        Some(dir) => {
            let name = format!("child-{:x}", rand::random::<u32>());
            std::fs::File::create(std::path::Path::new(&dir).join(name)).unwrap().into()
        }
    }
}
