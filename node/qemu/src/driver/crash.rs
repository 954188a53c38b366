//! Records crashes of the guest operating system.
//!
//! The file `crash` in the VM's runtime directory exists from a crash until the guest reboots, and holds the reason.
//! The guest decides whether to reboot: QEMU neither pauses nor stops the VM.

use std::io;

use basalt_driver::host::record::Directory;
use basalt_runtime::{fs, ignore_missing};
use basalt_vm::console::panic_reason;

const CRASH_FILE: &str = "crash";

/// Records that the guest operating system has crashed.
pub(super) fn record(directory: &Directory) -> io::Result<()> {
    fs::write(directory.file(CRASH_FILE), panic_reason(directory))
}

/// Returns the reason for the recorded crash, if there is one.
pub(super) fn read_reason(directory: &Directory) -> Option<String> {
    fs::read_to_string(directory.file(CRASH_FILE)).ok().filter(|text| !text.is_empty())
}

/// Removes the crash record at a reboot of the guest. Returns whether there was one.
pub(super) fn clear(directory: &Directory) -> io::Result<bool> {
    let was_recorded = fs::exists(directory.file(CRASH_FILE));
    ignore_missing(fs::remove_file(directory.file(CRASH_FILE)))?;
    Ok(was_recorded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_reported_until_the_guest_reboots() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::for_instance(root.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(directory.path()).unwrap();
        assert_eq!((read_reason(&directory), clear(&directory).unwrap()), (None, false));
        record(&directory).unwrap();
        assert_eq!(
            read_reason(&directory).unwrap(),
            "the guest's system has crashed (panic)",
            "it has printed nothing"
        );
        std::fs::write(directory.file("console.log"), "1\n2\n3\n4\n\r\n5\r\n\x1b[31mpanic\x1b[0m\x07\n").unwrap();
        record(&directory).unwrap();
        let console_tail = r"2 | 3 | 4 | 5 | \u{1b}[31mpanic\u{1b}[0m\u{7}";
        assert_eq!(
            read_reason(&directory).unwrap(),
            format!("the guest's system has crashed (panic). Its console ended with: {console_tail}")
        );
        assert_eq!((clear(&directory).unwrap(), read_reason(&directory)), (true, None));
    }
}
