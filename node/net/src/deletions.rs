//! Notices when one of our nftables tables is deleted, as by `flush ruleset` in Debian's `/etc/nftables.conf`.
//!
//! The kernel reports each step of a transaction, and then its end (`linux/netfilter/nf_tables.h`). We replace a table by
//! deleting and creating it in one transaction, so only those count that are missing at the end.

use std::collections::BTreeSet;
use std::io;

use nix::libc;
use rtnetlink::sys::protocols::NETLINK_NETFILTER;
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};

/// Length of `struct nlmsghdr`.
const HEAD: usize = 16;
/// Where the name of a table begins: after `struct nfgenmsg`, and the head of the first attribute.
const NAME: usize = HEAD + 4 + 4;
const NEW_TABLE: u16 = kind(libc::NFT_MSG_NEWTABLE);
const DELETED_TABLE: u16 = kind(libc::NFT_MSG_DELTABLE);
const END: u16 = kind(libc::NFT_MSG_NEWGEN);

const fn kind(message: libc::c_int) -> u16 {
    (libc::NFNL_SUBSYS_NFTABLES << 8 | message) as u16
}

/// A subscription to the changes of nftables in the network namespace of this process.
pub struct TableDeletions {
    socket: TokioSocket,
    transaction: Transaction,
}

impl std::fmt::Debug for TableDeletions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TableDeletions").finish_non_exhaustive()
    }
}

impl TableDeletions {
    /// Subscribes. Needs a tokio runtime.
    ///
    /// # Errors
    /// The kernel has no netfilter, or this process does not have `CAP_NET_ADMIN`.
    pub fn watch() -> io::Result<Self> {
        let mut socket = TokioSocket::new(NETLINK_NETFILTER)?;
        socket.socket_mut().bind(&SocketAddr::new(0, 1 << (libc::NFNLGRP_NFTABLES - 1)))?;
        Ok(Self { socket, transaction: Transaction::default() })
    }

    /// Waits until one of our tables may be gone.
    ///
    /// # Errors
    /// The socket cannot be read.
    pub async fn next(&mut self) -> io::Result<()> {
        loop {
            match self.socket.recv_from_full().await {
                Ok((messages, _)) if self.transaction.read(&messages) => return Ok(()),
                Ok(_) => {}
                // The kernel has dropped messages.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return Ok(()),
                Err(error) => return Err(error),
            }
        }
    }
}

/// The names of our tables that the present transaction has deleted.
#[derive(Default)]
struct Transaction(BTreeSet<Vec<u8>>);

impl Transaction {
    /// Returns whether a transaction has ended with such tables.
    fn read(&mut self, mut messages: &[u8]) -> bool {
        let mut are_missing = false;
        while let Some(&[a, b, c, d, low, high]) = messages.first_chunk() {
            let length = (u32::from_ne_bytes([a, b, c, d]) as usize).max(HEAD);
            let name = messages.get(NAME..length).and_then(|rest| rest.split(|byte| *byte == 0).next());
            match (u16::from_ne_bytes([low, high]), name.filter(|name| name.starts_with(b"basalt_"))) {
                (DELETED_TABLE, Some(name)) => drop(self.0.insert(name.to_vec())),
                (NEW_TABLE, Some(name)) => drop(self.0.remove(name)),
                (END, _) => are_missing |= !std::mem::take(&mut self.0).is_empty(),
                (_, _) => {}
            }
            messages = messages.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        are_missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_missing(steps: &[(u16, &str)]) -> bool {
        let mut messages = Vec::new();
        for (kind, name) in steps {
            let mut message = [&[0; 4][..], &kind.to_ne_bytes(), &[0; NAME - 6], name.as_bytes(), &[0]].concat();
            let length = u32::try_from(message.len()).unwrap();
            message[..4].copy_from_slice(&length.to_ne_bytes());
            message.resize(message.len().next_multiple_of(4), 0);
            messages.extend(message);
        }
        Transaction::default().read(&messages)
    }

    #[test]
    fn only_our_tables_count_and_only_if_they_stay_deleted() {
        assert!(are_missing(&[(DELETED_TABLE, "basalt_lab"), (NEW_TABLE, "filter"), (END, "")]));
        assert!(!are_missing(&[(DELETED_TABLE, "basalt_lab"), (NEW_TABLE, "basalt_lab"), (END, "")]));
        assert!(!are_missing(&[(DELETED_TABLE, "filter"), (END, "")]));
        assert!(!are_missing(&[(DELETED_TABLE, "basalt_lab")]));
    }
}
