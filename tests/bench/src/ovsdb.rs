//! Our OVSDB client compared with a plain socket that sends the same transactions, and what it reads after a reconnect.

use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use basalt_ovn::ovsdb::op::Operation;
use basalt_ovn::ovsdb::value::{Atom, Datum, Row};
use basalt_ovn::session::{Session, SessionOptions};
use basalt_ovn::tables::MonitorTable;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{Report, Sample, Target, cpu_time, repeats};
use basalt_tests::{host, wait};

const SCHEMA: &str = "/usr/share/ovn/ovn-nb.ovsschema";
const ROUNDS: usize = repeats(12);
/// Transactions of one side in one round.
const BATCH: usize = 600;
/// The bytes that are read hardly vary.
const RECONNECTS: usize = 2;
const PORTS: usize = 10_000;
const SECOND: Duration = Duration::from_secs(1);

/// # Errors
/// When a step fails.
pub fn measure(report: &mut Report) -> Result<()> {
    println!("OVSDB: our client and a plain socket, against one ovsdb-server");
    if host::which("ovsdb-server").is_none() || !Path::new(SCHEMA).exists() {
        report.skip("OVSDB transactions", "ovsdb-server or OVN's schema is not installed (Debian: ovn-central)");
        return Ok(());
    }
    let runtime = Runtime::new().context("a runtime for the client")?;
    let _inside = runtime.enter();
    for in_flight in [1, 8] {
        compare_with_socket(report, &runtime, in_flight)?;
    }
    runtime.block_on(reconnect(report))
}

fn compare_with_socket(report: &mut Report, runtime: &Runtime, in_flight: usize) -> Result<()> {
    let server = Server::start(&["create"])?;
    let session = server.session()?;
    let mut socket = Plain::connect(&server.socket())?;
    let mut ours = Sample::default();
    let mut plain = Sample::default();
    // A warm-up of each side, not measured.
    runtime.block_on(by_session(&session, in_flight))?;
    socket.transactions(in_flight)?;
    for round in 0..ROUNDS {
        let mut first = || -> Result<()> { rate(&mut ours, || runtime.block_on(by_session(&session, in_flight))) };
        if round % 2 == 0 {
            first()?;
            rate(&mut plain, || socket.transactions(in_flight))?;
        } else {
            rate(&mut plain, || socket.transactions(in_flight))?;
            first()?;
        }
    }
    let figure = format!("OVSDB transactions, {in_flight} in flight");
    report.ratio((&figure, "/s"), &ours, ("plain socket", &plain), Target::AtLeast(0.9));
    Ok(())
}

/// Adds the rate of a batch, in transactions per second.
fn rate(sample: &mut Sample, batch: impl FnOnce() -> Result<()>) -> Result<()> {
    let begun = Instant::now();
    batch()?;
    #[allow(clippy::cast_precision_loss)] // a few hundred
    sample.push(BATCH as f64 / begun.elapsed().as_secs_f64());
    Ok(())
}

fn switch(name: String) -> Operation {
    Operation::insert("Logical_Switch", Row::from([("name".into(), Datum::from(name))]))
}

async fn by_session(session: &Session, in_flight: usize) -> Result<()> {
    let caller = |caller: usize| {
        let session = session.clone();
        basalt_runtime::spawn("caller", async move {
            for number in (caller..BATCH).step_by(in_flight) {
                session.transact(vec![switch(format!("switch-{number:06}"))]).await?;
            }
            Ok::<_, basalt_ovn::Error>(())
        })
    };
    for caller in (0..in_flight).map(caller).collect::<Vec<_>>() {
        caller.join().await??;
    }
    Ok(())
}

/// The minimum: blocking writes and reads, without parsing more than where a response ends.
struct Plain {
    stream: UnixStream,
    buffer: Vec<u8>,
    id: usize,
}

impl Plain {
    fn connect(socket: &Path) -> Result<Self> {
        Ok(Plain { stream: UnixStream::connect(socket).context("connect")?, buffer: vec![0; 1 << 16], id: 0 })
    }

    fn transactions(&mut self, in_flight: usize) -> Result<()> {
        let mut sent = 0;
        let mut completed = 0;
        while completed < BATCH {
            while sent < BATCH && sent < completed + in_flight {
                self.id += 1;
                let text = format!(
                    r#"{{"id":{},"method":"transact","params":["OVN_Northbound",{{"op":"insert","table":"Logical_Switch","row":{{"name":"switch-{sent:06}"}}}}]}}"#,
                    self.id
                );
                self.stream.write_all(text.as_bytes()).context("write")?;
                sent += 1;
            }
            completed += self.read_responses()?;
        }
        Ok(())
    }

    /// Reads until a response is complete, and returns how many are. None of their strings contains a brace.
    fn read_responses(&mut self) -> Result<usize> {
        let mut depth = 0_usize;
        let mut ended = 0;
        loop {
            let bytes = self.stream.read(&mut self.buffer).context("read")?;
            ensure!(bytes > 0, "the server closed the connection");
            for byte in &self.buffer[..bytes] {
                match byte {
                    b'{' => depth += 1,
                    b'}' => {
                        depth -= 1;
                        ended += usize::from(depth == 0);
                    }
                    _ => {}
                }
            }
            if depth == 0 && ended > 0 {
                return Ok(ended);
            }
        }
    }
}

/// Measures the bytes read after a restart of the server, in percent of the first load.
async fn reconnect(report: &mut Report) -> Result<()> {
    let mut server = Server::start(&["create-cluster"])?;
    let session = server.session()?;
    session.transact(ports()).await.context("create ten thousand ports")?;
    let reader = server.session()?;
    let columns = ["name", "type", "addresses", "port_security", "options", "external_ids"];
    let mut monitor = reader.monitor(vec![MonitorTable::new("Logical_Switch_Port", &columns)]);
    let mut share = Sample::default();
    let mut cpu = Sample::default();
    let before = cpu_time()?;
    monitor.wait_until_loaded(60 * SECOND).await?;
    cpu.push_time(cpu_time()?.saturating_sub(before));
    let full = reader.traffic_counts().received_bytes;
    for _ in 0..RECONNECTS {
        let counts = reader.traffic_counts();
        let epoch = monitor.snapshot().map_or(0, |tables| tables.link_number());
        server.restart()?;
        let rows = monitor
            .wait_for(60 * SECOND, |t| (t.link_number() > epoch).then(|| t.table("Logical_Switch_Port").len()))
            .await?;
        ensure!(rows == Some(PORTS), "{rows:?} ports after the reconnect");
        ensure!(reader.traffic_counts().full_loads == 1, "the client loaded everything again");
        #[allow(clippy::cast_precision_loss)] // far below 2^52
        share.push((reader.traffic_counts().received_bytes - counts.received_bytes) as f64 * 100.0 / full as f64);
    }
    report.check("OVSDB read again after a reconnect", &share, "% of all", Target::AtMost(1.0));
    report.note("OVSDB load of 10,000 ports, CPU", &cpu, "ms");
    Ok(())
}

/// One switch with all ports, like a network of ours.
fn ports() -> Vec<Operation> {
    let name = |number: usize| format!("basalt-net1-instance-00000000-0000-4000-8000-{number:012}-eth0");
    let port = |number: usize| {
        let address =
            format!("00:16:3e:00:{:02x}:{:02x} 10.1.{}.{}", number / 256, number % 256, number / 256, number % 256);
        let ids = [("basalt_owner", "d9428888-122b-11e1-b85c-61cd3cbb3210".to_owned()), ("basalt_key", name(number))];
        let row = Row::from([
            ("name".into(), name(number).into()),
            ("addresses".into(), address.clone().into()),
            ("port_security".into(), address.into()),
            ("options".into(), Datum::map([("requested-chassis", "n1")])),
            ("external_ids".into(), Datum::map(ids)),
        ]);
        Operation::insert_named("Logical_Switch_Port", format!("p{number}"), row)
    };
    let all = Datum::set((0..PORTS).map(|number| Atom::Named(format!("p{number}"))));
    let switch = Row::from([("name".into(), "ls".into()), ("ports".into(), all)]);
    (0..PORTS).map(port).chain([Operation::insert("Logical_Switch", switch)]).collect()
}

/// An ovsdb-server with its own directory.
struct Server {
    dir: TempDir,
    child: Child,
}

impl Server {
    /// Creates the database with that command of `ovsdb-tool`.
    fn start(how: &[&str]) -> Result<Self> {
        // On the same disk as the other parts.
        let dir = tempfile::tempdir_in("/var/lib").context("a directory in /var/lib")?;
        let db = dir.path().join("db").display().to_string();
        let mut make = [&["ovsdb-tool"], how, &[db.as_str(), SCHEMA]].concat();
        let address = format!("tcp:127.0.0.1:{}", free_port()?);
        if how == ["create-cluster"] {
            make.push(&address);
        }
        host::run(&make)?;
        let child = Self::spawn(dir.path())?;
        Ok(Server { dir, child })
    }

    fn spawn(dir: &Path) -> Result<Child> {
        let socket = dir.join("sock");
        let arg = |name: &str, file: &str| format!("--{name}={}", dir.join(file).display());
        let mut child = Command::new("ovsdb-server")
            .args([arg("log-file", "log"), arg("unixctl", "ctl"), "-vconsole:off".into()])
            .arg(format!("--remote=punix:{}", socket.display()))
            .arg(dir.join("db"))
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .context("start ovsdb-server")?;
        let listens =
            wait::until_true("ovsdb-server listens", 20 * SECOND, || Ok(UnixStream::connect(&socket).is_ok()));
        if let Err(error) = listens {
            let _ = child.kill();
            bail!(error);
        }
        Ok(child)
    }

    fn restart(&mut self) -> Result<()> {
        self.child.kill().context("end ovsdb-server")?;
        self.child.wait().context("end ovsdb-server")?;
        self.child = Self::spawn(self.dir.path())?;
        Ok(())
    }

    fn socket(&self) -> PathBuf {
        self.dir.path().join("sock")
    }

    fn session(&self) -> Result<Session> {
        let remote = format!("unix:{}", self.socket().display()).parse()?;
        Ok(Session::connect(vec![remote], SessionOptions::new("OVN_Northbound"))?)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn free_port() -> Result<u16> {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").context("a free port")?;
    Ok(listener.local_addr().context("a free port")?.port())
}
