//! Inspects the network namespace of another process.
//!
//! A thread that enters a namespace stays in it, so the inspection runs on a thread of its own that ends afterwards.
//! The threads of the async runtime never change their namespace.

use std::{fs::File, io, thread};

use nix::sched::{CloneFlags, setns};
use tokio::sync::oneshot;

use crate::{Error, Link, netlink};

/// The interfaces in the network namespace of process `pid` (for a container, its init), with addresses and counters.
/// The caller makes sure that the pid still belongs to that process.
pub async fn links_in_netns(pid: u32) -> Result<Vec<Link>, Error> {
    let to_error = |step, source| Error::Namespace { pid, step, source };
    let (sender, reply) = oneshot::channel();
    thread::Builder::new()
        .name("netns".to_owned())
        .spawn(move || {
            // Sending fails only if the caller has stopped waiting.
            let _ = sender.send(list_links_in_namespace(pid));
        })
        .map_err(|source| to_error("start a thread to list the interfaces", source))?;
    let panic_error = |_| to_error("list the interfaces", io::Error::other("the thread panicked"));
    reply.await.map_err(panic_error)?.map_err(|(step, source)| to_error(step, source))
}

/// Moves the calling thread into the network namespace of `pid`, and lists the interfaces there. An error consists of
/// the step that failed, and its cause.
fn list_links_in_namespace(pid: u32) -> Result<Vec<Link>, (&'static str, io::Error)> {
    let namespace = File::open(format!("/proc/{pid}/ns/net")).map_err(|error| ("open the network namespace", error))?;
    setns(namespace, CloneFlags::CLONE_NEWNET).map_err(|errno| ("enter the network namespace", errno.into()))?;
    let list_links = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(netlink::links())
    };
    list_links().map_err(|error| ("list the interfaces", error))
}
