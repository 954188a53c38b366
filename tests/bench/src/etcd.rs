//! Debian's etcd for comparison: three members in the namespaces of a testbed, reached over a unix socket with etcd's
//! own gRPC API, its fastest interface.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tonic::transport::{Channel, Endpoint};

use super::daemons::{self, Daemons};
use basalt_tests::api::Api;
use basalt_tests::testbed::Testbed;

/// The fields of `etcdserverpb.PutRequest` that are used.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Put {
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// The fields of `etcdserverpb.StatusResponse` that are used.
#[derive(Clone, PartialEq, prost::Message)]
struct Status {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member: u64,
}

#[derive(Clone, PartialEq, prost::Message)]
struct Empty {}

/// One member.
#[derive(Debug)]
pub struct Member {
    process: Child,
    dir: PathBuf,
}

/// A cluster of three members.
#[derive(Debug)]
pub struct Etcd {
    pub members: Vec<Member>,
}

/// etcd 3.4 requires `host:port` after `unix://`, and creates a socket of that name in its working directory.
const SOCKET: &str = "client:1";

impl Etcd {
    /// # Errors
    /// If a member cannot be started, or none of them leads within 30 s.
    pub async fn start(bed: &Testbed) -> Result<Self> {
        let peer = |n: usize| format!("http://{}:2380", bed.nodes[n].address);
        let all: Vec<String> = (0..3).map(|n| format!("e{n}={}", peer(n))).collect();
        let mut members = Vec::new();
        for n in 0..3 {
            let dir = bed.dir().join(format!("etcd{n}"));
            std::fs::create_dir_all(&dir).context("etcd's directory")?;
            let log = std::fs::File::create(dir.join("log")).context("etcd's log")?;
            let process = Command::new("nsenter")
                .arg(format!("--net=/run/netns/{}", bed.nodes[n].netns))
                .args(["etcd", "--name", &format!("e{n}"), "--data-dir", "data", "--logger", "zap"])
                .args(["--listen-peer-urls", &peer(n), "--initial-advertise-peer-urls", &peer(n)])
                .args(["--listen-client-urls", &format!("unix://{SOCKET}")])
                .args(["--advertise-client-urls", &format!("unix://{SOCKET}")])
                .args(["--initial-cluster", &all.join(","), "--initial-cluster-state", "new"])
                .current_dir(&dir)
                .stdin(Stdio::null())
                .stdout(log.try_clone().context("share the log")?)
                .stderr(log)
                .spawn()
                .context("start etcd")?;
            members.push(Member { process, dir });
        }
        let etcd = Self { members };
        etcd.leader().await?;
        Ok(etcd)
    }

    /// Index of the leader.
    ///
    /// # Errors
    /// If there is none within 30 s.
    pub async fn leader(&self) -> Result<usize> {
        let deadline = std::time::Instant::now() + Duration::from_secs(30);
        loop {
            for (n, member) in self.members.iter().enumerate() {
                let status = member.status().await.unwrap_or_default();
                if status.leader != 0 && status.header.is_some_and(|h| h.member == status.leader) {
                    return Ok(n);
                }
            }
            anyhow::ensure!(std::time::Instant::now() < deadline, "etcd has no leader");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub(super) fn daemons(&self) -> Daemons {
        self.members.iter().map(|member| member.process.id()).collect()
    }

    /// How often the members have synced their logs so far, all together.
    pub(super) fn syncs(&self) -> Result<f64> {
        let of = |m: &Member| daemons::metric(&m.gateway(), "/metrics", "etcd_disk_wal_fsync_duration_seconds_count");
        self.members.iter().map(of).sum()
    }

    /// Freezes all members (SIGSTOP) or lets them continue (SIGCONT).
    ///
    /// # Errors
    /// If a member's process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.members.iter().try_for_each(|m| m.signal(signal))
    }
}

impl Member {
    /// # Errors
    /// If its process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.process.id()).context("a process id")?;
        kill(Pid::from_raw(pid), signal).context("signal to etcd")
    }

    /// Kills the member (`kill -9`) and waits for its end.
    pub fn kill(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }

    /// etcd's own HTTP gateway on the same socket, for the same puts as JSON.
    pub fn gateway(&self) -> Api {
        Api::new(self.dir.join(SOCKET))
    }

    /// # Errors
    /// If the connection fails.
    pub async fn connect(&self) -> Result<Channel> {
        let socket = self.dir.join(SOCKET);
        let connector = tower::service_fn(move |_: http::Uri| {
            let socket = socket.clone();
            async move { tokio::net::UnixStream::connect(socket).await.map(hyper_util::rt::TokioIo::new) }
        });
        // A placeholder: the connector ignores the address.
        Endpoint::from_static("http://etcd").connect_with_connector(connector).await.context("connect to etcd")
    }

    async fn status(&self) -> Result<Status> {
        let channel = tokio::time::timeout(Duration::from_secs(1), self.connect()).await??;
        unary(&channel, "/etcdserverpb.Maintenance/Status", Empty {}).await
    }
}

/// # Errors
/// If etcd does not acknowledge the put.
pub async fn put(channel: &Channel, request: Put) -> Result<()> {
    unary::<_, Empty>(channel, "/etcdserverpb.KV/Put", request).await.map(drop)
}

async fn unary<Q, A>(channel: &Channel, path: &'static str, request: Q) -> Result<A>
where
    Q: prost::Message + Send + Sync + 'static,
    A: prost::Message + Default + Send + Sync + 'static,
{
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.context("etcd's channel")?;
    let codec = tonic_prost::ProstCodec::<Q, A>::default();
    let response = client
        .unary(tonic::Request::new(request), http::uri::PathAndQuery::from_static(path), codec)
        .await
        .map_err(|status| anyhow::anyhow!("etcd: {status}"))?;
    Ok(response.into_inner())
}

impl Drop for Etcd {
    fn drop(&mut self) {
        self.members.iter_mut().for_each(Member::kill);
    }
}

#[cfg(test)]
mod tests {
    use basalt_tests::testbed::Options;
    use basalt_tests::{facility, host, require};

    use super::*;

    /// Start, a put, and the loss of the leader.
    #[test]
    fn etcd_runs_in_the_testbed() {
        require!(facility::testbed().or_else(|| host::which("etcd").is_none().then(|| "etcd is not installed".into())));
        let bed = Testbed::unstarted(&Options::fake(3)).unwrap();
        let runtime = tokio::runtime::Runtime::new().unwrap();
        runtime.block_on(async {
            let mut etcd = Etcd::start(&bed).await.unwrap();
            let leader = etcd.leader().await.unwrap();
            let channel = etcd.members[(leader + 1) % 3].connect().await.unwrap();
            let request = || Put { key: b"k".to_vec(), value: b"v".to_vec() };
            put(&channel, request()).await.unwrap();
            etcd.members[leader].kill();
            let begun = std::time::Instant::now();
            while put(&channel, request()).await.is_err() {
                assert!(begun.elapsed() < Duration::from_secs(60), "etcd does not recover");
            }
        });
    }
}
