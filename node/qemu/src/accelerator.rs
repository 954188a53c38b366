//! Chooses between KVM and emulation.
//!
//! Opening `/dev/kvm` is not a sufficient test: in some clouds it accepts every guest, but runs only the simplest. So a
//! test guest runs once per boot of the host: about a hundred bytes of firmware that enter 64-bit mode with paging,
//! count down, and exit QEMU with a known code. Hardware virtualization does that in milliseconds; a kernel that has to
//! emulate the guest's instructions needs minutes.

use std::path::Path;
use std::time::Duration;

use basalt_runtime::{CommandRunner, Invocation, fs};
use serde::{Deserialize, Serialize};

/// How guest code is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accelerator {
    Kvm,
    /// QEMU's own translator, about ten times slower.
    Tcg,
}

/// The file with the result of the last test. The result is valid for the whole host, so if several agents run on one
/// host, they share the file.
const RESULT_FILE: &str = "/run/basalt/kvm.json";
/// Time limit, enough for QEMU to start on a busy host.
const TEST_TIMEOUT: Duration = Duration::from_secs(6);
/// Seconds after which a starting agent repeats a failed test: the host may have been too busy.
const RETEST_AFTER_SECS: u64 = 3600;
/// QEMU's exit code after the guest has written 42 to the I/O port of the device `isa-debug-exit`.
const SUCCESS_EXIT_CODE: i32 = (42 << 1) | 1;

/// The result of a test, with the boot of the host that it belongs to.
#[derive(Debug, Serialize, Deserialize)]
struct TestResult {
    /// The host's boot id.
    #[serde(rename = "boot")]
    boot_id: String,
    works: bool,
    /// The time of the test, in seconds since 1970.
    #[serde(rename = "at")]
    tested_at_secs: u64,
}

/// Runs the test, or uses the last result.
pub(crate) async fn choose(runner: &dyn CommandRunner, qemu: &Path, directory: &Path, boot_id: &str) -> Accelerator {
    if !fs::exists("/dev/kvm") {
        return Accelerator::Tcg;
    }
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs();
    let saved_result = fs::read(RESULT_FILE).ok().and_then(|bytes| serde_json::from_slice::<TestResult>(&bytes).ok());
    let works = match saved_result
        .filter(|result| result.boot_id == boot_id && (result.works || result.tested_at_secs + RETEST_AFTER_SECS > now))
    {
        Some(result) => result.works,
        None => {
            let works = test_guest_works(runner, qemu, directory, "kvm", "host").await;
            tracing::info!(works, "tested /dev/kvm with a guest");
            if let Err(error) = save_result(&TestResult { boot_id: boot_id.to_owned(), works, tested_at_secs: now }) {
                tracing::warn!(%error, "cannot write {RESULT_FILE}; the next agent will test again");
            }
            works
        }
    };
    if works { Accelerator::Kvm } else { Accelerator::Tcg }
}

fn save_result(result: &TestResult) -> std::io::Result<()> {
    let temporary_path = format!("{RESULT_FILE}.{}", std::process::id());
    fs::create_dir_all("/run/basalt")?;
    fs::write(&temporary_path, serde_json::to_vec(result)?)?;
    fs::rename(temporary_path, RESULT_FILE)
}

async fn test_guest_works(runner: &dyn CommandRunner, qemu: &Path, directory: &Path, accel: &str, cpu: &str) -> bool {
    let path = directory.join("probe.bin");
    if let Err(error) = fs::write(&path, test_firmware_image()) {
        tracing::warn!(%error, "cannot write the firmware for the KVM test");
        return false;
    }
    let invocation = Invocation::new(qemu.to_string_lossy())
        .args(["-nodefaults", "-no-user-config", "-no-reboot", "-display", "none"])
        .args(["-machine", "q35", "-accel", accel, "-cpu", cpu, "-m", "16", "-device", "isa-debug-exit"])
        .args(["-bios".to_owned(), path.to_string_lossy().into_owned()])
        .time_limit(TEST_TIMEOUT);
    let run_result = runner.run(invocation).await;
    matches!(run_result, Err(error) if error.exit_code() == Some(SUCCESS_EXIT_CODE))
}

/// Returns the test firmware. It is mapped at 0xF0000 and just below 4 GiB; the reset vector is in its last 16 bytes.
fn test_firmware_image() -> Vec<u8> {
    let mut image = vec![0; 0x10000];
    image[..TEST_FIRMWARE_CODE.len()].copy_from_slice(&TEST_FIRMWARE_CODE);
    image[0xFFF0..0xFFF5].copy_from_slice(&[0xEA, 0x00, 0x00, 0x00, 0xF0]); // jmp F000:0000
    image
}

#[rustfmt::skip]
const TEST_FIRMWARE_CODE: [u8; 0x7E] = [
    0xFA,                                                 // cli
    0x31, 0xC0, 0x8E, 0xD8,                               // ds = 0
    0xC7, 0x06, 0x00, 0x10, 0x03, 0x20,                   // page tables for the first 2 MiB: [0x1000] = 0x2003
    0xC7, 0x06, 0x00, 0x20, 0x03, 0x30,                   // [0x2000] = 0x3003
    0xC7, 0x06, 0x00, 0x30, 0x83, 0x00,                   // [0x3000] = 0x83
    0x2E, 0x66, 0x0F, 0x01, 0x16, 0x78, 0x00,             // lgdt cs:[0x78]
    0x66, 0xB8, 0x00, 0x10, 0x00, 0x00, 0x0F, 0x22, 0xD8, // cr3 = 0x1000
    0x66, 0xB8, 0x20, 0x00, 0x00, 0x00, 0x0F, 0x22, 0xE0, // cr4 = physical address extension
    0x66, 0xB9, 0x80, 0x00, 0x00, 0xC0,                   // efer = long mode
    0x66, 0xB8, 0x00, 0x01, 0x00, 0x00, 0x66, 0x31, 0xD2, 0x0F, 0x30,
    0x66, 0xB8, 0x01, 0x00, 0x00, 0x80, 0x0F, 0x22, 0xC0, // cr0 = protected mode, paging
    0x66, 0xEA, 0x52, 0x00, 0x0F, 0x00, 0x08, 0x00,       // jmp 8:0xF0052
    0xB9, 0x80, 0x96, 0x98, 0x00,                         // ecx = 10 000 000
    0xFF, 0xC9, 0x75, 0xFC,                               // count down
    0x66, 0xBA, 0x01, 0x05, 0xB0, 0x2A, 0xEE,             // out 0x501, 42
    0xF4, 0xEB, 0xFD,                                     // halt for ever
    0x0F, 0x1F, 0x00,                                     // padding to a multiple of 8 bytes
    0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00, 0x00,       // GDT: the null descriptor
    0x00, 0x00, 0x00, 0x00, 0x00, 0x9A, 0x20, 0x00,       // GDT: a 64-bit code segment
    0x0F, 0x00, 0x68, 0x00, 0x0F, 0x00,                   // operand of lgdt: the GDT has 16 bytes at 0xF0068
];

#[cfg(test)]
mod tests {
    use basalt_driver::host::find_program;
    use basalt_runtime::HostRunner;

    use super::*;

    #[tokio::test]
    async fn the_kvm_test_guest_works() {
        let Some(qemu) = find_program("qemu-system-x86_64") else {
            return basalt_facility::skip(module_path!(), "qemu-system-x86 is not installed");
        };
        let directory = tempfile::tempdir().unwrap();
        assert!(test_guest_works(&HostRunner, &qemu, directory.path(), "tcg", "max").await);
    }
}
