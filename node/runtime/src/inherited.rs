//! Open files that this program was started with, as by a shell or a wrapper script.

use std::fs::DirEntry;
use std::io;
use std::os::fd::RawFd;

/// Closes all files but the standard streams. They would reach every program that this one starts, also those in guests.
/// Call it while this program has no other threads, and has opened nothing itself.
///
/// # Errors
/// The open files cannot be listed.
pub fn close() -> io::Result<()> {
    let number = |file: io::Result<DirEntry>| Ok(file?.file_name().to_string_lossy().parse::<RawFd>().ok());
    let open = std::fs::read_dir("/proc/self/fd")?.map(number).collect::<io::Result<Vec<_>>>()?;
    for file in open.into_iter().flatten().filter(|file| *file > 2) {
        // The list names itself, too, and that is closed already.
        let _ = nix::unistd::close(file);
    }
    Ok(())
}
