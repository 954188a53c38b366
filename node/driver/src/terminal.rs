//! Pseudo terminals for programs in guests.

use std::io;
use std::os::fd::OwnedFd;

use basalt_runtime::block_in_place;
use nix::fcntl::{self, OFlag};
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use nix::sys::stat::Mode;
use rustix::termios::{Winsize, tcsetwinsize};

/// Opens a terminal, and returns its master and its slave.
///
/// Both are close-on-exec from the first moment, which `openpty` cannot do: a program that another thread starts
/// meanwhile, perhaps in another guest, must not inherit them.
pub fn open(columns: u16, rows: u16) -> io::Result<(OwnedFd, OwnedFd)> {
    block_in_place(|| {
        let flags = OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let master = posix_openpt(flags)?;
        grantpt(&master)?;
        unlockpt(&master)?;
        let slave = fcntl::open(ptsname_r(&master)?.as_str(), flags, Mode::empty())?;
        tcsetwinsize(&slave, Winsize { ws_col: columns, ws_row: rows, ws_xpixel: 0, ws_ypixel: 0 })?;
        Ok((master.into(), slave))
    })
}

#[cfg(test)]
mod tests {
    use rustix::io::{FdFlags, fcntl_getfd};
    use rustix::termios::tcgetwinsize;

    use super::*;

    #[test]
    fn both_ends_have_the_size_and_are_not_inherited() {
        let (master, slave) = open(100, 30).unwrap();
        for end in [&master, &slave] {
            assert!(fcntl_getfd(end).unwrap().contains(FdFlags::CLOEXEC));
            let size = tcgetwinsize(end).unwrap();
            assert_eq!((size.ws_col, size.ws_row), (100, 30));
        }
    }
}
