//! QMP, the protocol that controls a running QEMU: one JSON object per line, each way, over a Unix socket.
//!
//! QEMU accepts the next client of a socket only when the previous one has disconnected, so connections are short; the
//! time to connect includes that wait. Events have their own socket. QEMU has dropped the privileges to open most
//! files, so they are opened here and passed as descriptors.

mod command;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Interest};
use tokio::net::UnixStream;
use tokio::time::timeout;

pub(crate) use command::{
    AnnounceSelf, Balloon, BlockDirtyBitmapAdd, BlockDirtyBitmapRemove, BlockExportAdd, BlockInfo, BlockJobSetSpeed,
    BlockResize, BlockSetIoThrottle, BlockStats, BlockdevAdd, BlockdevBackup, BlockdevDel, BlockdevRemoveMedium,
    BlockdevReopen, BlockdevSetActive, BlockdevSnapshot, ChardevAdd, ChardevRemove, Command, Cont, DeviceAdd,
    DeviceDel, Getfd, Job, JobCancel, JobDismiss, MemoryDeviceData, Migrate, MigrateCancel, MigrateContinue,
    MigrateIncoming, MigrateSetCapabilities, MigrateSetParameters, Migration, NbdServerStart, NbdServerStop, NetdevAdd,
    NetdevDel, Powerdown, ProcessorSlot, QomGet, QomList, QomSet, QueryBalloon, QueryBlock, QueryBlockstats,
    QueryHotpluggableCpus, QueryJobs, QueryKvm, QueryMemoryDevices, QueryMigrate, QueryNamedBlockNodes, QueryStatus,
    RingbufRead, RunState, Screendump, Stop, Transaction,
};

/// How long QEMU may take to answer. Its main loop may be held up by a slow disk.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
/// Delay between attempts to connect. An attempt fails while the short listen backlog of QEMU's socket is full.
const CONNECT_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Longest line in bytes, far above any answer to the commands used here.
const MAX_LINE: u64 = 1 << 20;
/// Delay between requests to release a device: a guest that is booting misses them.
const RELEASE_RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// QEMU may still hold the backend of a device that it has reported as deleted. These are the time limit and the
/// interval for retrying the removal of the backend.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Why a QMP command failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QmpError {
    #[error("cannot communicate with QEMU")]
    Io(#[from] io::Error),
    #[error("QEMU closed its control socket")]
    Closed,
    #[error("QEMU refused {command}: {text}")]
    Refused { command: &'static str, text: String },
    #[error("cannot parse QEMU's answer")]
    Parse(#[from] serde_json::Error),
    #[error("QEMU did not answer {command} within {after:?}")]
    Timeout { command: &'static str, after: Duration },
    #[error("the guest did not release it in time: it may be booting or paused")]
    NotReleased,
    #[error(
        "the guest did not release its vsock device in time: it may be booting, paused, or missing PCI hot-plug drivers"
    )]
    VsockNotReleased,
}

impl QmpError {
    /// Whether QEMU refused a command because it does not have the object.
    fn is_object_missing(&self) -> bool {
        self.refusal_matches(|text| text.ends_with("not found") || text.starts_with("Failed to find"))
    }

    /// Whether QEMU refused an unplug because one is already pending, or the guest is still initializing the device.
    fn is_unplug_pending(&self) -> bool {
        self.refusal_matches(|text| text.contains("in the process of unplug") || text.contains("guest is busy"))
    }

    /// Whether QEMU still uses the object to be removed.
    fn is_busy(&self) -> bool {
        self.refusal_matches(|text| text.ends_with("is busy"))
    }

    /// Whether QEMU refused to hot-plug a vCPU because the secure boot firmware has not enabled CPU hot-plug.
    pub(crate) fn is_barred_by_firmware(&self) -> bool {
        self.refusal_matches(|text| text.contains("with SMI wasn't enabled"))
    }

    /// Whether nobody listens on the socket that QEMU was to connect to.
    pub(crate) fn is_socket_without_listener(&self) -> bool {
        self.refusal_matches(|text| text.contains("Failed to connect"))
    }

    fn refusal_matches(&self, predicate: impl Fn(&str) -> bool) -> bool {
        matches!(self, QmpError::Refused { text, .. } if predicate(text))
    }
}

/// One connection.
#[derive(Debug)]
pub(crate) struct Qmp {
    stream: BufReader<UnixStream>,
    /// The bytes of the next message that have been received so far.
    partial_line: Vec<u8>,
    /// The ids and paths of the devices that the guest has released since this connection was opened.
    released_devices: BTreeSet<String>,
}

impl Qmp {
    /// Connects, and waits for QEMU's greeting for at most `time_limit`.
    pub(crate) async fn connect(socket: &Path, time_limit: Duration) -> Result<Self, QmpError> {
        let handshake = async {
            let stream = loop {
                match UnixStream::connect(socket).await {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                        tokio::time::sleep(CONNECT_RETRY_INTERVAL).await
                    }
                    other => break other?,
                }
            };
            let mut qmp =
                Qmp { stream: BufReader::new(stream), partial_line: Vec::new(), released_devices: BTreeSet::new() };
            // Wait for the greeting, because commands that are sent before it would be lost.
            qmp.next_message().await?;
            qmp.send_and_receive(&command::Capabilities {}, None).await?;
            Ok(qmp)
        };
        timeout(time_limit, handshake)
            .await
            .unwrap_or(Err(QmpError::Timeout { command: "the connection", after: time_limit }))
    }

    /// Runs a command and returns its answer.
    pub(crate) async fn run<C: Command>(&mut self, command: &C) -> Result<C::Answer, QmpError> {
        self.run_with_descriptor(command, None).await
    }

    /// Runs a command, and passes the descriptor of `file`, if any, to QEMU with it.
    pub(crate) async fn run_with_descriptor<C: Command>(
        &mut self,
        command: &C,
        file: Option<&File>,
    ) -> Result<C::Answer, QmpError> {
        if let Ok(response) = timeout(RESPONSE_TIMEOUT, self.send_and_receive(command, file)).await {
            return response;
        }
        // Close the connection, or the next command would mistake the late answer for its own.
        let _ = self.stream.shutdown().await;
        Err(QmpError::Timeout { command: C::NAME, after: RESPONSE_TIMEOUT })
    }

    /// Runs a command that removes an object. Succeeds if the object does not exist.
    pub(crate) async fn run_removal<C: Command>(&mut self, command: &C) -> Result<(), QmpError> {
        let started_at = Instant::now();
        loop {
            match self.run(command).await {
                Err(error) if error.is_object_missing() => return Ok(()),
                Err(error) if error.is_busy() && started_at.elapsed() < BUSY_TIMEOUT => {}
                other => return other.map(drop),
            }
            tokio::time::sleep(BUSY_RETRY_INTERVAL).await;
        }
    }

    /// Adds a block node for `file`. `build_node` returns the node's arguments, given the name under which QEMU can
    /// open the file.
    pub(crate) async fn add_block_node(
        &mut self,
        file: &File,
        build_node: impl FnOnce(&str) -> Value + Send,
    ) -> Result<(), QmpError> {
        self.run_with_fdset(file, |filename| BlockdevAdd { node: build_node(&filename) }).await.map(drop)
    }

    /// Passes `file` to QEMU, and runs a command that is built from the name under which QEMU can open it.
    pub(crate) async fn run_with_fdset<C: Command>(
        &mut self,
        file: &File,
        build_command: impl FnOnce(String) -> C + Send,
    ) -> Result<C::Answer, QmpError> {
        let fdset_id = self.run_with_descriptor(&command::AddFd {}, Some(file)).await?.fdset_id;
        let response = self.run(&build_command(format!("/dev/fdset/{fdset_id}"))).await;
        self.run(&command::RemoveFd { fdset_id }).await?;
        response
    }

    /// Asks the guest to release a device, named by its ID or path, and waits until the guest has done so. Succeeds if
    /// the device does not exist.
    pub(crate) async fn unplug(&mut self, id: &str, time_limit: Duration) -> Result<(), QmpError> {
        self.released_devices.remove(id);
        let started_at = Instant::now();
        loop {
            match self.run(&DeviceDel { id: id.to_owned() }).await {
                Err(error) if error.is_object_missing() => return Ok(()),
                Err(error) if !error.is_unplug_pending() => return Err(error),
                Ok(_) | Err(_) => {}
            }
            match timeout(RELEASE_RETRY_INTERVAL.min(time_limit), self.wait_for_release(id)).await {
                Ok(result) => return result,
                Err(_) if started_at.elapsed() < time_limit => {}
                Err(_) => return Err(QmpError::NotReleased),
            }
        }
    }

    async fn wait_for_release(&mut self, id: &str) -> Result<(), QmpError> {
        while !self.released_devices.contains(id) {
            self.next_message().await?;
        }
        Ok(())
    }

    /// Returns the name of the next event, and skips all other messages.
    pub(crate) async fn next_event(&mut self) -> Result<String, QmpError> {
        loop {
            if let Message::Event { event, .. } = self.next_message().await? {
                return Ok(event);
            }
        }
    }

    async fn send_and_receive<C: Command>(&mut self, command: &C, file: Option<&File>) -> Result<C::Answer, QmpError> {
        let mut line = serde_json::to_vec(&json!({ "execute": C::NAME, "arguments": command }))?;
        line.push(b'\n');
        let sent_bytes = match file {
            Some(file) => self.send_with_descriptor(&line, file).await?,
            None => 0,
        };
        self.stream.write_all(&line[sent_bytes..]).await?;
        loop {
            match self.next_message().await? {
                Message::Answer { value } => return Ok(serde_json::from_value(value)?),
                Message::Refusal { error } => {
                    return Err(QmpError::Refused { command: C::NAME, text: error.desc });
                }
                Message::Event { .. } | Message::Greeting {} => {}
            }
        }
    }

    /// Sends the start of a line together with a descriptor. Returns the number of bytes sent.
    async fn send_with_descriptor(&self, line: &[u8], file: &File) -> io::Result<usize> {
        let stream = self.stream.get_ref();
        let send = || -> io::Result<usize> {
            let buffers = [IoSlice::new(line)];
            let descriptors = [file.as_raw_fd()];
            let control_messages = [ControlMessage::ScmRights(&descriptors)];
            Ok(sendmsg::<()>(stream.as_raw_fd(), &buffers, &control_messages, MsgFlags::empty(), None)?)
        };
        stream.async_io(Interest::WRITABLE, send).await
    }

    /// The next message. Cancel-safe.
    async fn next_message(&mut self) -> Result<Message, QmpError> {
        (&mut self.stream).take(MAX_LINE).read_until(b'\n', &mut self.partial_line).await?;
        if self.partial_line.last() != Some(&b'\n') {
            return Err(QmpError::Closed);
        }
        let message: Message = serde_json::from_slice(&std::mem::take(&mut self.partial_line))?;
        if let Message::Event { event, data } = &message
            && event == "DEVICE_DELETED"
        {
            // Devices that QEMU created itself have a path, but no id.
            let names = ["device", "path"].iter().filter_map(|key| data[key].as_str());
            self.released_devices.extend(names.map(str::to_owned));
        }
        Ok(message)
    }
}

#[derive(Debug, Deserialize)]
#[serde(untagged)]
enum Message {
    Answer {
        #[serde(rename = "return")]
        value: Value,
    },
    Refusal {
        error: Refusal,
    },
    Event {
        event: String,
        #[serde(default)]
        data: Value,
    },
    Greeting {},
}

#[derive(Debug, Deserialize)]
struct Refusal {
    desc: String,
}

#[cfg(test)]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(5);

    /// A fake QEMU that sends one of `answers` for each line that it reads.
    async fn server(listener: UnixListener, greeting: &str, answers: &[&str]) -> Vec<String> {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        stream.write_all(greeting.as_bytes()).await.unwrap();
        let mut asked = Vec::new();
        for answer in answers {
            let mut line = String::new();
            stream.read_line(&mut line).await.unwrap();
            asked.push(line);
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        asked
    }

    #[tokio::test]
    async fn answers_events_and_refusals_are_distinguished() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let answers = [
            "{\"return\": {}}\r\n",
            "{\"event\": \"STOP\", \"timestamp\": {}}\r\n{\"return\": {\"status\": \"io-error\", \"running\": false}}\r\n",
            "{\"error\": {\"class\": \"GenericError\", \"desc\": \"no such thing\"}}\r\n",
        ];
        let client = async {
            let mut qmp = Qmp::connect(&path, LIMIT).await.unwrap();
            assert_eq!(qmp.run(&QueryStatus {}).await.unwrap().status, RunState::IoError);
            let refused = qmp.run(&Balloon { value: 7 }).await.unwrap_err();
            assert_eq!(refused.to_string(), "QEMU refused balloon: no such thing");
            assert!(matches!(qmp.run(&Cont {}).await, Err(QmpError::Closed | QmpError::Io(_))));
        };
        let (asked, ()) = tokio::join!(server(listener, "{\"QMP\": {\"version\": {}}}\r\n", &answers), client);
        assert_eq!(asked[0], "{\"arguments\":{},\"execute\":\"qmp_capabilities\"}\n");
        assert_eq!(asked[2], "{\"arguments\":{\"value\":7},\"execute\":\"balloon\"}\n");
    }

    #[test]
    fn a_socket_without_a_server_is_distinguished_from_other_refusals() {
        let refused = |text: &str| QmpError::Refused { command: ChardevAdd::NAME, text: text.to_owned() };
        assert!(
            refused("Failed to add chardev 'vsock': Failed to connect to '/x': Connection refused")
                .is_socket_without_listener()
        );
        assert!(!refused("Chardev with id 'vsock' already exists").is_socket_without_listener());
    }

    #[tokio::test]
    async fn events_are_received() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("events.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let answer = "{\"return\": {}}\r\n{\"event\": \"RESET\", \"data\": {\"guest\": true}, \"timestamp\": {}}\r\n";
        let client = async { Qmp::connect(&path, LIMIT).await.unwrap().next_event().await.unwrap() };
        let answers = [answer];
        let (_, event) = tokio::join!(server(listener, "{\"QMP\": {}}\r\n", &answers), client);
        assert_eq!(event, "RESET");
    }

    #[tokio::test]
    async fn a_device_is_unplugged_once_the_guest_has_released_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let event = r#"{"event": "DEVICE_DELETED", "data": {"device": "a", "path": "/machine/a"}, "timestamp": {}}"#;
        let refusal = |text: &str| format!("{{\"error\": {{\"class\": \"GenericError\", \"desc\": \"{text}\"}}}}\r\n");
        let answers = [
            "{\"return\": {}}\r\n",
            // QEMU may send the device event before or after its reply.
            &format!("{event}\r\n{{\"return\": {{}}}}\r\n"),
            &format!("{{\"return\": {{}}}}\r\n{event}\r\n"),
            &refusal("Device 'a' not found"),
            &refusal("Device a is already in the process of unplug"),
            &refusal("Hot-unplug failed: guest is busy (power indicator blinking)"),
            &refusal("Bus 'port1' does not support hotplugging"),
        ];
        let client = async {
            let mut qmp = Qmp::connect(&path, LIMIT).await.unwrap();
            for _ in 0..3 {
                qmp.unplug("a", LIMIT).await.unwrap();
            }
            for _ in 0..2 {
                let late = qmp.unplug("a", Duration::from_millis(10)).await.unwrap_err();
                assert!(matches!(late, QmpError::NotReleased), "{late}");
            }
            let refused = qmp.unplug("a", LIMIT).await.unwrap_err();
            assert!(refused.to_string().ends_with("does not support hotplugging"), "{refused}");
        };
        let (asked, ()) = tokio::join!(server(listener, "{\"QMP\": {}}\r\n", &answers), client);
        assert_eq!(asked[1], "{\"arguments\":{\"id\":\"a\"},\"execute\":\"device_del\"}\n");
    }

    #[tokio::test]
    async fn a_backend_is_removed_once_qemu_has_released_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let done = "{\"return\": {}}\r\n";
        let busy = "{\"error\": {\"class\": \"GenericError\", \"desc\": \"Chardev 'vsock' is busy\"}}\r\n";
        let client = async {
            let mut qmp = Qmp::connect(&path, LIMIT).await.unwrap();
            qmp.run_removal(&ChardevRemove { id: "vsock".into() }).await.unwrap();
        };
        let answers = [done, busy, busy, done];
        let (asked, ()) = tokio::join!(server(listener, "{\"QMP\": {}}\r\n", &answers), client);
        assert!(asked[3].contains("chardev-remove"), "{asked:?}");
    }

    #[tokio::test]
    async fn a_dead_server_fails_at_once() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("qmp.sock");
        let listener = UnixListener::bind(&path).unwrap();
        let (failed, ()) = tokio::join!(Qmp::connect(&path, LIMIT), async { drop(listener) });
        assert!(matches!(failed, Err(QmpError::Closed | QmpError::Io(_))), "{failed:?}");
    }
}
