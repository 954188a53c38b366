//! Notices when another program changes one of Basalt's nftables tables, as by `flush ruleset` in Debian's
//! `/etc/nftables.conf`, or by loading a saved ruleset with an older version of the table.
//!
//! The kernel sends one notification for each change in a transaction, and then one for the transaction's end
//! (`linux/netfilter/nf_tables.h`). The first attribute of a change's notification is the name of its table.
//!
//! Basalt marks its own transactions by creating and deleting the table [`MARKER_TABLE`] in them. It leaves unmarked
//! the transactions that only add elements to sets, because the marker would double their duration. So a new set
//! element never counts as a change by another program.

use std::io;

use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use rtnetlink::sys::{AsyncSocket, AsyncSocketExt, SocketAddr, TokioSocket};

use crate::table::MARKER_TABLE;

/// Length of `struct nlmsghdr`.
pub(crate) const NETLINK_HEADER_LENGTH: usize = 16;
/// Where the name of a table begins: after `struct nfgenmsg`, and the header of the first attribute.
const TABLE_NAME_OFFSET: usize = NETLINK_HEADER_LENGTH + 4 + 4;
const END_OF_TRANSACTION: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_NEWGEN) as u16;
pub(crate) const NEW_ELEMENT: u16 = (libc::NFNL_SUBSYS_NFTABLES << 8 | libc::NFT_MSG_NEWSETELEM) as u16;
/// The size of the receive buffer in bytes. It must hold the notifications of Basalt's largest transactions: lost
/// notifications count as a change, and cause a slow check of all tables.
const BUFFER_SIZE: usize = 16 << 20;

/// Whether another program has changed our tables. Ordered from less to more certain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForeignChange {
    /// Notifications were lost, so a change cannot be ruled out.
    Possible,
    /// The kernel has reported a change.
    Reported,
}

/// A subscription to the changes of nftables in the network namespace of this process.
pub struct TableChanges {
    socket: TokioSocket,
    transaction: Transaction,
}

impl std::fmt::Debug for TableChanges {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TableChanges").finish_non_exhaustive()
    }
}

impl TableChanges {
    /// Subscribes. Needs a tokio runtime.
    ///
    /// # Errors
    /// The kernel has no netfilter, or this process does not have `CAP_NET_ADMIN`.
    pub fn watch() -> io::Result<Self> {
        let socket = TokioSocket::new(libc::NETLINK_NETFILTER)?;
        let multicast_groups = 1 << (libc::NFNLGRP_NFTABLES - 1);
        // With 0, the kernel chooses the socket's netlink port id.
        socket.socket_ref().bind(&SocketAddr::new(0, multicast_groups))?;
        // This fails in a user namespace, where the default size remains.
        let _ = setsockopt(socket.socket_ref(), sockopt::RcvBufForce, &BUFFER_SIZE);
        Ok(Self { socket, transaction: Transaction::default() })
    }

    /// Waits until another program may have changed one of our tables.
    pub async fn next(&mut self) -> io::Result<ForeignChange> {
        loop {
            match self.socket.recv_from_full().await {
                Ok((messages, _)) if self.transaction.read(&messages) => return Ok(ForeignChange::Reported),
                Ok(_) => {}
                // The kernel has dropped messages.
                Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => {
                    self.transaction = Transaction::default();
                    return Ok(ForeignChange::Possible);
                }
                Err(error) => return Err(error),
            }
        }
    }
}

/// What is known about the transaction whose notifications are being received.
#[derive(Default)]
struct Transaction {
    changes_our_tables: bool,
    /// Whether the transaction changes the marker table, which shows that Basalt sent it.
    has_marker: bool,
}

impl Transaction {
    /// Processes netlink messages. Returns whether they end a transaction in which another program changed Basalt's
    /// tables.
    fn read(&mut self, mut messages: &[u8]) -> bool {
        let mut has_foreign_change = false;
        // A netlink header begins with the message's length (4 bytes) and type (2 bytes).
        while let Some(&[a, b, c, d, low, high]) = messages.first_chunk() {
            let length = (u32::from_ne_bytes([a, b, c, d]) as usize).max(NETLINK_HEADER_LENGTH);
            let name = messages.get(TABLE_NAME_OFFSET..length).and_then(|rest| rest.split(|byte| *byte == 0).next());
            let kind = u16::from_ne_bytes([low, high]);
            if kind == END_OF_TRANSACTION {
                let transaction = std::mem::take(self);
                has_foreign_change |= transaction.changes_our_tables && !transaction.has_marker;
            } else if let Some(name) = name {
                self.changes_our_tables |= kind != NEW_ELEMENT && name.starts_with(b"basalt_");
                self.has_marker |= name == MARKER_TABLE.as_bytes();
            }
            messages = messages.get(length.next_multiple_of(4)..).unwrap_or_default();
        }
        has_foreign_change
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn are_changed(steps: &[(u16, &str)]) -> bool {
        let mut messages = Vec::new();
        for (kind, name) in steps {
            let mut message =
                [&[0; 4][..], &kind.to_ne_bytes(), &[0; TABLE_NAME_OFFSET - 6], name.as_bytes(), &[0]].concat();
            let length = u32::try_from(message.len()).unwrap();
            message[..4].copy_from_slice(&length.to_ne_bytes());
            message.resize(message.len().next_multiple_of(4), 0);
            messages.extend(message);
        }
        Transaction::default().read(&messages)
    }

    #[test]
    fn only_our_tables_count_and_only_in_transactions_of_others() {
        let step = |table| (END_OF_TRANSACTION - 1, table);
        let end = (END_OF_TRANSACTION, "");
        assert!(are_changed(&[step("basalt_lab"), step("filter"), end]));
        assert!(are_changed(&[step(MARKER_TABLE), end, step("basalt_lab"), step("basalt_lab"), end]));
        assert!(!are_changed(&[step("basalt_lab"), step(MARKER_TABLE), end]));
        assert!(!are_changed(&[step("filter"), end]));
        assert!(!are_changed(&[(NEW_ELEMENT, "basalt__tenants"), end]));
        assert!(!are_changed(&[step("basalt_lab")]));
    }
}
