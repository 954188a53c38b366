//! The rate of one TCP connection between two guests.

use std::fs::File;
use std::io::{Read, Write};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Result;
use nix::sched::{CloneFlags, CpuSet, sched_getcpu, sched_setaffinity, setns};
use nix::unistd::Pid;

const CHUNK: usize = 128 << 10;
const THIS_THREAD: Pid = Pid::from_raw(0);

/// The ends of a connection. Guests are identified by one of their processes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Path {
    pub(crate) sender: i64,
    pub(crate) receiver: i64,
    pub(crate) address: IpAddr,
}

/// Sends for this long over a new connection, and returns the rate in Gbit/s.
pub(crate) fn rate(path: Path, duration: Duration) -> Result<f64> {
    let listener = inside(path.receiver, || TcpListener::bind(SocketAddr::new(path.address, 0)))?;
    let target = listener.local_addr()?;
    let sender = inside(path.sender, || TcpStream::connect_timeout(&target, Duration::from_secs(10)))?;
    let (receiver, _) = listener.accept()?;
    std::thread::scope(|scope| {
        let receiving = scope.spawn(|| receive(receiver));
        let sending = scope.spawn(|| send(sender, duration));
        let begun = sending.join().expect("sending does not panic")?;
        let (bytes, ended) = receiving.join().expect("receiving does not panic")?;
        Ok(bytes * 8.0 / (ended - begun).as_secs_f64() / 1e9)
    })
}

/// The same with both ends on one core, where it varies far less: it follows the CPU time for each byte.
pub(crate) fn rate_on_one_core(path: Path, duration: Duration) -> Result<f64> {
    let pinned = || {
        let mut core = CpuSet::new();
        core.set(sched_getcpu()?)?;
        sched_setaffinity(THIS_THREAD, &core)?;
        rate(path, duration)
    };
    std::thread::scope(|scope| scope.spawn(pinned).join().expect("measuring does not panic"))
}

/// Returns when it began.
fn send(mut stream: TcpStream, duration: Duration) -> Result<Instant> {
    let chunk = vec![1; CHUNK];
    let begun = Instant::now();
    while begun.elapsed() < duration {
        stream.write_all(&chunk)?;
    }
    Ok(begun)
}

/// Returns the number of bytes, and when the last arrived.
fn receive(mut stream: TcpStream) -> Result<(f64, Instant)> {
    let mut buffer = vec![0; CHUNK];
    let mut bytes = 0.0;
    loop {
        match stream.read(&mut buffer)? {
            0 => return Ok((bytes, Instant::now())),
            count => bytes += f64::from(u32::try_from(count)?),
        }
    }
}

/// Makes a socket in the network namespace of a process. The thread that enters the namespace ends afterwards.
fn inside<T: Send>(pid: i64, make: impl FnOnce() -> std::io::Result<T> + Send) -> Result<T> {
    let enter = move || -> Result<T> {
        setns(File::open(format!("/proc/{pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        Ok(make()?)
    };
    std::thread::scope(|scope| scope.spawn(enter).join().expect("making a socket does not panic"))
}
