//! What a guest has last printed when its system crashed, or QEMU ended.
//!
//! The file `crash` says why the system of a running guest has crashed, until it reboots. Whether it does that by itself is up to
//! it: QEMU neither pauses nor ends the machine.

use std::io;

use basalt_driver::guest::CRASHED;
use basalt_driver::host::record::{Folder, ignore_missing};
use basalt_machine::console;

const FILE: &str = "crash";
/// How many lines of the console are told, and how much of each.
const LINES: usize = 5;
const LONGEST_LINE: usize = 200;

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

/// Adds the last lines of the console to a reason.
pub(super) fn with_last_words(folder: &Folder, why: String) -> String {
    match last_words(&console::log(folder).unwrap_or_default()) {
        words if words.is_empty() => why,
        words => format!("{why}. Its console ended with: {words}"),
    }
}

fn last_words(log: &[u8]) -> String {
    let log = String::from_utf8_lossy(log);
    let lines = log.lines().rev().map(str::trim_end).filter(|line| !line.is_empty()).take(LINES).map(escaped);
    let mut lines: Vec<String> = lines.collect();
    lines.reverse();
    lines.join(" | ")
}

/// A guest can print what changes the terminal of whoever reads it.
fn escaped(line: &str) -> String {
    let escape = |letter: char| match letter.is_control() {
        true => letter.escape_default().to_string(),
        false => letter.to_string(),
    };
    line.chars().take(LONGEST_LINE).map(escape).collect()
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
