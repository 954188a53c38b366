//! Freezes a guest's file systems while a disk is copied. A script in the guest freezes them, and waits until the host
//! closes its input. The guest needs `fsfreeze`, from util-linux or BusyBox.

use std::fs::File;
use std::io::Read;
use std::os::fd::OwnedFd;
use std::time::Duration;

use async_trait::async_trait;
use basalt_driver::{GuestIo, GuestProcess, Quiesced};
use basalt_runtime::spawn_blocking;
use tokio::time::timeout;

use super::Agent;
use super::script::script_request;

/// Time limit for each step: starting the script, freezing, and thawing. Freezing may have to flush much data.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The shell script that runs in the guest. It prints a line once the file systems are frozen, thaws them when its
/// input is closed, and fails if they did not stay frozen until then.
///
/// Its arguments are the path of the mount table, the mount point without whose freeze the script fails, and a timeout
/// in seconds. After the timeout, the file systems are thawed unconditionally, because nobody could log in to a guest
/// that its host left frozen.
///
/// The variable `all` lists the file systems on block devices as `DEVICE=MOUNT_POINT`, and `held` lists those that were
/// frozen. `at` is a mount point, or an entry of these lists.
const SCRIPT: &str = r#"
trap '' PIPE
set -f
call() { fsfreeze "$1" "$(printf %b "${2#*=}")" 2>/dev/null; }
all= held=
while read -r _ _ device _ at rest; do
    case $rest in *" - "*" /dev/"*) ;; *) continue ;; esac
    case " $all" in *" $device="*) ;; *) all="$device=$at $all" ;; esac
done <"$1"
(
    trap 'kill $!; exit' TERM
    sleep "$3" &
    wait $!
    for at in $all; do call --unfreeze "$at"; done
) </dev/null >/dev/null 2>&1 &
for at in $all; do call --freeze "$at" && held="$held $at"; done
code=1
case "$held " in *"=$2 "*) code=0; echo; read -r _ ;; esac
kill $! 2>/dev/null
for at in $held; do call --unfreeze "$at" || code=1; done
exit $code
"#;
const ARGUMENTS: [&str; 3] = ["/proc/self/mountinfo", "/", "30"];

/// The running script, which keeps the file systems frozen until `stdin` is closed.
#[derive(Debug)]
struct FreezeScript {
    stdin: OwnedFd,
    process: Box<dyn GuestProcess>,
}

#[async_trait]
impl Quiesced for FreezeScript {
    async fn thaw(self: Box<Self>) -> bool {
        let FreezeScript { stdin, mut process } = *self;
        drop(stdin);
        matches!(timeout(TIMEOUT, process.wait()).await, Ok(Ok(0)))
    }
}

impl Agent {
    /// Freezes the file systems of the guest. Returns `None` if they cannot be frozen.
    pub async fn quiesce(&self) -> Option<Box<dyn Quiesced>> {
        let (io, process) =
            timeout(TIMEOUT, Box::pin(self.exec(script_request(SCRIPT, &ARGUMENTS)))).await.ok()?.ok()?;
        let GuestIo::Pipes { stdin, stdout, .. } = io else { return None };
        let script = Box::new(FreezeScript { stdin, process });
        let wait_for_line = move || File::from(stdout).read(&mut [0]).is_ok_and(|byte_count| byte_count > 0);
        if matches!(timeout(TIMEOUT, spawn_blocking("wait for the guest's disks", wait_for_line)).await, Ok(Ok(true))) {
            return Some(script);
        }
        // The script may only be slow: end it, so that it does not leave the file systems frozen.
        script.thaw().await;
        None
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;
    use std::process::{Command, Stdio};

    use super::*;

    /// A fake `fsfreeze` that logs its calls, and represents each frozen file system by a directory. It fails to freeze
    /// a mount point named `boot`.
    const FSFREEZE: &str = r#"#!/bin/sh
echo "$*" >>"${0%/*}/log"
case $1 in
    --freeze) [ "${2##*/}" != boot ] && mkdir "${0%/*}/${2##*/}" ;;
    --unfreeze) rmdir "${0%/*}/${2##*/}" ;;
esac
"#;
    const MOUNTINFO: &str = "\
        22 1 8:2 / /no-such/root rw,relatime shared:1 - ext4 /dev/sda2 rw\n\
        23 22 0:5 / /no-such/proc rw - proc proc rw\n\
        24 22 8:1 / /no-such/boot rw - vfat /dev/sda1 rw\n\
        25 22 8:3 / /no-such/my\\040data rw - ext4 /dev/sda3 rw\n\
        26 22 8:3 /sub /no-such/again rw - ext4 /dev/sda3 rw\n";

    /// Runs the script, with `root` as the mount point that must freeze. If `thawed_early` names a file system, thaws
    /// it while the script is waiting. Returns whether the script succeeded, and its calls of `fsfreeze`.
    #[expect(clippy::disallowed_methods, reason = "only a shell can tell whether the script works")]
    fn run(directory: &Path, root: &str, thawed_early: Option<&str>) -> (bool, String) {
        std::fs::write(directory.join("mounted"), MOUNTINFO).unwrap();
        let program = directory.join("fsfreeze");
        std::fs::write(&program, FSFREEZE).unwrap();
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755)).unwrap();
        let mut script = Command::new("/bin/sh");
        script.args(["-c", SCRIPT, "sh"]).arg(directory.join("mounted")).args([root, "1000"]);
        script.env("PATH", format!("{}:/usr/bin:/bin", directory.display()));
        let mut script = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let frozen = script.stdout.take().unwrap().read(&mut [0]).unwrap() > 0;
        if let Some(file_system) = thawed_early {
            std::fs::remove_dir(directory.join(file_system)).unwrap();
        }
        drop(script.stdin.take());
        let succeeded = script.wait().unwrap().success();
        assert!(frozen || !succeeded);
        let calls = std::fs::read_to_string(directory.join("log")).unwrap();
        std::fs::remove_file(directory.join("log")).unwrap();
        (succeeded, calls.replace("/no-such/", ""))
    }

    #[test]
    fn each_file_system_is_frozen_once_and_always_thawed() {
        let directory = tempfile::tempdir().unwrap();
        let calls = "--freeze my data\n--freeze boot\n--freeze root\n--unfreeze my data\n--unfreeze root\n";
        assert_eq!(run(directory.path(), "/no-such/root", None), (true, calls.to_owned()));
        assert_eq!(
            run(directory.path(), "/no-such/root", Some("my data")),
            (false, calls.to_owned()),
            "it went on early"
        );
        assert_eq!(
            run(directory.path(), "/no-such/boot", None),
            (false, calls.to_owned()),
            "the root cannot be frozen"
        );
    }
}
