//! The shell on the serial port of a guest, which also works in bare QEMU.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use basalt_tests::migration::BOOT;
use basalt_tests::wait;

pub(super) struct Console(UnixStream);

impl Console {
    /// Waits for the shell of the VM that boots with this runtime directory.
    pub(super) fn after_boot(directory: &Path) -> Result<Self> {
        let log = directory.join("console.log");
        wait::until_true("the guest has a shell", BOOT, || {
            Ok(String::from_utf8_lossy(&std::fs::read(&log)?).contains("built-in shell"))
        })?;
        Self::open(directory)
    }

    pub(super) fn open(directory: &Path) -> Result<Self> {
        let socket = UnixStream::connect(directory.join("console.sock")).context("the guest's console")?;
        socket.set_read_timeout(Some(BOOT))?;
        Ok(Console(socket))
    }

    pub(super) fn run(&mut self, command: &str) -> Result<()> {
        // The quotes keep the echo of what is typed from looking like the answer.
        self.0.write_all(format!("{command}; echo \"=$?= en\"ded\r").as_bytes())?;
        let mut said = String::new();
        let mut buffer = [0; 4096];
        while !said.contains("= ended") {
            let length = self.0.read(&mut buffer).with_context(|| format!("{command}: {said}"))?;
            ensure!(length > 0, "the guest has ended: {said}");
            said.push_str(&String::from_utf8_lossy(&buffer[..length]));
        }
        ensure!(said.contains("=0= ended"), "{said}");
        Ok(())
    }
}
