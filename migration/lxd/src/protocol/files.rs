//! Trees of files, which the host's rsync sends and receives.
//!
//! ```text
//!  source  rsync SRC/ host:/ -e PROGRAM                    target  rsync --server . DST/
//!            PROGRAM's input and output <--- fs socket ---> input and output
//! ```
//! rsync believes that it talks to another host, through [`CONNECT`]. Both sides have to pass it the
//! same options. What the target's rsync can reach is up to its caller, as it does what the source says.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};

use super::header::Features;
use super::socket::{Socket, pass_in, pass_out};

/// The program.
pub const PROGRAM: &str = "rsync";
/// Labels belong to the host.
const WITHOUT_LABELS: &str = "--filter=-x security.selinux";
/// What the other servers begin with. Its letters stand for owners, links, devices, times and so on; those after `e.`
/// indicate what the protocol may use.
const SERVER: [&str; 7] =
    ["--server", "-vlogDtpre.iLsfx", "--numeric-ids", "--devices", "--partial", "--sparse", "--modify-window=-1"];
/// The same for the client's side.
const CLIENT: [&str; 5] = ["-ar", "--devices", "--numeric-ids", "--partial", "--sparse"];
/// The program between the sending rsync and the socket, whose two directions are open as files 3 and 4. It ends with the
/// one from the target: rsync waits for it before it closes the other one.
pub const CONNECT: &str = "sh -c 'exec 9<&0; cat <&9 >&4 & exec cat <&3' sh";
/// Some files have vanished while they were read.
const VANISHED: i32 = 24;

fn agreed(features: Features) -> Vec<String> {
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
pub fn sender(features: Features, directory: &str) -> Vec<String> {
    let options = CLIENT.map(str::to_owned).into_iter().chain(agreed(features));
    // The target knows where to put it.
    options.chain([directory, "localhost:/tmp/foo", "-e", CONNECT].map(str::to_owned)).collect()
}

/// Returns the arguments for receiving into the directory.
pub fn receiver(features: Features, directory: &str) -> Vec<String> {
    let options = SERVER.map(str::to_owned).into_iter().chain(agreed(features));
    options.chain([".".to_owned(), directory.to_owned()]).collect()
}

/// Whether rsync has done its work, by its exit code. A guest that runs deletes files while they are sent.
pub fn is_good(code: Option<i32>, runs: bool) -> bool {
    code == Some(0) || runs && code == Some(VANISHED)
}

/// Connects the output and the input of a program with the other side, until both have ended. `notify` counts the bytes in the
/// direction of the target.
pub async fn connect(
    socket: &mut Socket,
    (output, input): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
    is_source: bool,
    notify: &(dyn Fn(u64) + Sync),
) -> io::Result<()> {
    let silent: &(dyn Fn(u64) + Sync) = &|_| ();
    let (sent, received) = if is_source { (notify, silent) } else { (silent, notify) };
    let Socket { out, input: messages } = socket;
    tokio::try_join!(pass_out(output, out, sent), pass_in(messages, input, received)).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::socket::pair;

    const ALL: Features =
        Features { xattrs: Some(true), delete: Some(true), compress: Some(false), answers: Some(true) };

    /// Other options would make another protocol.
    #[test]
    fn arguments_are_those_of_the_other_servers() {
        assert_eq!(
            receiver(ALL, "/volume/").join(" "),
            "--server -vlogDtpre.iLsfx --numeric-ids --devices --partial --sparse --modify-window=-1 --xattrs \
             --filter=-x security.selinux --delete . /volume/"
        );
        assert_eq!(
            sender(Features { xattrs: None, ..ALL }, "/volume/")[..9].join(" "),
            "-ar --devices --numeric-ids --partial --sparse --delete /volume/ localhost:/tmp/foo -e"
        );
    }

    #[test]
    fn files_may_vanish_while_a_guest_runs() {
        assert!(is_good(Some(0), false) && is_good(Some(24), true));
        assert!(!is_good(Some(24), false) && !is_good(Some(23), true) && !is_good(None, true));
    }

    #[tokio::test]
    async fn both_directions_end_by_themselves() {
        let (mut near, mut far) = pair();
        let question = vec![1; 200_000];
        let answer = vec![2; 100];
        let mut heard = Vec::new();
        let mut reported = Vec::new();
        let (sent, received) = tokio::join!(
            connect(&mut near, (&question[..], &mut reported), true, &|_| ()),
            connect(&mut far, (&answer[..], &mut heard), false, &|_| ()),
        );
        sent.and(received).unwrap();
        assert!(heard == question && reported == answer);
        // The next stream follows on the same socket.
        near.send_text(b"next".to_vec()).await.unwrap();
        assert_eq!(far.receive_text(4).await.unwrap(), "next");
    }
}
