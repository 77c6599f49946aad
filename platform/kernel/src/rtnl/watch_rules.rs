//! Watches the host's nftables ruleset, because a firewall reload removes the accept rules for egress bridges.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

use libc::NETLINK_NETFILTER;

use super::nft::BATCH_SEQUENCE;
use super::notifications;
use super::notifications::{RECEIVE_BUFFER_BYTES, Received};
use super::socket::Messages;

/// NFNLGRP_NFTABLES of linux/netfilter/nfnetlink.h.
const GROUP: u32 = 7;

/// NFT_MSG_NEWGEN in NFNL_SUBSYS_NFTABLES, sent at the end of each transaction (nf_tables_api.c,
/// `nf_tables_gen_notify`). The per-rule notifications that precede it are filtered out.
const NEW_GENERATION: u16 = (10 << 8) | 15;

/// The minimum interval between reports. A reload takes several transactions, and inspecting the ruleset is expensive.
const DEBOUNCE: Duration = Duration::from_millis(500);

pub(super) struct RulesWatcher {
    socket: netlink_sys::Socket,
    debounce_until: Option<Instant>,
}

impl RulesWatcher {
    /// Subscribes to nftables notifications in the calling thread's namespace.
    pub(super) fn listen() -> io::Result<Self> {
        let socket = netlink_sys::Socket::new(NETLINK_NETFILTER)?;
        socket.bind_auto()?;
        notifications::filter_types(&socket, &[NEW_GENERATION])?;
        notifications::set_buffer_size(&socket, RECEIVE_BUFFER_BYTES)
            .map_err(|error| io::Error::from_raw_os_error(error.errno))?;
        socket.add_membership(GROUP)?;
        Ok(Self { socket, debounce_until: None })
    }

    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Returns the end of the current debounce interval, if any.
    pub(super) fn debounce_until(&mut self, now: Instant) -> Option<Instant> {
        self.debounce_until = self.debounce_until.filter(|until| *until > now);
        self.debounce_until
    }

    /// Drains the socket and returns whether the rules changed or a notification was lost. Ignores the changes
    /// that Trunkline makes over netlink, because every attach makes one.
    pub(super) fn have_changed(&mut self, buffer: &mut [u8]) -> bool {
        let mut changed = false;
        loop {
            match notifications::receive(&self.socket, buffer) {
                Received::Datagram { length, .. } => {
                    let mut messages = Messages(buffer.get(..length).unwrap_or_default());
                    changed |= messages.any(|message| message.sequence_number() != BATCH_SEQUENCE);
                }
                Received::Overrun => changed = true,
                Received::Ignored => {}
                Received::Empty => break,
            }
        }

        self.debounce_until = changed.then(|| Instant::now() + DEBOUNCE);
        changed
    }
}
