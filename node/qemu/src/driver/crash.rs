//! Guests whose system has crashed.
//!
//! The file `crash` says why the system of a running guest has crashed, until it reboots. Whether it does that by itself is up to
//! it: QEMU neither pauses nor ends the machine.

use std::io;

use basalt_driver::guest::CRASHED;
use basalt_driver::host::record::{Folder, ignore_missing};
use basalt_vm::console::with_last_words;

const FILE: &str = "crash";

/// Writes down that the system of a guest has crashed.
pub(super) fn begin(folder: &Folder) -> io::Result<()> {
    std::fs::write(folder.file(FILE), with_last_words(folder, format!("{CRASHED} (panic)")))
}

/// Why the system of a running guest is down.
pub(super) fn told(folder: &Folder) -> Option<String> {
    std::fs::read_to_string(folder.file(FILE)).ok().filter(|text| !text.is_empty())
}

/// Forgets about a crash, as the guest boots again. Returns whether there was one.
pub(super) fn end(folder: &Folder) -> io::Result<bool> {
    let found = folder.file(FILE).exists();
    ignore_missing(std::fs::remove_file(folder.file(FILE)))?;
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_is_told_until_the_guest_reboots() {
        let root = tempfile::tempdir().unwrap();
        let folder = Folder::of(root.path(), "00000000-0000-4000-8000-000000000001".parse().unwrap());
        std::fs::create_dir(folder.path()).unwrap();
        assert_eq!((told(&folder), end(&folder).unwrap()), (None, false));
        begin(&folder).unwrap();
        assert_eq!(told(&folder).unwrap(), format!("{CRASHED} (panic)"), "it has printed nothing");
        std::fs::write(folder.file("console.log"), "1\n2\n3\n4\n\r\n5\r\n\x1b[31mpanic\x1b[0m\x07\n").unwrap();
        begin(&folder).unwrap();
        let words = r"2 | 3 | 4 | 5 | \u{1b}[31mpanic\u{1b}[0m\u{7}";
        assert_eq!(told(&folder).unwrap(), format!("{CRASHED} (panic). Its console ended with: {words}"));
        assert_eq!((end(&folder).unwrap(), told(&folder)), (true, None));
    }
}
