//! Builds and parses traffic control messages (linux/pkt_sched.h, linux/pkt_cls.h and linux/tc_act/tc_mirred.h).

use std::os::fd::{AsRawFd, BorrowedFd};

use libc::{TCA_KIND, TCA_OPTIONS, TCA_STATS2};
use plan::port_filter::Attachment;
use plan::shaping::{Hook, MIN_PRIORITY, QDISC_HANDLE, Queues, Redirect, TokenBucket};

use crate::sys::netlink::{self, Request};

/// The length of `struct tcmsg` in bytes.
const HEADER_LEN: usize = 20;

const TC_H_ROOT: u32 = 0xffff_ffff;
const TC_H_CLSACT: u32 = 0xffff_fff1;
const CLSACT_HANDLE: u32 = 0xffff_0000;
const TCA_STATS_QUEUE: u16 = 3;
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
const TCA_U32_SEL: u16 = 5;
const TCA_U32_ACT: u16 = 7;
const TCA_MIRRED_PARMS: u16 = 2;
const TCA_BPF_CLASSID: u16 = 3;
const TCA_BPF_OPS_LEN: u16 = 4;
const TCA_BPF_OPS: u16 = 5;
const TCA_BPF_FD: u16 = 6;
const TCA_BPF_NAME: u16 = 7;
const TCA_BPF_FLAGS: u16 = 8;
const TCA_BPF_ID: u16 = 11;
const TCA_BPF_FLAG_ACT_DIRECT: u32 = 1;
pub(super) const TC_ACT_UNSPEC: u32 = u32::MAX;
const FIRST_ACTION: u16 = 1;
const TC_LINKLAYER_ETHERNET: u8 = 1;
const TC_U32_TERMINAL: u8 = 1;
pub(super) const TC_ACT_STOLEN: u32 = 4;
const TCA_EGRESS_REDIR: u32 = 1;
const TCA_INGRESS_REDIR: u32 = 3;

/// The port filter runs first, because any earlier filter could end the classification. Its handle tells it apart from
/// other programs with that priority.
const PORT_FILTER_PRIORITY: u16 = 1;
const PORT_FILTER_HANDLE: u32 = 0x746c;

/// The length of the scheduler's clock tick (`PSCHED_SHIFT` in include/net/pkt_sched.h).
const TICK_NANOSECONDS: u128 = 64;

/// Builds a request about a qdisc or a filter. `object` holds its attributes.
fn request(kind: u16, [link, handle, parent, info]: [u32; 4], object: &[u8]) -> Request {
    Request::new(kind, [&words(&[0, link, handle, parent, info]), object].concat())
}

fn words(values: &[u32]) -> Vec<u8> {
    values.iter().flat_map(|value| value.to_ne_bytes()).collect()
}

fn word(bytes: &[u8], position: usize) -> Option<u32> {
    netlink::number_at(bytes, position * 4)
}

fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::new();
    netlink::put(&mut bytes, kind, value);
    bytes
}

/// Encodes the kind and options of a qdisc, filter or action. All three use the same attribute numbers.
fn object(kind: &str, options: &[u8]) -> Vec<u8> {
    let options = if options.is_empty() { Vec::new() } else { attribute(TCA_OPTIONS, options) };
    [attribute(TCA_KIND, format!("{kind}\0").as_bytes()), options].concat()
}

/// Returns the options of an object of this kind, which are empty if it has none.
fn options<'a>(attributes: &'a [u8], kind: &str) -> Option<&'a [u8]> {
    if netlink::text(netlink::find(attributes, TCA_KIND)?) != kind {
        return None;
    }
    Some(netlink::find(attributes, TCA_OPTIONS).unwrap_or_default())
}

pub(super) fn get_root(link: u32) -> Request {
    request(libc::RTM_GETQDISC, [link, 0, TC_H_ROOT, 0], &[])
}

pub(super) fn put_root(link: u32, bucket: TokenBucket) -> Request {
    // `struct tc_tbf_qopt`: the rate and the peak rate, the queue's size, and two durations that the kernel derives.
    let link_layer = u32::from_ne_bytes([0, TC_LINKLAYER_ETHERNET, 0, 0]);
    let rate = u32::try_from(bucket.rate).unwrap_or(u32::MAX);
    let options = [
        attribute(TCA_TBF_PARMS, &words(&[link_layer, 0, rate, 0, 0, 0, bucket.queue, 0, 0])),
        attribute(TCA_TBF_RATE64, &bucket.rate.to_ne_bytes()),
        attribute(TCA_TBF_BURST, &bucket.burst.to_ne_bytes()),
    ];
    request(libc::RTM_NEWQDISC, [link, QDISC_HANDLE, TC_H_ROOT, 0], &object("tbf", &options.concat()))
}

pub(super) fn delete_root(link: u32) -> Request {
    request(libc::RTM_DELQDISC, [link, QDISC_HANDLE, TC_H_ROOT, 0], &[])
}

/// Parses a qdisc. Returns `None` unless [`put_root`] could have created it.
pub(super) fn read_root(kind: u16, payload: &[u8]) -> Option<Queues> {
    if kind != libc::RTM_NEWQDISC || word(payload, 2)? != QDISC_HANDLE {
        return None;
    }

    let attributes = payload.get(HEADER_LEN..)?;
    let options = options(attributes, "tbf")?;
    let parameters = netlink::find(options, TCA_TBF_PARMS)?;
    let rate = match netlink::find(options, TCA_TBF_RATE64) {
        Some(rate) => u64::from_ne_bytes(*rate.first_chunk()?),
        None => word(parameters, 2)?.into(),
    };
    let burst = u128::from(word(parameters, 7)?) * TICK_NANOSECONDS * u128::from(rate) / 1_000_000_000;
    let bucket = TokenBucket { rate, burst: burst.try_into().unwrap_or(u32::MAX), queue: word(parameters, 6)? };

    // `struct gnet_stats_queue` in linux/gen_stats.h.
    let drops = netlink::find(attributes, TCA_STATS2).and_then(|stats| word(netlink::find(stats, TCA_STATS_QUEUE)?, 2));
    Some(Queues { root: Some(bucket), drops: drops.unwrap_or_default(), ..Queues::default() })
}

pub(super) fn put_hooks(link: u32) -> Request {
    request(libc::RTM_NEWQDISC, [link, CLSACT_HANDLE, TC_H_CLSACT, 0], &object("clsact", &[]))
}

pub(super) fn delete_hooks(link: u32) -> Request {
    request(libc::RTM_DELQDISC, [link, CLSACT_HANDLE, TC_H_CLSACT, 0], &[])
}

fn parent(hook: Hook) -> u32 {
    match hook {
        Hook::Receive => CLSACT_HANDLE | 0xfff2,
        Hook::Transmit => CLSACT_HANDLE | 0xfff3,
    }
}

/// Combines a filter's priority with the protocol that matches all packets.
fn filter_info(priority: u16) -> u32 {
    (u32::from(priority) << 16) | u32::from((libc::ETH_P_ALL as u16).to_be())
}

pub(super) fn get_filters(link: u32, hook: Hook) -> Request {
    request(libc::RTM_GETTFILTER, [link, 0, parent(hook), 0], &[])
}

/// Builds a filter that sends every packet through `device`.
pub(super) fn add_redirect(link: u32, hook: Hook, priority: u16, device: u32) -> Request {
    add_mirred(link, hook, priority, TCA_EGRESS_REDIR, device)
}

/// Builds a filter that makes every received packet arrive on `target`.
pub(super) fn add_ingress_redirect(link: u32, target: u32) -> Request {
    add_mirred(link, Hook::Receive, MIN_PRIORITY, TCA_INGRESS_REDIR, target)
}

/// Builds a u32 filter without keys, which matches every packet. Fewer kernels have the `matchall` classifier.
fn add_mirred(link: u32, hook: Hook, priority: u16, action: u32, device: u32) -> Request {
    let mirred = attribute(TCA_MIRRED_PARMS, &words(&[0, 0, TC_ACT_STOLEN, 0, 0, action, device]));
    let options = [
        attribute(TCA_U32_SEL, &words(&[u32::from_ne_bytes([TC_U32_TERMINAL, 0, 0, 0]), 0, 0, 0])),
        attribute(TCA_U32_ACT, &attribute(FIRST_ACTION, &object("mirred", &mirred))),
    ];
    request(libc::RTM_NEWTFILTER, [link, 0, parent(hook), filter_info(priority)], &object("u32", &options.concat()))
}

pub(super) fn delete_redirect(link: u32, filter: &Redirect) -> Request {
    request(libc::RTM_DELTFILTER, [link, filter.handle, parent(filter.hook), filter_info(filter.priority)], &[])
}

fn port_filter_request(kind: u16, link: u32, hook: Hook, object: &[u8]) -> Request {
    request(kind, [link, PORT_FILTER_HANDLE, parent(hook), filter_info(PORT_FILTER_PRIORITY)], object)
}

/// Builds a filter that runs `program`. Unlike a BPF link, it keeps the program alive after this process ends.
///
/// Indexes repeat between namespaces, so the class ID tells the program the `port` and the hook (`cls_bpf_classify`).
pub(super) fn put_port_filter(link: u32, hook: Hook, program: BorrowedFd<'_>, port: u16) -> Request {
    let class = u32::from(port) << 1 | u32::from(hook == Hook::Transmit);
    let options = [
        attribute(TCA_BPF_FD, &program.as_raw_fd().to_ne_bytes()),
        attribute(TCA_BPF_NAME, b"trunkline\0"),
        attribute(TCA_BPF_FLAGS, &TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes()),
        attribute(TCA_BPF_CLASSID, &class.to_ne_bytes()),
    ];
    port_filter_request(libc::RTM_NEWTFILTER, link, hook, &object("bpf", &options.concat()))
}

pub(super) fn delete_port_filter(link: u32, hook: Hook) -> Request {
    port_filter_request(libc::RTM_DELTFILTER, link, hook, &[])
}

/// Parses a filter. Returns `None` unless [`put_port_filter`] created it.
fn read_port_filter(payload: &[u8]) -> Option<Attachment> {
    if (word(payload, 2)?, word(payload, 4)?) != (PORT_FILTER_HANDLE, filter_info(PORT_FILTER_PRIORITY)) {
        return None;
    }

    let options = options(payload.get(HEADER_LEN..)?, "bpf")?;
    let program = word(netlink::find(options, TCA_BPF_ID)?, 0)?;
    let class = word(netlink::find(options, TCA_BPF_CLASSID)?, 0)?;
    Some(Attachment { program, port: class as u16 >> 1 })
}

/// A filter of a link.
pub(super) enum Filter {
    Redirect(Redirect),
    Port(Attachment),
    Other,
}

/// Parses a filter. Returns `None` for the entries that only describe the hash tables of the u32 classifier.
pub(super) fn read_filter(hook: Hook, kind: u16, payload: &[u8]) -> Option<Filter> {
    if kind != libc::RTM_NEWTFILTER {
        return None;
    }

    if let Some(attachment) = read_port_filter(payload) {
        return Some(Filter::Port(attachment));
    }

    let attributes = payload.get(HEADER_LEN..)?;
    let Some(filter) = options(attributes, "u32") else { return Some(Filter::Other) };
    netlink::find(filter, TCA_U32_SEL)?;
    Some(read_redirect(hook, payload, filter).map_or(Filter::Other, Filter::Redirect))
}

/// Parses a u32 filter with the options `filter`. Returns `None` unless [`add_mirred`] created it.
fn read_redirect(hook: Hook, payload: &[u8], filter: &[u8]) -> Option<Redirect> {
    let priority = (word(payload, 4)? >> 16) as u16;
    if priority < MIN_PRIORITY {
        return None;
    }

    let actions = netlink::find(filter, TCA_U32_ACT)?;
    let mirred = options(netlink::find(actions, FIRST_ACTION)?, "mirred")?;
    let target = word(netlink::find(mirred, TCA_MIRRED_PARMS)?, 6)?;
    Some(Redirect { hook, priority, handle: word(payload, 2)?, target })
}

/// Encodes instructions. Each has an operation, how many to skip after a match and after a mismatch, and an operand.
pub(super) fn assemble(program: &[(u32, [u8; 2], u32)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for &(code, skips, operand) in program {
        bytes.extend((code as u16).to_ne_bytes());
        bytes.extend(skips);
        bytes.extend(operand.to_ne_bytes());
    }
    bytes
}

pub(super) fn put_program(link: u32, hook: Hook, priority: u16, program: &[u8]) -> Request {
    let options = [
        attribute(TCA_BPF_OPS_LEN, &(program.len() as u16 / 8).to_ne_bytes()),
        attribute(TCA_BPF_OPS, program),
        attribute(TCA_BPF_FLAGS, &TCA_BPF_FLAG_ACT_DIRECT.to_ne_bytes()),
    ];
    request(
        libc::RTM_NEWTFILTER,
        [link, priority.into(), parent(hook), filter_info(priority)],
        &object("bpf", &options.concat()),
    )
}
