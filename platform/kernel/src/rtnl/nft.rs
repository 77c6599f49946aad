//! A minimal nftables netlink encoder for the rules that change during an attach (linux/netfilter/nf_tables.h).

use super::{
    nfnetlink::{self, Attributes, Message},
    nft_rule::{self, Expression, Verdict},
    nft_set::{Entry, Set},
    ports::find,
    socket::{Messages, NetlinkError, acknowledgment},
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

const NFTA_RULE_CHAIN: u16 = 2;
const NFTA_RULE_EXPRESSIONS: u16 = 4;
const NFTA_RULE_USERDATA: u16 = 7;

/// A table's protocol family (NFPROTO_*).
#[derive(Debug, Clone, Copy)]
pub(super) enum Family {
    Inet = 1,
    Netdev = 5,
    Bridge = 7,
}

/// An nftables message type (`nf_tables_msg_types`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum MessageType {
    NewTable = 0,
    GetTable = 1,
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

/// A netfilter hook.
#[derive(Debug, Clone, Hash)]
pub(super) enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
    /// The netdev family's hook for the frames that the interface with this name transmits (Linux 5.16).
    Egress(String),
    /// No hook, for a chain that other chains jump to.
    None,
}

/// A regular chain, or a base chain of type `filter` that accepts by default.
#[derive(Hash)]
pub(super) struct Chain {
    pub(super) name: &'static str,
    pub(super) hook: Hook,
    pub(super) priority: i32,
    pub(super) rules: Vec<Vec<Expression>>,
}

impl Chain {
    /// Creates a chain that other chains jump to.
    pub(super) fn regular(name: &'static str, rules: Vec<Vec<Expression>>) -> Self {
        Self { name, hook: Hook::None, priority: 0, rules }
    }

    /// Appends the attributes that define the chain (`nft_chain_attributes`).
    fn describe(&self, attributes: Attributes) -> Attributes {
        let attributes = attributes.text(3, self.name);
        let numbered = |number| Attributes::default().number(1, number).number(2, self.priority as u32);
        // The numbers are the same in the inet and bridge families.
        let hook = match &self.hook {
            Hook::Prerouting => numbered(0),
            Hook::Input => numbered(1),
            Hook::Forward => numbered(2),
            Hook::Output => numbered(3),
            Hook::Postrouting => numbered(4),
            Hook::Egress(interface) => numbered(1).text(3, interface),
            Hook::None => return attributes,
        };
        attributes.nest(4, hook).number(5, Verdict::Accept as u32).text(7, "filter")
    }
}

/// The desired state of a table in the calling thread's namespace. A table without rules should not exist.
pub(super) struct Table {
    pub(super) family: Family,
    pub(super) name: String,
    pub(super) sets: Vec<Set>,
    pub(super) chains: Vec<Chain>,
}

impl Table {
    /// Returns whether the kernel has exactly this table's rules, and the table is not dormant.
    pub(super) fn is_installed(&self) -> Result<bool, NetlinkError> {
        let count = self.chains.iter().map(|chain| chain.rules.len()).sum();
        Ok(self.installed_comments()? == vec![self.comment(); count] && self.installed_flags()?.unwrap_or(0) == 0)
    }

    /// Creates, replaces or deletes the table atomically. `elements` adds set elements in the same transaction.
    pub(super) fn replace(&self, elements: Vec<Change>) -> Result<(), NetlinkError> {
        let mut changes = Vec::from_iter(self.deletion()?);
        if self.chains.iter().any(|chain| !chain.rules.is_empty()) {
            changes.extend(self.creation().into_iter().chain(elements));
        }
        commit(self.family, &changes)
    }

    /// Returns the change that deletes the table, if it exists. A needless deletion would wait for an RCU grace period.
    pub(super) fn deletion(&self) -> Result<Option<Change>, NetlinkError> {
        Ok(self.installed_flags()?.map(|_| (MessageType::DeleteTable, self.named())))
    }

    /// Returns the changes that create the table.
    pub(super) fn creation(&self) -> Vec<Change> {
        let mut changes = vec![(MessageType::NewTable, self.named())];
        for (id, set) in (1..).zip(&self.sets) {
            changes.push((MessageType::NewSet, set.describe(self.named()).number(10, id)));
            changes.extend(set_elements(MessageType::NewElement, &self.name, set.name, &set.keys));
        }
        changes.extend(self.chains.iter().map(|chain| (MessageType::NewChain, chain.describe(self.named()))));
        let comment = self.comment();
        for chain in &self.chains {
            changes.extend(chain.rules.iter().map(|rule| {
                let netns = self.named().text(NFTA_RULE_CHAIN, chain.name);
                let rule = netns.nest(NFTA_RULE_EXPRESSIONS, nft_rule::encode(rule));
                (MessageType::NewRule, rule.bytes(NFTA_RULE_USERDATA, &comment))
            }));
        }
        changes
    }

    /// Returns the change that deletes all elements of `set`.
    pub(super) fn flush(&self, set: &str) -> Change {
        (MessageType::DeleteElement, self.named().text(2, set))
    }

    /// Returns the keys that the kernel has in `set`.
    pub(super) fn installed_keys(&self, set: &str) -> Result<BTreeSet<Vec<u8>>, NetlinkError> {
        Ok(self.installed_entries(set)?.into_iter().map(|entry| entry.key).collect())
    }

    /// Returns the elements that the kernel has in `set`.
    pub(super) fn installed_entries(&self, set: &str) -> Result<BTreeSet<Entry>, NetlinkError> {
        let mut entries = BTreeSet::new();
        self.dump((MessageType::GetElement, self.named().text(2, set)), |list| {
            let elements = NlasIterator::new(find(list, 3).unwrap_or_default()).map_while(Result::ok);
            entries.extend(elements.filter_map(|element| Entry::decode(element.value())));
        })?;
        Ok(entries)
    }

    /// Returns the number of packets that the rules of `chain` have counted.
    pub(super) fn counted_packets(&self, chain: &str) -> Result<u64, NetlinkError> {
        let mut packets = 0;
        self.dump((MessageType::GetRule, self.named().text(NFTA_RULE_CHAIN, chain)), |rule| {
            packets += nft_rule::counted_packets(find(rule, NFTA_RULE_EXPRESSIONS).unwrap_or_default());
        })?;
        Ok(packets)
    }

    /// Returns the attribute that names the table, which has the same type in all messages.
    fn named(&self) -> Attributes {
        Attributes::default().text(1, &self.name)
    }

    fn dump(&self, request: Change, mut each: impl FnMut(&[u8])) -> Result<(), NetlinkError> {
        nfnetlink::request(&nfnetlink::open()?, &message(self.family, &request), |_, object| each(object))
    }

    /// Returns the table's flags (`nft_table_flags`), or `None` if it does not exist.
    fn installed_flags(&self) -> Result<Option<u32>, NetlinkError> {
        let mut flags = None;
        self.dump((MessageType::GetTable, Attributes::default()), |table| {
            if find(table, 1).and_then(|name| name.strip_suffix(&[0])) == Some(self.name.as_bytes()) {
                flags = Some(find(table, 2).and_then(|value| value.try_into().ok()).map_or(0, u32::from_be_bytes));
            }
        })?;
        Ok(flags)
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
        let mut comments = Vec::new();
        self.dump((MessageType::GetRule, self.named()), |rule| {
            comments.push(find(rule, NFTA_RULE_USERDATA).unwrap_or_default().to_vec());
        })?;
        Ok(comments)
    }
}

/// Builds the changes that add `keys` to a set or delete them from it.
pub(super) fn set_elements(message_type: MessageType, table: &str, set: &str, keys: &[Vec<u8>]) -> Vec<Change> {
    set_entries(message_type, table, set, &Vec::from_iter(keys.iter().cloned().map(Entry::new)))
}

/// Builds the changes that add `entries` to a set or delete them from it.
pub(super) fn set_entries(message_type: MessageType, table: &str, set: &str, entries: &[Entry]) -> Vec<Change> {
    let is_added = message_type == MessageType::NewElement;
    let change = |entries: &[Entry]| {
        let list = entries.iter().fold(Attributes::default(), |list, entry| list.nest(1, entry.encode(is_added)));
        (message_type, Attributes::default().text(1, table).text(2, set).nest(3, list))
    };
    entries.chunks(MAX_ELEMENTS).map(change).collect()
}

fn message(family: Family, (message_type, attributes): &Change) -> Message {
    let flags = match message_type {
        MessageType::GetTable | MessageType::GetRule | MessageType::GetElement => NLM_F_DUMP,
        MessageType::NewRule => NLM_F_CREATE | NLM_F_APPEND,
        MessageType::DeleteTable | MessageType::DeleteElement => 0,
        _ => NLM_F_CREATE,
    };
    let kind = SUBSYSTEM << 8 | *message_type as u16;
    Message { kind, flags, family: family as u8, resource: 0, attributes: attributes.clone() }
}

/// Applies `changes` in one transaction in the calling thread's namespace.
pub(super) fn commit(family: Family, changes: &[Change]) -> Result<(), NetlinkError> {
    commit_all(changes.iter().map(|change| (family, change)))
}

/// Works like [`commit`], but for tables of several families.
pub(super) fn commit_all<'a>(changes: impl ExactSizeIterator<Item = (Family, &'a Change)>) -> Result<(), NetlinkError> {
    let total = changes.len();
    if total == 0 {
        return Ok(());
    }
    let marker = |kind| Message { kind, flags: 0, family: 0, resource: SUBSYSTEM, attributes: Attributes::default() };
    let mut bytes = Vec::new();
    marker(BATCH_BEGIN).write(BATCH_SEQUENCE, &mut bytes);
    for (count, (family, change)) in (1..).zip(changes) {
        let mut message = message(family, change);
        if count == total {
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
    first.map_or(Err(NetlinkError::of(libc::EBADMSG)), |first| acknowledgment(&first))
}
