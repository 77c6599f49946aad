//! A minimal nftables netlink encoder for the rules that change during an attach (linux/netfilter/nf_tables.h).

use super::{
    nfnetlink::{self, Attributes, Message},
    nft_rule::{self, Expression, Verdict},
    nft_set::Set,
    ports::find,
    socket::{Messages, NetlinkError, acknowledgement},
};
use netlink_packet_core::{NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_DUMP, NLMSG_ERROR, NlasIterator};
use std::{
    collections::BTreeSet,
    hash::{DefaultHasher, Hash, Hasher},
};

const SUBSYSTEM: u16 = 10;
const BATCH_BEGIN: u16 = 0x10;
const BATCH_END: u16 = 0x11;

/// The sequence number of every message in a batch. The kernel copies that of the first change into its notification,
/// which lets the watcher ignore Trunkline's own changes (nf_tables_api.c, `nf_tables_gen_notify`).
pub(super) const BATCH_SEQUENCE: u32 = u32::from_be_bytes(*b"trnk");

/// The number of set elements per message, which keeps their list below the 64 KiB limit of an attribute.
const MAX_ELEMENTS: usize = 1024;

const NFTA_RULE_USERDATA: u16 = 7;

/// A table's protocol family (NFPROTO_*).
#[derive(Debug, Clone, Copy)]
pub(super) enum Family {
    Inet = 1,
    Bridge = 7,
}

/// An nftables message type (`nf_tables_msg_types`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageType {
    NewTable = 0,
    DeleteTable = 2,
    NewChain = 3,
    NewRule = 6,
    GetRule = 7,
    NewSet = 9,
    NewElement = 12,
    GetElement = 13,
    DeleteElement = 14,
}

/// One step of a transaction.
pub(super) type Change = (MessageType, Attributes);

/// A netfilter hook. The numbers are the same in the inet and bridge families.
#[derive(Debug, Clone, Copy, Hash)]
pub(super) enum Hook {
    Prerouting = 0,
    Input = 1,
    Output = 3,
    Postrouting = 4,
}

/// A base chain of type `filter` that accepts by default.
#[derive(Hash)]
pub(super) struct Chain {
    pub(super) name: &'static str,
    pub(super) hook: Hook,
    pub(super) priority: i32,
    pub(super) rules: Vec<Vec<Expression>>,
}

/// The desired state of a table in the calling thread's namespace. A table without rules should not exist.
pub(super) struct Table {
    pub(super) family: Family,
    pub(super) name: &'static str,
    pub(super) sets: Vec<Set>,
    pub(super) chains: Vec<Chain>,
}

impl Table {
    /// Returns whether the kernel has exactly this table's rules.
    pub(super) fn is_installed(&self) -> Result<bool, NetlinkError> {
        let count = self.chains.iter().map(|chain| chain.rules.len()).sum();
        Ok(self.installed_comments()? == vec![self.comment(); count])
    }

    /// Creates, replaces or deletes the table atomically. `elements` adds set elements in the same transaction.
    pub(super) fn replace(&self, elements: Vec<Change>) -> Result<(), NetlinkError> {
        let in_table = || Attributes::default().text(1, self.name);
        let mut changes = Vec::new();
        // Delete only if necessary, because a deletion waits for an RCU grace period.
        if !self.installed_comments()?.is_empty() {
            changes.push((MessageType::DeleteTable, in_table()));
        }
        if self.chains.iter().all(|chain| chain.rules.is_empty()) {
            return commit(self.family, &changes);
        }
        changes.push((MessageType::NewTable, in_table()));
        for (id, set) in (1..).zip(&self.sets) {
            changes.push((MessageType::NewSet, set.describe(in_table()).number(10, id)));
            changes.extend(set_elements(MessageType::NewElement, self.name, set.name, &set.keys));
        }
        let comment = self.comment();
        for Chain { name, hook, priority, rules } in &self.chains {
            let hook = Attributes::default().number(1, *hook as u32).number(2, *priority as u32);
            let chain = in_table().text(3, name).nest(4, hook).number(5, Verdict::Accept as u32).text(7, "filter");
            changes.push((MessageType::NewChain, chain));
            for rule in rules {
                let rule = in_table().text(2, name).nest(4, nft_rule::encode(rule)).bytes(NFTA_RULE_USERDATA, &comment);
                changes.push((MessageType::NewRule, rule));
            }
        }
        commit(self.family, &[changes, elements].concat())
    }

    /// Returns the keys that the kernel has in `set`.
    pub(super) fn installed_keys(&self, set: &str) -> Result<BTreeSet<Vec<u8>>, NetlinkError> {
        let request = (MessageType::GetElement, Attributes::default().text(1, self.name).text(2, set));
        let mut keys = BTreeSet::new();
        nfnetlink::request(&nfnetlink::open()?, &message(self.family, &request), |_, list| {
            let elements = NlasIterator::new(find(list, 3).unwrap_or_default()).map_while(Result::ok);
            keys.extend(elements.filter_map(|element| Some(find(find(element.value(), 1)?, 1)?.to_vec())));
        })?;
        Ok(keys)
    }

    /// Returns the comment of every rule: a hash of the definition, which reveals stale and foreign rules.
    fn comment(&self) -> Vec<u8> {
        let mut hasher = DefaultHasher::new();
        (&self.sets, &self.chains).hash(&mut hasher);
        let text = format!("rules {:016x}\0", hasher.finish());
        // The type NFTNL_UDATA_RULE_COMMENT and a length precede the text (libnftnl, udata.h).
        [&[0, text.len() as u8], text.as_bytes()].concat()
    }

    fn installed_comments(&self) -> Result<Vec<Vec<u8>>, NetlinkError> {
        let request = message(self.family, &(MessageType::GetRule, Attributes::default().text(1, self.name)));
        let mut comments = Vec::new();
        nfnetlink::request(&nfnetlink::open()?, &request, |_, rule| {
            comments.push(find(rule, NFTA_RULE_USERDATA).unwrap_or_default().to_vec());
        })?;
        Ok(comments)
    }
}

/// Builds the changes that add `keys` to a set or delete them from it.
pub(super) fn set_elements(message_type: MessageType, table: &str, set: &str, keys: &[Vec<u8>]) -> Vec<Change> {
    let element = |key: &Vec<u8>| Attributes::default().nest(1, Attributes::default().bytes(1, key));
    let change = |keys: &[Vec<u8>]| {
        let list = keys.iter().fold(Attributes::default(), |list, key| list.nest(1, element(key)));
        (message_type, Attributes::default().text(1, table).text(2, set).nest(3, list))
    };
    keys.chunks(MAX_ELEMENTS).map(change).collect()
}

fn message(family: Family, (message_type, attributes): &Change) -> Message {
    let flags = match message_type {
        MessageType::GetRule | MessageType::GetElement => NLM_F_DUMP,
        MessageType::NewRule => NLM_F_CREATE | NLM_F_APPEND,
        MessageType::DeleteTable | MessageType::DeleteElement => 0,
        _ => NLM_F_CREATE,
    };
    let kind = SUBSYSTEM << 8 | *message_type as u16;
    Message { kind, flags, family: family as u8, resource: 0, attributes: attributes.clone() }
}

/// Applies `changes` in one transaction in the calling thread's namespace.
pub(super) fn commit(family: Family, changes: &[Change]) -> Result<(), NetlinkError> {
    if changes.is_empty() {
        return Ok(());
    }
    let marker = |kind| Message { kind, flags: 0, family: 0, resource: SUBSYSTEM, attributes: Attributes::default() };
    let mut bytes = Vec::new();
    marker(BATCH_BEGIN).write(BATCH_SEQUENCE, &mut bytes);
    for (count, change) in (1..).zip(changes) {
        let mut message = message(family, change);
        if count == changes.len() {
            message.flags |= NLM_F_ACK;
        }
        message.write(BATCH_SEQUENCE, &mut bytes);
    }
    marker(BATCH_END).write(BATCH_SEQUENCE, &mut bytes);
    let socket = nfnetlink::open()?;
    // A batch must fit into one datagram. If this fails, the default size still fits thousands of elements.
    let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(&socket, bytes.len());
    nfnetlink::send(&socket, &bytes)?;
    // Errors, including one for the whole batch, arrive before the acknowledgment of the last message.
    let response = nfnetlink::receive(&socket)?;
    let first = Messages(&response).find(|message| message.message_type() == NLMSG_ERROR);
    first.map_or(Err(NetlinkError::of(libc::EBADMSG)), |first| acknowledgement(&first))
}
