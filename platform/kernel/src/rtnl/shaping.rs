//! Reads and changes the qdiscs, filters and ifb devices that enforce bandwidth limits and complete checksums.

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use plan::shaping::{Change, DEVICE_KIND, Device, Hook, MIN_PRIORITY, Observed, Queues, Shaper, TokenBucket};
use plan::{LinkInfo, Sysctl, SysctlFamily};

use super::socket::{NetlinkError, Socket};
use super::tc::Filter;
use super::{Rtnl, delete, editor, host, links, observe, tc};
use crate::sys::netlink::Request;
use crate::{Error, Netns, sysctl};

/// The queues of a shared device. Each is served by one CPU at a time, and has no qdisc that could absorb a burst.
const SHARED_QUEUES: u32 = 8;
const SHARED_QUEUE_LENGTH: u32 = 10_000;
/// The kernel's default, for a device that has a qdisc.
const QUEUE_LENGTH: u32 = 32;

pub(super) fn observe(socket: &mut Socket, shaper: &Shaper) -> Result<Observed, Error> {
    let mut observed = Observed::default();
    for name in shaper.devices() {
        if let Some(LinkInfo { index, up, master, .. }) = find_device(socket, &name)? {
            let Queues { root, drops, .. } = root(socket, index)?;
            let completes_checksums = matches!(observe::has_checksum_offload(socket, &name), Ok(false));
            observed.devices.insert(name, Device { index, up, master, completes_checksums, root, drops });
        }
    }

    for &link in shaper.links.iter().chain(&shaper.released) {
        let mut queues = root(socket, link)?;
        if let Ok(name) = observe::name(socket, link) {
            queues.completes_checksums = matches!(observe::has_checksum_offload(socket, &name), Ok(false));
        }
        for hook in Hook::BOTH {
            let filters = socket
                .dump(tc::get_filters(link, hook), |kind, payload| tc::read_filter(hook, kind, payload))
                .map_err(|error| error.with_op("list traffic control filters"))?;
            for filter in filters {
                match filter {
                    Filter::Redirect(redirect) => queues.redirects.push(redirect),
                    Filter::Exemption(exemption) => {
                        queues.exemption = Some(exemption);
                        queues.other_filters += 1;
                    }
                    Filter::Other => queues.other_filters += 1,
                }
            }
        }
        observed.links.insert(link, queues);
    }
    Ok(observed)
}

fn find_device(socket: &mut Socket, name: &str) -> Result<Option<LinkInfo>, Error> {
    let link = observe::by_name(socket, name)?;
    Ok(link.filter(LinkInfo::is_detour))
}

/// Reads a link's root qdisc. The result has no filters.
fn root(socket: &mut Socket, link: u32) -> Result<Queues, Error> {
    match socket.get_echoed(tc::get_root(link), tc::read_root) {
        // Depending on its version, the kernel fails with EINVAL for a built-in qdisc (sch_api.c, `qdisc_notify`).
        Err(error) if [libc::ENOENT, libc::EINVAL, libc::ENODEV].contains(&error.errno) => Ok(Queues::default()),
        result => result.map(Option::unwrap_or_default).map_err(|error| error.with_op("read the root qdisc")),
    }
}

pub(super) fn apply(rtnl: &Rtnl, netns: &Netns, changes: &[Change]) -> Result<(), Error> {
    let namespace = netns.namespace().map(|path| rtnl.context.sandbox(path)).transpose()?;
    let _guard = namespace.as_ref().unwrap_or(&rtnl.context.host).enter()?;
    let socket = &mut host::open_socket()?;

    for change in changes {
        match change {
            Change::PutDevice { name, bucket, completes_checksums } => {
                put_device(socket, name, *bucket, *completes_checksums)?;
            }
            Change::PutMarker { name, device } => put_marker(socket, name, device)?,
            Change::DeleteDevice(index) => {
                let request_socket = host::open_socket()?;
                let listener = delete::listen()?;
                delete::delete(&rtnl.context.deleters, request_socket, &listener, *index)
                    .map_err(|error| error.with_op("delete an ifb interface"))?;
            }
            Change::PutRoot(link, bucket) => put_root(socket, *link, *bucket)?,
            Change::DeleteRoot(link) => remove(socket, tc::delete_root(*link), "qdisc del tbf")?,
            Change::AddRedirect { link, hook, priority, device } => {
                let target = observe::index(socket, device).map_err(|error| error.with_op(format!("find {device}")))?;
                add_filter(socket, *link, tc::add_redirect(*link, *hook, *priority, target))?;
            }
            Change::DeleteRedirect(link, filter) => remove(socket, tc::delete_redirect(*link, filter), "filter del")?,
            Change::AddExemption(link, exemption) => add_filter(socket, *link, tc::add_exemption(*link, *exemption))?,
            Change::DeleteExemption(link) => remove(socket, tc::delete_exemption(*link), "filter del")?,
            Change::DeleteHooks(link) => remove(socket, tc::delete_hooks(*link), "qdisc del clsact")?,
            Change::DisableOffload(link) => {
                disable_offload(socket, *link).map_err(|error| error.with_op("turn off checksum offload"))?;
            }
        }
    }
    Ok(())
}

/// Creates one of each object in the calling thread's namespace, which must be a temporary one.
pub(super) fn probe(socket: &mut Socket) -> Result<(), Error> {
    let bucket = TokenBucket { rate: 1 << 20, burst: 1 << 16, queue: 1 << 16 };
    let completes_checksums = false;
    let device = put_device(socket, "probe", Some(bucket), completes_checksums)?;
    let loopback = observe::index(socket, "lo").map_err(|error| error.with_op("find lo"))?;
    add_filter(socket, loopback, tc::add_redirect(loopback, Hook::Receive, MIN_PRIORITY, device))
}

/// Configures a device in the calling thread's namespace, and returns its index.
fn put_device(
    socket: &mut Socket,
    name: &str,
    bucket: Option<TokenBucket>,
    completes_checksums: bool,
) -> Result<u32, Error> {
    let op = || format!("configure {name}");
    let (queues, length) = if bucket.is_some() { (1, QUEUE_LENGTH) } else { (SHARED_QUEUES, SHARED_QUEUE_LENGTH) };
    let index = create(socket, name, DEVICE_KIND, links::create_ifb(name, queues, length))?;

    if let Some(bucket) = bucket {
        put_root(socket, index, bucket)?;
    } else {
        socket
            .request(tc::put_no_queue(index), NLM_F_CREATE | NLM_F_REPLACE)
            .map_err(|error| creation_error(error, "qdisc replace noqueue", "sch_ingress"))?;
    }
    if completes_checksums {
        observe::disable_checksum_offload(socket, name).map_err(|error| error.with_op(op()))?;
    }

    // dhcpcd would give a shared device a link-local address and a route. A dormant one still takes redirected frames.
    // A device with a bucket may be a marker's port, which a bridge disables while it is dormant.
    if bucket.is_none() {
        socket.request(links::set_dormant(index), 0).map_err(|error| error.with_op(op()))?;
    }
    socket.request(links::set_up(index), 0).map_err(|error| error.with_op(op()))?;
    Ok(index)
}

fn put_marker(socket: &mut Socket, name: &str, device: &str) -> Result<(), Error> {
    let failed = |error: NetlinkError| error.with_op(format!("configure {name}"));
    let index = create(socket, name, "bridge", links::create_flooding_bridge(name))?;
    let port = observe::index(socket, device).map_err(failed)?;
    socket.request(links::set_master(port, index), 0).map_err(failed)?;
    socket.request(links::set_up(index), 0).map_err(failed)
}

/// Creates a link unless it exists, as it can while other ports that share it are set up. Returns its index.
fn create(socket: &mut Socket, name: &str, kind: &str, request: RouteNetlinkMessage) -> Result<u32, Error> {
    let op = || format!("link add {name} ({kind})");
    if let Err(error) = editor::create(socket, request)
        && error.errno != libc::EEXIST
    {
        return Err(editor::new_link_error(error, kind, op()));
    }
    let link = find_device(socket, name)?.ok_or_else(|| NetlinkError::of(libc::EEXIST).with_op(op()))?;

    // With IPv6, the device would get link-local and multicast routes that compete with those of real interfaces.
    let no_ipv6 = Sysctl { family: SysctlFamily::Ipv6, key: "disable_ipv6".into(), value: "1".into() };
    sysctl::set(&no_ipv6, name, op)?;
    Ok(link.index)
}

fn disable_offload(socket: &Socket, link: u32) -> Result<(), NetlinkError> {
    observe::disable_checksum_offload(socket, &observe::name(socket, link)?)
}

fn put_root(socket: &mut Socket, link: u32, bucket: TokenBucket) -> Result<(), Error> {
    socket
        .request(tc::put_root(link, bucket), NLM_F_CREATE | NLM_F_REPLACE)
        .map_err(|error| creation_error(error, "qdisc replace tbf", "sch_tbf"))
}

fn add_filter(socket: &mut Socket, link: u32, filter: Request) -> Result<(), Error> {
    // This fails if the link has an `ingress` qdisc instead, which would apply both filters to received packets.
    socket
        .request(tc::put_hooks(link), NLM_F_CREATE)
        .map_err(|error| creation_error(error, "qdisc add clsact", "sch_ingress"))?;
    socket
        .request(filter, NLM_F_CREATE | NLM_F_EXCL)
        .map_err(|error| creation_error(error, "filter add u32 action mirred", "cls_u32 act_mirred"))
}

/// Sends a deletion request. Succeeds if the object or its link no longer exists.
pub(super) fn remove(socket: &mut Socket, message: Request, op: &str) -> Result<(), Error> {
    match socket.request(message, 0) {
        Err(error) if ![libc::ENOENT, libc::ENODEV].contains(&error.errno) => Err(error.with_op(op)),
        _ => Ok(()),
    }
}

/// Converts a creation error. The kernel reports an unknown qdisc, classifier or action as ENOENT, and has no handler
/// for the request if it was built without traffic control.
pub(super) fn creation_error(error: NetlinkError, op: &str, modules: &'static str) -> Error {
    if [libc::ENOENT, libc::EOPNOTSUPP].contains(&error.errno) {
        return Error::MissingTrafficControl { op: op.into(), modules };
    }
    error.with_op(op)
}
