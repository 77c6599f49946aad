//! Sends many small requests in one datagram.
//!
//! The kernel processes the messages in order and continues after a failure (net/netlink/af_netlink.c,
//! `netlink_rcv_skb`). Only the last message requests an acknowledgment, so a successful batch needs one send and one
//! receive.

use netlink_packet_core::{NLM_F_ACK, NetlinkHeader};

use super::{Messages, NetlinkError, Socket, acknowledgment};
use crate::sys::netlink::NLMSG_ERROR;

impl Socket {
    /// Sends one message per item in a single datagram. `write` appends an item's body and returns its message type and
    /// flags. `failed` is called with the index of each rejected item.
    pub(crate) fn batch<T>(
        &mut self,
        items: &[T],
        write: impl Fn(&T, &mut Vec<u8>) -> (u16, u16),
        mut failed: impl FnMut(usize, NetlinkError),
    ) -> Result<(), NetlinkError> {
        if items.is_empty() {
            return Ok(());
        }

        let first = self.sequence.wrapping_add(1);
        self.outgoing.clear();
        for (index, item) in items.iter().enumerate() {
            let start = self.outgoing.len();
            self.outgoing.resize(start + NetlinkHeader::LEN, 0);
            let (kind, flags) = write(item, &mut self.outgoing);
            let last = if index + 1 == items.len() { NLM_F_ACK } else { 0 };
            self.finish_message(start, kind, flags | last);
        }

        self.reserve_buffer();
        self.send()?;

        loop {
            self.receive()?;
            for message in Messages(&self.incoming).filter(|message| message.message_type() == NLMSG_ERROR) {
                let index = message.sequence_number().wrapping_sub(first) as usize;
                if index >= items.len() {
                    continue;
                }
                if let Err(error) = acknowledgment(&message) {
                    failed(index, error);
                }
                if index + 1 == items.len() {
                    self.broken = false;
                    return Ok(());
                }
            }
        }
    }
}
