//! Clients that write as fast as they can for a short time, each with a keep-alive connection and an object of its own.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde_json::{Value, json};

use super::daemons::{Daemons, Throughput};
use super::{Report, Sample, Target, in_parallel, tls};
use basalt_tests::api::{Api, Connection};
use basalt_tests::testbed::Node;

pub(super) const LENGTH: Duration = Duration::from_secs(1);

/// Result of one load that lasts [`LENGTH`].
#[derive(Debug)]
pub(super) struct Window {
    pub(super) throughput: Throughput,
    /// Of each request, in milliseconds.
    times: Sample,
}

impl Window {
    /// Measures `load`, which returns the times of the requests of each client.
    pub(super) fn of(daemons: &Daemons, load: impl FnOnce() -> Result<Vec<Vec<Duration>>>) -> Result<Self> {
        let mut times = Sample::default();
        let throughput = daemons.throughput(|| {
            load()?.into_iter().flatten().for_each(|time| times.push_time(time));
            Ok(times.0.len())
        })?;
        Ok(Self { throughput, times })
    }
}

/// The figures of several windows under the same load.
#[derive(Debug, Default)]
pub(super) struct Series {
    pub(super) rate: Sample,
    pub(super) cpu: Sample,
    pub(super) p50: Sample,
    pub(super) p99: Sample,
}

impl Series {
    pub(super) fn add(&mut self, window: &Window) {
        self.rate.push(window.throughput.rate);
        self.cpu.push(window.throughput.cpu);
        self.p50.push(window.times.median());
        self.p99.push(window.times.quantile(0.99));
    }

    pub(super) fn of(windows: &[Window]) -> Self {
        let mut series = Self::default();
        windows.iter().for_each(|window| series.add(window));
        series
    }

    /// Adds the rate and the processor time.
    pub(super) fn note(&self, report: &mut Report, figure: &str) {
        report.note(figure, &self.rate, "/s");
        report.note(&format!("{figure}: CPU of each"), &self.cpu, "ms");
    }

    /// Adds the ratios of the rates and of the processor times; the target is for the first.
    pub(super) fn ratio(&self, report: &mut Report, figure: &str, theirs: (&str, &Self), target: Option<Target>) {
        let (name, theirs) = theirs;
        report.ratio((figure, "/s"), &self.rate, (name, &theirs.rate), target);
        report.ratio((&format!("{figure}: CPU of each"), "ms"), &self.cpu, (name, &theirs.cpu), None);
    }
}

/// Creates the empty instances `k0`, `k1` and so on, which [`patches`] changes.
pub(super) fn create_instances(api: &Api, count: usize, target: Option<&str>) -> Result<()> {
    in_parallel(8, count, |n| api.create(&format!("k{n}"), "", target, &Value::Null).map(drop))
}

/// Changes one configuration key of instances; each change is one commit.
pub(super) fn patches(api: &Api, daemons: &Daemons, clients: usize) -> Result<Window> {
    requests(api, daemons, clients, &patch)
}

/// The same through a member's HTTPS port. Its testbed needs a `host_link`, or the connection takes the default route.
pub(super) fn tls_patches(node: &Node, client: &tls::Client, daemons: &Daemons, clients: usize) -> Result<Window> {
    let connect = || client.connect(&node.api_address()).map(Connection::over);
    requests_over(&node.api(), &connect, daemons, clients, &patch)
}

/// Makes `count` such changes as one client.
pub(super) fn patch_times(api: &Api, client: usize, count: usize) -> Result<()> {
    one_client(api, api.connect()?, client, |done| done < count, &patch).map(drop)
}

fn patch(client: usize, value: String) -> (&'static str, String, Value) {
    ("PATCH", format!("/1.0/instances/k{client}"), json!({"config": {"user.n": value}}))
}

/// The value of a client's write with that number. It has 64 bytes on all sides.
pub(super) fn value(number: usize) -> String {
    format!("{number:064}")
}

/// Builds a request from the number of its client and the value to write: method, path, body.
type BuildRequest = dyn Fn(usize, String) -> (&'static str, String, Value) + Sync;

pub(super) fn requests(api: &Api, daemons: &Daemons, clients: usize, request: &BuildRequest) -> Result<Window> {
    requests_over(api, &|| api.connect(), daemons, clients, request)
}

fn requests_over(
    api: &Api,
    connect: &(dyn Fn() -> Result<Connection> + Sync),
    daemons: &Daemons,
    clients: usize,
    request: &BuildRequest,
) -> Result<Window> {
    Window::of(daemons, || {
        let end = Instant::now() + LENGTH;
        std::thread::scope(|scope| {
            let running: Vec<_> = (0..clients)
                .map(|client| {
                    scope.spawn(move || one_client(api, connect()?, client, |_| Instant::now() < end, request))
                })
                .collect();
            running.into_iter().map(|c| c.join().expect("a client does not panic")).collect()
        })
    })
}

/// `should_continue` gets the number of requests so far.
fn one_client(
    api: &Api,
    mut connection: Connection,
    client: usize,
    should_continue: impl Fn(usize) -> bool,
    request: &BuildRequest,
) -> Result<Vec<Duration>> {
    let mut times = Vec::new();
    while should_continue(times.len()) {
        let (method, path, body) = request(client, value(times.len()));
        let body = body.to_string();
        let begun = Instant::now();
        let response = connection.request(method, &path, "application/json", body.as_bytes())?;
        response.metadata()?;
        // A change of configuration alone is synchronous; other changes start an operation.
        if response.status == 202 {
            api.finish(&response)?;
        }
        times.push(begun.elapsed());
    }
    Ok(times)
}
