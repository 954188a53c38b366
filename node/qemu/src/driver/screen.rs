//! The guest's screen: QEMU serves it over SPICE and VNC, and takes screenshots.
//!
//! Every VM has a display adapter. A VM that was started without SPICE or VNC therefore gets these protocols at its
//! next start, without a change to its virtual hardware.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;

use async_trait::async_trait;
use basalt_driver::host::step_error;
use basalt_driver::{Error, GuestScreen, Vm};
use basalt_model::InstanceId;
use basalt_model::instance::ScreenProtocol;
use basalt_runtime::{block_in_place, fs};
use nix::sys::memfd::{MFdFlags, memfd_create};

use super::{QemuDriver, qmp_error};
use crate::hardware::{SPICE_SOCKET, replaces_spice, replaces_vnc};
use crate::probe::{self, Version};
use crate::qmp::{Qmp, QmpError, Screendump};
use crate::screens::{ScreenProtocols, VNC_SOCKET, has_keymaps};

/// The first version that writes PNG images.
const MIN_VERSION_FOR_PNG: Version = Version(7, 1, 0);
/// Largest picture, in bytes. The guest chooses the size of its screen.
const MAX_SCREENSHOT_BYTES: u64 = 64 << 20;

impl QemuDriver {
    /// Returns the protocols in which a VM that starts now can serve its screen. `program` is the QEMU binary.
    pub(super) async fn available_screen_protocols(&self, program: &Path, vm: &Vm) -> Result<ScreenProtocols, Error> {
        // Leave out a protocol that the user sets up through `raw.qemu`.
        Ok(ScreenProtocols {
            spice: !replaces_spice(vm)? && self.can_serve(program, ScreenProtocol::Spice).await,
            vnc: !replaces_vnc(vm)? && self.can_serve(program, ScreenProtocol::Vnc).await,
        })
    }

    async fn can_serve(&self, program: &Path, protocol: ScreenProtocol) -> bool {
        match protocol {
            // A positive result is cached, because the check costs as much as starting a VM. A negative result is not,
            // because SPICE may be installed later.
            ScreenProtocol::Spice if self.has_spice.load(Ordering::Relaxed) => true,
            ScreenProtocol::Spice => {
                let has_spice = probe::has_spice(&*self.host.runner, program).await;
                self.has_spice.store(has_spice, Ordering::Relaxed);
                has_spice
            }
            // Without QEMU's keyboard layout files, a VM with VNC does not start.
            ScreenProtocol::Vnc => has_keymaps(program),
        }
    }

    /// Why a running VM does not serve its screen, and what to do.
    async fn no_screen_message(&self, protocol: ScreenProtocol) -> String {
        let (console, package) = match protocol {
            ScreenProtocol::Spice => ("graphical console", "qemu-system-modules-spice"),
            ScreenProtocol::Vnc => ("VNC console", "qemu-system-data"),
        };
        match probe::find_qemu() {
            Some(program) if self.can_serve(&program, protocol).await => {
                format!("the VM was started without a {console}: restart it, or use the one that raw.qemu sets up")
            }
            Some(_) | None => format!(
                "QEMU on the instance's member has no {console}: apt-get install {package} there, then restart the VM"
            ),
        }
    }
}

#[async_trait]
impl GuestScreen for QemuDriver {
    async fn screen_socket(&self, id: InstanceId, protocol: ScreenProtocol) -> Result<PathBuf, Error> {
        self.require_running(id).await?;
        let socket = self.directory(id).file(match protocol {
            ScreenProtocol::Spice => SPICE_SOCKET,
            ScreenProtocol::Vnc => VNC_SOCKET,
        });
        if fs::exists(&socket) { Ok(socket) } else { Err(Error::Unsupported(self.no_screen_message(protocol).await)) }
    }

    async fn screenshot(&self, id: InstanceId) -> Result<Vec<u8>, Error> {
        self.require_running(id).await?;
        let version = self.version().await.map_err(Error::Host)?;
        if version < MIN_VERSION_FOR_PNG {
            let reason =
                format!("QEMU {version} does not support screenshots: upgrade it to {MIN_VERSION_FOR_PNG} or newer");
            return Err(Error::Unsupported(reason));
        }
        let screenshot_request = async { take_screenshot(&mut self.connect_qmp(id).await?).await };
        let picture = screenshot_request.await.map_err(qmp_error(id, "take a screenshot"))?;
        read_screenshot(picture).map_err(step_error(id, "take a screenshot"))
    }
}

/// Lets QEMU write a picture of the screen to a file in memory.
async fn take_screenshot(qmp: &mut Qmp) -> Result<File, QmpError> {
    let picture = File::from(memfd_create("screenshot", MFdFlags::MFD_CLOEXEC).map_err(io::Error::from)?);
    // QEMU accepts the descriptor only in the mode in which it would open the file: write-only.
    let write_only_file =
        block_in_place(|| File::options().write(true).open(format!("/proc/self/fd/{}", picture.as_raw_fd())))?;
    qmp.run_with_fdset(&write_only_file, |filename| Screendump { filename, format: "png" }).await?;
    Ok(picture)
}

fn read_screenshot(mut picture: File) -> io::Result<Vec<u8>> {
    block_in_place(|| {
        let length = picture.metadata()?.len();
        if length > MAX_SCREENSHOT_BYTES {
            let mebibytes = length >> 20;
            return Err(io::Error::other(format!("it is {mebibytes} MiB: lower the screen resolution in the guest")));
        }
        let mut bytes = Vec::new();
        picture.read_to_end(&mut bytes)?;
        Ok(bytes)
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use serde_json::{Value, json};
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::UnixListener;

    use super::*;

    /// A fake QEMU that refuses the command `refused`. Returns the commands that it has received.
    async fn serve(listener: UnixListener, refused: &str) -> Vec<Value> {
        let (stream, _) = listener.accept().await.unwrap();
        let mut stream = BufReader::new(stream);
        stream.write_all(b"{\"QMP\": {}}\r\n").await.unwrap();
        let mut asked = Vec::new();
        let mut line = String::new();
        while stream.read_line(&mut line).await.unwrap() > 0 {
            let message: Value = serde_json::from_str(&line).unwrap();
            line.clear();
            let answer = match message["execute"].as_str().unwrap() {
                command if command == refused => json!({ "error": { "class": "GenericError", "desc": "no screen" } }),
                "add-fd" => json!({ "return": { "fdset-id": 3, "fd": 20 } }),
                _ => json!({ "return": {} }),
            };
            stream.write_all(format!("{answer}\r\n").as_bytes()).await.unwrap();
            asked.push(message);
        }
        asked
    }

    #[tokio::test]
    async fn the_screenshot_descriptor_is_always_removed_from_qemu() {
        for refused in ["", "screendump"] {
            let directory = tempfile::tempdir().unwrap();
            let path = directory.path().join("qmp.sock");
            let listener = UnixListener::bind(&path).unwrap();
            let client = async {
                let mut qmp = Qmp::connect(&path, Duration::from_secs(5)).await.unwrap();
                take_screenshot(&mut qmp).await.map(drop).map_err(|error| error.to_string())
            };
            let (asked, taken) = tokio::join!(serve(listener, refused), client);
            assert_eq!(taken.err().as_deref(), (!refused.is_empty()).then_some("QEMU refused screendump: no screen"));
            let asked: Vec<_> = asked.iter().map(|message| (&message["execute"], &message["arguments"])).collect();
            let wanted = json!({ "filename": "/dev/fdset/3", "format": "png" });
            assert_eq!(asked[2..], [(&json!("screendump"), &wanted), (&json!("remove-fd"), &json!({ "fdset-id": 3 }))]);
        }
    }

    #[test]
    fn an_oversized_screenshot_is_refused() {
        let picture = tempfile::tempfile().unwrap();
        picture.set_len(MAX_SCREENSHOT_BYTES + 1).unwrap();
        assert!(read_screenshot(picture).unwrap_err().to_string().contains("64 MiB"));
    }
}
