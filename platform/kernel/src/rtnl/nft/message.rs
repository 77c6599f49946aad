//! The nftables netlink messages that read tables and change set elements (linux/netfilter/nf_tables.h).

use std::collections::BTreeSet;

use netlink_packet_core::{NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP};
use netlink_sys::Socket;
use plan::nft::{Entry, Family, SetChange};

use crate::rtnl::nfnetlink::{self, Attributes, Message};
use crate::rtnl::socket;
use crate::rtnl::socket::{Messages, NetlinkError};
use crate::sys::netlink;
use crate::sys::netlink::NLMSG_ERROR;

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;

// Message types (`nf_tables_msg_types`).
const NEW_TABLE: u16 = 0;
pub(super) const GET_TABLE: u16 = 1;
pub(super) const DELETE_TABLE: u16 = 2;
pub(super) const GET_CHAIN: u16 = 4;
pub(super) const GET_RULE: u16 = 7;
const NEW_ELEMENTS: u16 = 12;
const GET_ELEMENTS: u16 = 13;
const DELETE_ELEMENTS: u16 = 14;

// Attribute types.
const NFTA_TABLE_NAME: u16 = 1;
pub(super) const NFTA_TABLE_FLAGS: u16 = 2;
const NFTA_SET_ELEM_LIST_SET: u16 = 2;
const NFTA_SET_ELEM_LIST_ELEMENTS: u16 = 3;
const NFTA_LIST_ELEM: u16 = 1;
const NFTA_SET_ELEM_KEY: u16 = 1;
const NFTA_DATA_VALUE: u16 = 1;

/// The flags of a table whose chains are not on their hooks (NFT_TABLE_F_DORMANT).
pub(super) const DORMANT: [u8; 4] = 1_u32.to_be_bytes();

/// The sequence number of every message in a batch. The kernel copies that of the first change into its notification,
/// which lets the watcher ignore Trunkline's own changes (nf_tables_api.c, `nf_tables_gen_notify`).
pub(in crate::rtnl) const BATCH_SEQUENCE: u32 = u32::from_be_bytes(*b"trnk");

/// The number of set elements per message, which keeps their list below the 64 KiB limit of an attribute.
const MAX_ELEMENTS: usize = 1024;

/// The name of a table in one family.
#[derive(Clone, Copy)]
pub(in crate::rtnl) struct TableRef<'a>(pub(in crate::rtnl) Family, pub(in crate::rtnl) &'a str);

impl TableRef<'_> {
    /// Builds a request about the table, whose name is the first attribute in all messages.
    pub(super) fn message(self, kind: u16, flags: u16) -> Message {
        let attributes = Attributes::default().text(NFTA_TABLE_NAME, self.1);
        Message { kind: SUBSYSTEM << 8 | kind, flags, family: self.0 as u8, resource: 0, attributes }
    }

    /// Builds the request that makes the table dormant or wakes it. It would create a missing table, so commit it only
    /// together with a change that fails without one.
    pub(super) fn set_dormant(self, is_dormant: bool) -> Message {
        let flags = if is_dormant { DORMANT } else { [0; 4] };
        let message = self.message(NEW_TABLE, 0);
        Message { attributes: message.attributes.bytes(NFTA_TABLE_FLAGS, &flags), ..message }
    }

    fn set_message(self, kind: u16, flags: u16, set: &str) -> Message {
        let message = self.message(kind, flags);
        Message { attributes: message.attributes.text(NFTA_SET_ELEM_LIST_SET, set), ..message }
    }

    /// Calls `visit` with the attributes of the table's objects of one kind.
    pub(super) fn dump(self, socket: &Socket, kind: u16, mut visit: impl FnMut(&[u8])) -> Result<(), NetlinkError> {
        // The kernel filters only some dumps by table.
        nfnetlink::request(socket, &self.message(kind, NLM_F_DUMP), |_, object| {
            let table = netlink::find(object, NFTA_TABLE_NAME).and_then(|name| name.strip_suffix(&[0]));
            if table == Some(self.1.as_bytes()) {
                visit(object);
            }
        })
    }

    /// Returns the entries of `set`, or `None` if it does not exist.
    pub(in crate::rtnl) fn entries(self, socket: &Socket, set: &str) -> Result<Option<BTreeSet<Entry>>, NetlinkError> {
        let mut entries = BTreeSet::new();
        let listed = nfnetlink::request(socket, &self.set_message(GET_ELEMENTS, NLM_F_DUMP, set), |_, list| {
            let elements = netlink::find(list, NFTA_SET_ELEM_LIST_ELEMENTS).unwrap_or_default();
            entries.extend(netlink::each(elements).map(|(_, element)| decode(element)));
        });

        match listed {
            Ok(()) => Ok(Some(entries)),
            Err(error) if error.errno == libc::ENOENT => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Builds the messages for a change to one of the table's sets.
    pub(in crate::rtnl) fn change(self, change: &SetChange) -> Vec<Message> {
        let (kind, flags, set, entries) = match change {
            SetChange::Flush(set) => return vec![self.set_message(DELETE_ELEMENTS, 0, set)],
            SetChange::Delete(set, entries) => (DELETE_ELEMENTS, 0, set, entries),
            SetChange::Add(set, entries) => (NEW_ELEMENTS, NLM_F_CREATE, set, entries),
        };

        let mut messages = Vec::new();
        for chunk in entries.chunks(MAX_ELEMENTS) {
            let mut list = Attributes::default();
            for entry in chunk {
                list = list.nest(NFTA_LIST_ELEM, encode(entry));
            }
            let message = self.set_message(kind, flags, set);
            messages
                .push(Message { attributes: message.attributes.nest(NFTA_SET_ELEM_LIST_ELEMENTS, list), ..message });
        }
        messages
    }
}

/// Encodes an element (`nft_set_elem_attributes`).
fn encode(entry: &Entry) -> Attributes {
    Attributes::default().nest(NFTA_SET_ELEM_KEY, Attributes::default().bytes(NFTA_DATA_VALUE, &entry.key))
}

/// Decodes an element. A catch-all element has an empty key.
fn decode(element: &[u8]) -> Entry {
    let key = netlink::find(element, NFTA_SET_ELEM_KEY).and_then(|nested| netlink::find(nested, NFTA_DATA_VALUE));
    Entry::new(key.unwrap_or_default().to_vec())
}

/// Applies `changes` in one transaction in the calling thread's namespace.
pub(in crate::rtnl) fn commit(mut changes: Vec<Message>) -> Result<(), NetlinkError> {
    let Some(last) = changes.last_mut() else { return Ok(()) };
    last.flags |= NLM_F_ACK;

    let marker = |kind| Message { kind, flags: 0, family: 0, resource: SUBSYSTEM, attributes: Attributes::default() };
    let mut bytes = Vec::new();
    for message in [marker(BATCH_BEGIN)].into_iter().chain(changes).chain([marker(BATCH_END)]) {
        message.write(BATCH_SEQUENCE, &mut bytes);
    }

    let socket = nfnetlink::open()?;
    // A batch must fit into one datagram. If this fails, the default size still fits thousands of elements.
    let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, bytes.len());
    nfnetlink::send(&socket, &bytes)?;

    // Errors, including one for the whole batch, arrive before the acknowledgment of the last message.
    let response = nfnetlink::receive(&socket)?;
    match Messages(&response).find(|message| message.message_type() == NLMSG_ERROR) {
        Some(first) => socket::acknowledgment(&first),
        None => Err(NetlinkError::of(libc::EBADMSG)),
    }
}
