//! A network stack that can send and listen: a container's, or that of the outside world. Threads that enter its
//! namespace create the sockets, so a test gets the same result as a program there: a response, a refusal, or nothing.

use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv6Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use basalt_tests::api::Api;
use basalt_tests::{host, wait};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{setsockopt, sockopt};

use super::world::TIMEOUT;

/// Time after which a packet counts as dropped. A response in these networks takes milliseconds.
const PACKET_TIMEOUT: Duration = Duration::from_millis(1500);

/// One network stack.
#[derive(Debug, Clone)]
pub(crate) struct Endpoint {
    pub(crate) name: String,
    netns: String,
    /// The API that can trace packets of a guest; `None` outside of guests.
    trace: Option<Api>,
}

/// Outcome of a packet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Name of the endpoint that responded, and the sender's address as seen there.
    Answered(String, IpAddr),
    /// The sender got an error.
    Refused,
    Silent,
}

impl Outcome {
    fn parse(text: &str) -> Self {
        let (name, peer) = text.trim().split_once(' ').unwrap_or_else(|| panic!("unexpected response {text:?}"));
        Outcome::Answered(name.to_owned(), peer.parse().unwrap())
    }

    fn of(error: &std::io::Error) -> Self {
        match error.kind() {
            // By a reset, or any ICMP error.
            ErrorKind::ConnectionRefused
            | ErrorKind::ConnectionReset
            | ErrorKind::HostUnreachable
            | ErrorKind::PermissionDenied => Outcome::Refused,
            ErrorKind::WouldBlock | ErrorKind::TimedOut => Outcome::Silent,
            // The guest has no address or route yet.
            ErrorKind::NetworkUnreachable | ErrorKind::AddrNotAvailable => Outcome::Silent,
            _ => panic!("{error}"),
        }
    }

    /// The sender's address, as the responding endpoint saw it.
    pub(crate) fn seen_address(&self) -> IpAddr {
        match self {
            Outcome::Answered(_, address) => *address,
            Outcome::Refused | Outcome::Silent => panic!("{self:?}"),
        }
    }

    /// Name of the endpoint that responded.
    pub(crate) fn responder(&self) -> Option<&str> {
        match self {
            Outcome::Answered(name, _) => Some(name),
            Outcome::Refused | Outcome::Silent => None,
        }
    }
}

impl Endpoint {
    pub(crate) fn new(name: &str, netns: String) -> Self {
        Self { name: name.to_owned(), netns, trace: None }
    }

    /// The network stack of a guest.
    pub(crate) fn of_guest(name: &str, netns: String, api: Api) -> Self {
        Self { trace: Some(api), ..Self::new(name, netns) }
    }

    /// Runs `work` in the namespace, on a separate thread.
    fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let netns = File::open(&self.netns).unwrap();
        std::thread::scope(|scope| {
            let inside = scope.spawn(move || {
                setns(netns, CloneFlags::CLONE_NEWNET).unwrap();
                work()
            });
            inside.join().unwrap()
        })
    }

    /// Connects once, and reads the response of [`Endpoint::serve`]. [`Endpoint::wait_response`] retries.
    pub(crate) fn tcp(&self, to: SocketAddr) -> Outcome {
        self.within(|| {
            let mut stream = match TcpStream::connect_timeout(&to, PACKET_TIMEOUT) {
                Ok(stream) => stream,
                Err(error) => return Outcome::of(&error),
            };
            stream.set_read_timeout(Some(PACKET_TIMEOUT)).unwrap();
            let mut text = String::new();
            match stream.read_to_string(&mut text) {
                Ok(_) => Outcome::parse(&text),
                Err(error) => Outcome::of(&error),
            }
        })
    }

    /// Waits until the endpoint called `by` responds, and returns the address that it saw.
    pub(crate) fn wait_response(&self, to: SocketAddr, by: &str) -> IpAddr {
        wait::until(&format!("{} gets a response from {by} at {to}", self.name), TIMEOUT, || {
            let outcome = self.tcp(to);
            anyhow::ensure!(outcome.responder() == Some(by), "{outcome:?}");
            Ok(Some(outcome.seen_address()))
        })
        .unwrap()
    }

    /// Waits until somebody listens there, and connects.
    pub(crate) fn connect(&self, to: SocketAddr) -> TcpStream {
        wait::until(&format!("{} connects to {to}", self.name), TIMEOUT, || {
            Ok(Some(self.within(|| TcpStream::connect_timeout(&to, PACKET_TIMEOUT))?))
        })
        .unwrap()
    }

    /// Sends one datagram and waits for the response.
    pub(crate) fn udp(&self, to: SocketAddr) -> Outcome {
        self.within(|| {
            let any = if to.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0; 16]) };
            let socket = UdpSocket::bind((any, 0)).unwrap();
            socket.set_read_timeout(Some(PACKET_TIMEOUT)).unwrap();
            // Otherwise the kernel hides errors that may be temporary.
            if to.is_ipv4() {
                setsockopt(&socket, sockopt::Ipv4RecvErr, &true).unwrap()
            } else {
                setsockopt(&socket, sockopt::Ipv6RecvErr, &true).unwrap()
            }
            let mut text = [0; 100];
            let received = socket.connect(to).and_then(|()| socket.send(b"who?")).and_then(|_| socket.recv(&mut text));
            match received {
                Ok(length) => Outcome::parse(&String::from_utf8_lossy(&text[..length])),
                Err(error) => Outcome::of(&error),
            }
        })
    }

    /// Sends one echo request, and returns whether there was a response.
    pub(crate) fn ping(&self, to: IpAddr) -> bool {
        self.run(&["busybox", "ping", "-c", "1", "-W", "1", &to.to_string()]).is_ok()
    }

    /// Runs a program of the host in this network stack.
    pub(crate) fn run(&self, argv: &[&str]) -> anyhow::Result<String> {
        let enter = format!("--net={}", self.netns);
        host::run(&[&["nsenter", enter.as_str()], argv].concat())
    }

    /// Responds on these TCP and UDP ports with the endpoint's name and the client's address, until the result is
    /// dropped.
    pub(crate) fn serve(&self, ports: &[u16]) -> Server {
        let stop = Arc::new(AtomicBool::new(false));
        let name = self.name.clone();
        let stopped = stop.clone();
        let sockets = self.within(|| ports.iter().map(|port| PortSockets::open(*port)).collect::<Vec<_>>());
        let thread = std::thread::spawn(move || {
            while !stopped.load(Ordering::Relaxed) {
                let mut fds: Vec<PollFd<'_>> = sockets.iter().flat_map(PortSockets::fds).collect();
                poll(&mut fds, PollTimeout::from(100_u8)).unwrap();
                sockets.iter().for_each(|sockets| sockets.respond(&name));
            }
        });
        Server { stop, thread: Some(thread) }
    }
}

/// The server of [`Endpoint::serve`].
pub(crate) struct Server {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        let ended = self.thread.take().map(JoinHandle::join);
        assert!(std::thread::panicking() || !matches!(ended, Some(Err(_))), "the server panicked");
    }
}

/// The sockets of one port.
struct PortSockets {
    tcp: TcpListener,
    udp: UdpSocket,
}

impl PortSockets {
    fn open(port: u16) -> Self {
        let all = (Ipv6Addr::UNSPECIFIED, port);
        let sockets = Self { tcp: TcpListener::bind(all).unwrap(), udp: UdpSocket::bind(all).unwrap() };
        sockets.tcp.set_nonblocking(true).unwrap();
        sockets.udp.set_nonblocking(true).unwrap();
        sockets
    }

    fn fds(&self) -> [PollFd<'_>; 2] {
        [self.tcp.as_fd(), self.udp.as_fd()].map(|fd| PollFd::new(fd, PollFlags::POLLIN))
    }

    fn respond(&self, name: &str) {
        let text = |peer: SocketAddr| format!("{name} {}", peer.ip().to_canonical());
        // Clients that close the connection early do not matter.
        while let Ok((mut stream, peer)) = self.tcp.accept() {
            let _ = stream.write_all(text(peer).as_bytes());
        }
        let mut buffer = [0; 100];
        while let Ok((_, peer)) = self.udp.recv_from(&mut buffer) {
            let _ = self.udp.send_to(text(peer).as_bytes(), peer);
        }
    }
}

/// Kind of packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Tcp,
    Udp,
    Ping,
}

/// Expected outcome of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Expected {
    /// There is a response.
    Passes,
    /// The sender gets an error at once.
    Refused,
    Silent,
}

/// A packet with its expected outcome.
#[derive(Debug)]
pub(crate) struct Case<'a> {
    pub what: &'a str,
    pub from: &'a Endpoint,
    pub kind: Kind,
    /// A ping ignores the port.
    pub to: SocketAddr,
    pub expected: Expected,
}

impl Case<'_> {
    /// Sends the packet, and returns the difference from the expected outcome, if any.
    fn failure(&self) -> Option<String> {
        let begun = Instant::now();
        let outcome = match self.kind {
            Kind::Tcp => self.from.tcp(self.to),
            Kind::Udp => self.from.udp(self.to),
            Kind::Ping if self.from.ping(self.to.ip()) => Outcome::Answered(String::new(), self.to.ip()),
            Kind::Ping => Outcome::Silent,
        };
        let as_expected = match (self.expected, &outcome) {
            (Expected::Passes, Outcome::Answered(..)) | (Expected::Silent, Outcome::Silent) => true,
            (Expected::Refused, Outcome::Refused) => begun.elapsed() < PACKET_TIMEOUT,
            (Expected::Passes | Expected::Refused | Expected::Silent, _) => false,
        };
        let from = &self.from.name;
        let to = self.to;
        (!as_expected).then(|| {
            format!("{}: {:?} {from} -> {to}: {outcome:?}, expected {:?}", self.what, self.kind, self.expected)
        })
    }

    /// The sender's view of its network, and where OVN would send the packet.
    fn explain(&self) -> String {
        let output = |argv: &[&str]| self.from.run(argv).unwrap_or_else(|error| format!("{error:#}"));
        let mut text = output(&["ip", "-br", "address"]) + &output(&["ip", "neighbour"]);
        if let Some(api) = &self.from.trace {
            let kind = match self.kind {
                Kind::Tcp => format!("tcp&port={}", self.to.port()),
                Kind::Udp => format!("udp&port={}", self.to.port()),
                Kind::Ping => "icmp".to_owned(),
            };
            let from = &self.from.name;
            let to = self.to.ip();
            let trace = api.get(&format!("/1.0/network-trace?instance={from}&address={to}&protocol={kind}"));
            text += &trace.map_or_else(|error| format!("{error:#}"), |t| format!("{}: {}", t["outcome"], t["end"]));
        }
        text
    }
}

/// Waits until all packets have their expected outcome at the same time.
pub(crate) fn expect_all(cases: &[Case<'_>]) {
    if let Err(failures) = try_all(cases) {
        panic!("{failures}");
    }
}

/// Like [`expect_all`], but returns the failures of the last round.
pub(crate) fn try_all(cases: &[Case<'_>]) -> Result<(), String> {
    let begun = Instant::now();
    loop {
        let failures: Vec<(&Case<'_>, String)> = std::thread::scope(|scope| {
            let sent: Vec<_> = cases.iter().map(|case| (case, scope.spawn(|| case.failure()))).collect();
            sent.into_iter().filter_map(|(case, thread)| Some((case, thread.join().unwrap()?))).collect()
        });
        let Some((first, _)) = failures.first() else { return Ok(()) };
        if begun.elapsed() > TIMEOUT {
            let all: Vec<&str> = failures.iter().map(|(_, why)| why.as_str()).collect();
            return Err(format!("{}\nthe first:\n{}", all.join("\n"), first.explain()));
        }
    }
}
