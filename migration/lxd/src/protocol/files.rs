//! Transfers directory trees with the host's rsync, as the migration protocol of LXD and Incus does.
//!
//! ```text
//!  source  rsync SRC/ host:/ -e SHELL                         target  rsync --server . DST/
//!            SHELL's input and output <--- websocket "fs" --->          rsync's input and output
//! ```
//! rsync uses [`REMOTE_SHELL`] as its remote shell. Both sides must pass the same options. The target's rsync writes
//! whatever the source sends, so the code that starts it must restrict its access to the destination directory.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::header::Features;
use super::socket::{Socket, receive_stream, send_stream};

/// Name of the rsync executable.
pub const PROGRAM: &str = "rsync";
/// SELinux labels are specific to the host, so they are not transferred.
const WITHOUT_LABELS: &str = "--filter=-x security.selinux";
/// The options that LXD and Incus pass to the receiving rsync. The letters preserve owners, links, devices, times and
/// so on; those after `e.` are protocol capabilities.
const SERVER_OPTIONS: [&str; 7] =
    ["--server", "-vlogDtpre.iLsfx", "--numeric-ids", "--devices", "--partial", "--sparse", "--modify-window=-1"];
/// The matching options of the sending rsync.
const CLIENT_OPTIONS: [&str; 5] = ["-ar", "--devices", "--numeric-ids", "--partial", "--sparse"];
/// The remote shell that relays between the sending rsync and the socket, whose two directions are descriptors 3 and 4.
/// The shell exits when the stream from the target ends, because rsync waits for the shell's exit before it closes the
/// stream to the target.
pub const REMOTE_SHELL: &str = "sh -c 'exec 9<&0; cat <&9 >&4 & exec cat <&3' sh";
/// Exit code of rsync if source files vanished during the transfer.
const EXIT_FILES_VANISHED: i32 = 24;

fn negotiated_options(features: Features) -> Vec<String> {
    let mut options = Vec::new();
    if features.xattrs == Some(true) {
        options.extend(["--xattrs", WITHOUT_LABELS]);
    }
    if features.delete == Some(true) {
        options.push("--delete");
    }
    options.into_iter().map(str::to_owned).collect()
}

/// Returns the arguments for sending the directory.
pub fn sender_arguments(features: Features, directory: &str) -> Vec<String> {
    let options = CLIENT_OPTIONS.map(str::to_owned).into_iter().chain(negotiated_options(features));
    // The destination is a placeholder: the target chooses the real path.
    options.chain([directory, "localhost:/tmp/foo", "-e", REMOTE_SHELL].map(str::to_owned)).collect()
}

/// Returns the arguments for receiving into the directory.
pub fn receiver_arguments(features: Features, directory: &str) -> Vec<String> {
    let options = SERVER_OPTIONS.map(str::to_owned).into_iter().chain(negotiated_options(features));
    options.chain([".".to_owned(), directory.to_owned()]).collect()
}

/// Whether an exit code of rsync means success. A running guest may delete files while they are sent.
pub fn is_success(code: Option<i32>, is_guest_running: bool) -> bool {
    code == Some(0) || is_guest_running && code == Some(EXIT_FILES_VANISHED)
}

/// Relays a program's output and input over the socket until both streams end. `on_bytes` is called with the length of
/// each chunk that flows to the target.
pub async fn relay(
    socket: &mut Socket,
    output: impl AsyncRead + Unpin,
    input: impl AsyncWrite + Unpin,
    is_source: bool,
    on_bytes: &(dyn Fn(u64) + Sync),
) -> io::Result<()> {
    let ignore_bytes: &(dyn Fn(u64) + Sync) = &|_| ();
    let (on_sent, on_received) = if is_source { (on_bytes, ignore_bytes) } else { (ignore_bytes, on_bytes) };
    let Socket { out: socket_output, input: socket_input } = socket;
    tokio::try_join!(send_stream(output, socket_output, on_sent), receive_stream(socket_input, input, on_received))
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::socket::pair;

    const ALL: Features =
        Features { xattrs: Some(true), delete: Some(true), compress: Some(false), answers: Some(true) };

    /// The options must equal those of LXD and Incus, because they determine rsync's wire protocol.
    #[test]
    fn arguments_are_those_of_lxd_and_incus() {
        assert_eq!(
            receiver_arguments(ALL, "/volume/").join(" "),
            "--server -vlogDtpre.iLsfx --numeric-ids --devices --partial --sparse --modify-window=-1 --xattrs \
             --filter=-x security.selinux --delete . /volume/"
        );
        assert_eq!(
            sender_arguments(Features { xattrs: None, ..ALL }, "/volume/")[..9].join(" "),
            "-ar --devices --numeric-ids --partial --sparse --delete /volume/ localhost:/tmp/foo -e"
        );
    }

    #[test]
    fn files_may_vanish_while_a_guest_runs() {
        assert!(is_success(Some(0), false) && is_success(Some(24), true));
        assert!(!is_success(Some(24), false) && !is_success(Some(23), true) && !is_success(None, true));
    }

    #[tokio::test]
    async fn both_directions_end_by_themselves() {
        let (mut source, mut target) = pair();
        let source_output = vec![1; 200_000];
        let target_output = vec![2; 100];
        let mut target_input = Vec::new();
        let mut source_input = Vec::new();
        let is_source = true;
        let (sent, received) = tokio::join!(
            relay(&mut source, &source_output[..], &mut source_input, is_source, &|_| ()),
            relay(&mut target, &target_output[..], &mut target_input, !is_source, &|_| ()),
        );
        sent.and(received).unwrap();
        assert!(target_input == source_output && source_input == target_output);
        // The next stream follows on the same socket.
        source.send_text(b"next".to_vec()).await.unwrap();
        assert_eq!(target.receive_text(4).await.unwrap(), "next");
    }
}
