//! Contact with the agent of a guest whose vsock(7) a program carries.
//!
//! vhost-device-vsock stops serving its guest, without a word, if somebody connects while the guest's driver begins to use the
//! device, or while the machine is paused; or if somebody hangs up before the guest has answered. All later connections wait for
//! nothing. So one task for each machine connects first, and everybody else only once the agent listens:
//!
//! ```text
//!   connects --+-- accepted ----> the agent listens: the others may connect. Looks again from time to time
//!       ^      |-- refused -----> the guest boots, or has no agent: tries again a moment later
//!       |      '-- no answer ---> the device is dead, and the guest gets another one --.
//!       '------------------------------------------------------------------------------'
//! ```
//! **Failure.** A guest that does not release the dead device stays without contact until it reboots.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use basalt_machine::agent::{Port, probe_port};
use basalt_model::InstanceId;
use basalt_runtime::{Backoff, BoxError, chain};
use serde_json::json;

use super::{CONNECT_TIMEOUT, Host};
use crate::hardware::{VSOCK_PORT, user};
use crate::qmp::{ChardevAdd, ChardevRemove, DeviceAdd, DeviceDel, Qmp, QmpError, QueryStatus, RunState};
use crate::vsock::{self, Backend, Vsock};

/// How long a guest may take to answer. It may be short of CPU time.
const PATIENCE: Duration = Duration::from_secs(15);
/// Delay between two looks at a guest that has just begun to boot, and how long that takes.
const BOOTING: Duration = Duration::from_millis(500);
const BOOTING_FOR: Duration = Duration::from_secs(300);
/// The same for a guest that was in contact, or has no agent.
const PERIOD: Duration = Duration::from_secs(10);
/// Shortest and longest delay between attempts to replace a device: a guest may boot slowly before it releases the old one.
const RETRY: Duration = Duration::from_secs(1);
const MAX_RETRY: Duration = Duration::from_secs(5);
/// After so many attempts without a socket to connect to, the program has ended. It makes a new one for each device.
const ATTEMPTS: u32 = 4;

/// What is known of a guest's vsock device.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Device {
    /// Nobody has connected yet.
    New,
    /// The guest may have rebooted, or may have none.
    Unknown,
    /// It was reset, or does not answer.
    Dead,
}

/// Guests with whose agents a task looks for contact. Nobody else may connect to them.
#[derive(Debug, Default)]
pub(super) struct Sought(Mutex<BTreeMap<InstanceId, Weak<()>>>);

impl Sought {
    /// Adds a guest, until what is returned is dropped.
    fn add(&self, id: InstanceId) -> Arc<()> {
        let (held, mut guests) = (Arc::new(()), self.lock());
        guests.retain(|_, held| held.strong_count() > 0);
        guests.insert(id, Arc::downgrade(&held));
        held
    }

    pub(super) fn contains(&self, id: InstanceId) -> bool {
        self.lock().get(&id).is_some_and(|held| held.strong_count() > 0)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<InstanceId, Weak<()>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits until the guest's agent listens. Where the kernel carries vsock, only waits while a guest that is not new is paused.
pub(super) async fn find(host: &Host, id: InstanceId, device: Device) {
    if device == Device::Unknown {
        until_runs(host, id).await;
    }
    if vsock::has_program(host.folder(id).path()) {
        seek(host, id, device, PATIENCE).await;
    }
}

/// Finds contact again whenever it is lost.
pub(super) async fn keep(host: &Host, id: InstanceId) {
    let folder = host.folder(id);
    while vsock::has_program(folder.path()) {
        tokio::time::sleep(PERIOD).await;
        if runs(host, id).await && probe_port(&vsock::guest(folder.path()), PATIENCE).await == Port::Silent {
            seek(host, id, Device::Dead, PATIENCE).await;
        }
    }
}

async fn seek(host: &Host, id: InstanceId, mut device: Device, patience: Duration) {
    let (socket, begun) = (vsock::guest(host.folder(id).path()), Instant::now());
    let mut held = None;
    loop {
        if device != Device::Unknown {
            held.get_or_insert_with(|| host.sought.add(id));
        }
        if device == Device::Dead {
            replace(host, id).await;
        }
        until_runs(host, id).await;
        device = match (probe_port(&socket, patience).await, device) {
            (Port::Open, _) => return,
            (Port::Closed, Device::New | Device::Dead) => {
                tokio::time::sleep(if begun.elapsed() < BOOTING_FOR { BOOTING } else { PERIOD }).await;
                Device::New
            }
            (Port::Closed, Device::Unknown) => Device::Dead,
            (Port::Silent, _) => {
                tracing::info!(instance = %id, "the guest's vsock does not answer: it gets another one");
                Device::Dead
            }
        };
    }
}

async fn until_runs(host: &Host, id: InstanceId) {
    while !runs(host, id).await {
        tokio::time::sleep(RETRY).await;
    }
}

/// Whether the guest runs, and is not paused.
async fn runs(host: &Host, id: InstanceId) -> bool {
    let asked = async {
        let mut qmp = Qmp::connect(&host.folder(id).file("qmp.sock"), CONNECT_TIMEOUT).await?;
        qmp.run(&QueryStatus {}).await
    };
    matches!(asked.await, Ok(found) if found.status == RunState::Running)
}

/// Gives the guest another vsock device, as soon as it releases the old one.
async fn replace(host: &Host, id: InstanceId) {
    let (mut backoff, mut unserved) = (Backoff::new(RETRY, MAX_RETRY), 0);
    while let Err(error) = try_to_replace(host, id).await {
        tracing::trace!(instance = %id, error = chain(&error), "the guest has not released its vsock device yet");
        unserved = if error.is_unserved() { unserved + 1 } else { 0 };
        if unserved == ATTEMPTS {
            unserved = 0;
            if let Err(error) = start_program(host, id).await {
                tracing::warn!(instance = %id, error = chain(&*error), "cannot start the program for the guest's vsock again");
            }
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
    tracing::info!(instance = %id, "plugged in vsock for the guest");
}

async fn try_to_replace(host: &Host, id: InstanceId) -> Result<(), QmpError> {
    let mut qmp = Qmp::connect(&host.folder(id).file("qmp.sock"), CONNECT_TIMEOUT).await?;
    // QEMU refuses each of these if it was already done, and the next one until it is.
    for refused in
        [qmp.run(&DeviceDel { id: "vsock".to_owned() }).await, qmp.run(&ChardevRemove { id: "vsock".to_owned() }).await]
    {
        match refused {
            Ok(_) | Err(QmpError::Refused { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    let address = json!({ "type": "unix", "data": { "path": vsock::control(host.folder(id).path()) } });
    let backend = json!({ "type": "socket", "data": { "addr": address, "server": false } });
    qmp.run(&ChardevAdd { id: "vsock".to_owned(), backend }).await?;
    let device = json!({ "driver": "vhost-user-vsock-pci", "id": "vsock", "bus": VSOCK_PORT, "chardev": "vsock" });
    qmp.run(&DeviceAdd { device }).await.map(drop)
}

/// Starts the program once more: it ends when its device is taken out after it has failed.
async fn start_program(host: &Host, id: InstanceId) -> Result<(), BoxError> {
    let Vsock::Program(program) = Vsock::of_host() else { return Ok(()) };
    let (folder, groups, record) = (host.folder(id), host.group(id).create()?, host.machine_record(id)?);
    let (folder, user, id) = (folder.path(), user(id), record.vsock_id);
    Ok(Backend { program: &program, folder, groups: &groups, user, id }.start(&*host.runner).await?)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use basalt_driver::Error;
    use basalt_driver::host::cgroup::Layout;
    use basalt_runtime::ScriptedRunner;
    use serde_json::Value;
    use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    /// Nobody waits for that long.
    const LONG: Duration = Duration::from_secs(60);

    /// Stands in for QEMU, and counts the devices that are plugged in.
    async fn engine(listener: UnixListener, added: &Cell<u32>) {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            stream.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
            let mut line = String::new();
            while stream.read_line(&mut line).await.is_ok_and(|read| read > 0) {
                let message: Value = serde_json::from_str(&line).unwrap();
                let answer = match message["execute"].as_str() {
                    Some("query-status") => json!({ "return": { "status": "running" } }),
                    Some("device_add") => {
                        added.set(added.get() + 1);
                        json!({ "return": {} })
                    }
                    _ => json!({ "return": {} }),
                };
                stream.write_all(format!("{answer}\r\n").as_bytes()).await.unwrap();
                line.clear();
            }
        }
    }

    /// Looks for contact while connections find the port as `answer` says, for the number of those before and of devices that
    /// were plugged in. Returns the last of these numbers.
    async fn found(device: Device, patience: Duration, answer: impl Fn(u32, u32) -> Port) -> u32 {
        let root = tempfile::tempdir().unwrap();
        let host = Host {
            root: root.path().to_owned(),
            prefix: "test".into(),
            runner: Arc::new(ScriptedRunner::new()),
            layout: Layout::default(),
            sought: Sought::default(),
        };
        let id: InstanceId = "00000000-0000-4000-8000-000000000001".parse().unwrap();
        let folder = host.folder(id);
        std::fs::create_dir_all(folder.file("vsock")).unwrap();
        let qmp = UnixListener::bind(folder.file("qmp.sock")).unwrap();
        let guest = UnixListener::bind(vsock::guest(folder.path())).unwrap();
        let is_reserved = || matches!(host.agent(id), Err(Error::NoAgent { .. }));
        let added = Cell::new(0);
        let program = async {
            let (mut before, mut unanswered) = (0, Vec::new());
            while let Ok((mut stream, _)) = guest.accept().await {
                assert_eq!(is_reserved(), device != Device::Unknown || added.get() > 0);
                match answer(before, added.get()) {
                    Port::Open => {
                        // On a busy host, the caller may have given up.
                        let _ = stream.read_exact(&mut [0; 13]).await;
                        let _ = stream.write_all(b"OK 1\n").await;
                    }
                    Port::Closed => {}
                    Port::Silent => unanswered.push(stream),
                }
                before += 1;
            }
        };
        tokio::select! {
            () = seek(&host, id, device, patience) => {}
            () = engine(qmp, &added) => panic!("QEMU has ended"),
            () = program => panic!("the program has ended"),
        }
        assert!(!is_reserved());
        added.get()
    }

    #[test]
    fn a_guest_is_reserved_for_the_latest_task() {
        let (sought, id) = (Sought::default(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        let (first, second) = (sought.add(id), sought.add(id));
        drop(first);
        assert!(sought.contains(id));
        drop(second);
        assert!(!sought.contains(id));
    }

    #[tokio::test]
    async fn a_guest_keeps_its_device_while_it_boots() {
        let boots = |before: u32, _: u32| if before < 2 { Port::Closed } else { Port::Open };
        assert_eq!(found(Device::New, LONG, boots).await, 0);
        assert_eq!(found(Device::Unknown, LONG, |_, _| Port::Open).await, 0);
    }

    #[tokio::test]
    async fn a_dead_device_is_replaced() {
        assert_eq!(found(Device::Dead, LONG, |_, _| Port::Open).await, 1);
        let lacks = |_: u32, added: u32| if added == 0 { Port::Closed } else { Port::Open };
        assert_eq!(found(Device::Unknown, LONG, lacks).await, 1);
        // On a busy host, the next one may seem dead, too.
        let died = |_: u32, added: u32| if added == 0 { Port::Silent } else { Port::Open };
        assert!(found(Device::New, Duration::from_millis(200), died).await > 0);
    }
}
