//! Tracks the connections in an overlay's namespace, and records in each packet's mark whether it is a reply.
//!
//! Bridged packets are tracked by nf_conntrack_bridge if the kernel has it. Otherwise br_netfilter passes them to the
//! inet family's hooks, which also track the packets of the gateway and the DNS server. The daemon never loads
//! br_netfilter, because that would subject the host's other bridges to its firewall.

use super::{
    Batch, commit, deletions, in_family,
    rules::{NEW, RELATED, Rule, assign, has_state, is_tracked_reply, protocol},
};
use crate::{
    Error,
    rtnl::{
        host,
        nft::{self, Chain, Family, Hook, MessageType, Table},
        nft_rule::{
            Base,
            Comparison::{Equal, NotEqual},
            Connection, Meta, compare, connection, immediate, load, lookup, mask, meta, set_connection_mark,
        },
        nft_set::{Field, Set, SetKind},
        observe,
        socket::NetlinkError,
    },
};
use plan::{
    LinkTag,
    firewall::{Element, Subject},
};
use std::{collections::BTreeSet, fs, time::Duration};

/// The mark of a reply.
pub(super) const REPLY: u32 = 1;
/// The mark of a packet that needs no rule, such as an ICMP error about a tracked connection.
pub(super) const EXEMPT: u32 = 2;

const TABLE: &str = "trunkline-tracking";

/// A priority after NF_IP_PRI_CONNTRACK (-200).
const PRIORITY: i32 = -150;

const BR_NETFILTER: [&str; 2] =
    ["/proc/sys/net/bridge/bridge-nf-call-iptables", "/proc/sys/net/bridge/bridge-nf-call-ip6tables"];

/// The set that contains TCP while connections may exist that are older than the tracking.
const ADOPTING: &str = "adopting";
const ADOPTION_PERIOD: Duration = Duration::from_secs(600);
/// The connection mark of an adopted connection whose first tracked packet came from the server.
const REVERSED: u32 = 1;
/// The start of the default ephemeral port range (net.ipv4.ip_local_port_range).
const FIRST_CLIENT_PORT: u16 = 32768;

const TCP: u8 = 6;
pub(super) const SYN: u8 = 0x02;
pub(super) const ACK: u8 = 0x10;

/// Returns whether all packets in the calling thread's namespace are tracked and marked.
pub(super) fn is_running() -> Result<bool, NetlinkError> {
    let uses_br_netfilter = || BR_NETFILTER.iter().all(|file| fs::read(file).is_ok_and(|value| value == b"1\n"));
    Ok(table(Family::Inet).is_installed()? && (table(Family::Bridge).is_installed()? || uses_br_netfilter()))
}

/// Commits `batch`, which installs a policy table with `elements`, and starts tracking in the same transaction.
pub(super) fn commit_and_start(mut batch: Batch, elements: &BTreeSet<Element>) -> Result<(), Error> {
    let failed = |error: NetlinkError| error.with_op("install network policy rules");
    let is_guarded = |link: &plan::LinkInfo| elements.contains(&Element::Guarded(Subject::Link(LinkTag(link.group))));
    let adopts = observe::links(&mut host::open_socket()?)?.iter().any(is_guarded);
    let creation = |table: &Table| {
        let keys = Vec::from_iter(adopts.then(|| vec![TCP]));
        in_family(
            table,
            [table.creation(), nft::set_elements(MessageType::NewElement, TABLE, ADOPTING, &keys)].concat(),
        )
    };
    let tables = [Family::Inet, Family::Bridge].map(table);
    batch.extend(deletions(&tables).map_err(failed)?);
    let [routed, bridged] = tables.each_ref().map(creation);
    let started = match commit(&[&batch[..], &routed, &bridged].concat()) {
        // The kernel lacks nf_conntrack_bridge (net/netfilter/nf_conntrack_proto.c, `nf_ct_netns_do_get`).
        Err(error) if error.errno == libc::EPROTO => set_br_netfilter("1")
            .map_err(|error| Error::io("track connections without nf_conntrack_bridge or br_netfilter", &error))
            .and_then(|()| commit(&[&batch[..], &routed].concat()).map_err(failed)),
        result => result.map_err(failed),
    };
    if started.is_err() {
        // Fail closed. Without tracking, no packet counts as a reply, and every packet needs its own rule.
        commit(&batch).map_err(failed)?;
    }
    started
}

/// Commits `batch`, which removes a policy table, and stops tracking in the same transaction.
pub(super) fn commit_and_stop(mut batch: Batch) -> Result<(), Error> {
    let failed = |error: NetlinkError| error.with_op("remove network policy rules");
    batch.extend(deletions(&[Family::Inet, Family::Bridge].map(table)).map_err(failed)?);
    commit(&batch).map_err(failed)?;
    match set_br_netfilter("0") {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(Error::io("disable br_netfilter", &error)),
        _ => Ok(()),
    }
}

fn set_br_netfilter(value: &str) -> std::io::Result<()> {
    BR_NETFILTER.iter().try_for_each(|file| fs::write(file, value))
}

fn table(family: Family) -> Table {
    let chain = |name, hook| Chain { name, hook, priority: PRIORITY, rules: rules() };
    let mut chains = vec![chain("received", Hook::Prerouting)];
    chains.extend(matches!(family, Family::Inet).then(|| chain("sent", Hook::Output)));
    let adopting = Set { kind: SetKind::Expiring(ADOPTION_PERIOD), ..Set::new(ADOPTING, &[Field::Protocol]) };
    Table { family, name: TABLE.into(), sets: vec![adopting], chains }
}

/// Builds the expressions that match TCP segments whose flags `bits` have `value`.
pub(super) fn tcp_flags(bits: u8, value: u8) -> Rule {
    [protocol(TCP), vec![load(Base::Transport, 13, 1, 0), mask(0, &[bits]), compare(0, Equal, &[value])]].concat()
}

/// Builds the expressions that match a packet from a server's port to a client's.
///
/// Conntrack takes the sender of the first packet that it sees for the client. For a connection that was open before
/// the first policy, that may be the server, so go by the ports instead.
pub(super) fn looks_like_reply() -> Rule {
    // nft would list two comparisons with `<` and `>` as one range.
    let high_bit = |at| [load(Base::Transport, at, 2, 0), mask(0, &FIRST_CLIENT_PORT.to_be_bytes())];
    [&high_bit(0)[..], &[compare(0, Equal, &[0, 0])], &high_bit(2), &[compare(0, NotEqual, &[0, 0])]].concat()
}

fn rules() -> Vec<Rule> {
    let is_adopting = vec![meta(Meta::Transport, 0), lookup(ADOPTING, 0, true)];
    let reverse = vec![immediate(&REVERSED.to_ne_bytes(), 0), set_connection_mark(0)];
    let is_reversed = vec![connection(Connection::Mark, 0), compare(0, Equal, &REVERSED.to_ne_bytes())];
    vec![
        [has_state(NEW), is_adopting, tcp_flags(SYN, 0), looks_like_reply(), reverse].concat(),
        [is_tracked_reply(), assign(Meta::Mark, REPLY)].concat(),
        [is_reversed.clone(), assign(Meta::Mark, REPLY)].concat(),
        [is_reversed, is_tracked_reply(), assign(Meta::Mark, 0)].concat(),
        // Opening a connection always needs a rule, even if conntrack has an entry in the opposite direction.
        [tcp_flags(SYN | ACK, SYN), assign(Meta::Mark, 0)].concat(),
        [has_state(RELATED), assign(Meta::Mark, EXEMPT)].concat(),
    ]
}
