//! Reads and changes the qdiscs, filters and ifb devices of bandwidth limits and bridge ports.

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use plan::shaping::{Change, DEVICE_KIND, Device, Hook, MIN_PRIORITY, Observed, Queues, Shaper, TokenBucket};
use plan::{LinkInfo, Sysctl, SysctlFamily};

use super::socket::{NetlinkError, Socket};
use super::tc::Filter;
use super::{Rtnl, delete, editor, host, links, observe, port_filter, tc};
use crate::sys::netlink::Request;
use crate::{Error, Netns, sysctl};

pub(super) fn observe(socket: &mut Socket, shaper: &Shaper) -> Result<Observed, Error> {
    let mut observed = Observed::default();
    for name in shaper.devices() {
        if let Some(LinkInfo { index, up, .. }) = find_device(socket, &name)? {
            let Queues { root, drops, .. } = root(socket, index)?;
            observed.devices.insert(name, Device { index, up, root, drops });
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
                    Filter::Port(attachment) => {
                        queues.port_filters[hook as usize] = Some(attachment);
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
    Ok(link.filter(LinkInfo::is_ifb))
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
            Change::PutDevice { name, bucket } => {
                put_device(socket, name, *bucket)?;
            }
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
            Change::AddIngressRedirect { link, target } => {
                add_filter(socket, *link, tc::add_ingress_redirect(*link, *target))?;
            }
            Change::DeleteRedirect(link, filter) => remove(socket, tc::delete_redirect(*link, filter), "filter del")?,
            Change::PutPortFilter { link, hook, filter } => port_filter::attach(socket, *link, *hook, *filter)?,
            Change::DeletePortFilter(link, hook) => {
                remove(socket, tc::delete_port_filter(*link, *hook), "filter del bpf")?;
            }
            Change::ReceiveAllMulticast(link) => {
                let request = links::set_all_multicast(*link);
                socket.request(request, 0).map_err(|error| error.with_op("link set allmulticast on"))?;
            }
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
    let device = put_device(socket, "probe", bucket)?;
    let loopback = observe::index(socket, "lo").map_err(|error| error.with_op("find lo"))?;
    add_filter(socket, loopback, tc::add_redirect(loopback, Hook::Receive, MIN_PRIORITY, device))
}

/// Configures a device in the calling thread's namespace, and returns its index.
fn put_device(socket: &mut Socket, name: &str, bucket: TokenBucket) -> Result<u32, Error> {
    let op = || format!("link add {name} ({DEVICE_KIND})");
    if let Err(error) = editor::create(socket, links::create_plain(name, DEVICE_KIND))
        && error.errno != libc::EEXIST
    {
        return Err(editor::new_link_error(error, DEVICE_KIND, op()));
    }
    let index = find_device(socket, name)?.ok_or_else(|| NetlinkError::of(libc::EEXIST).with_op(op()))?.index;

    // With IPv6, the device would get link-local and multicast routes that compete with those of real interfaces.
    let no_ipv6 = Sysctl { family: SysctlFamily::Ipv6, key: "disable_ipv6".into(), value: "1".into() };
    sysctl::set(&no_ipv6, name, op)?;
    put_root(socket, index, bucket)?;

    // dhcpcd would give the device a link-local address and a route. A dormant one still takes redirected frames.
    for request in [links::set_dormant(index), links::set_up(index)] {
        socket.request(request, 0).map_err(|error| error.with_op(format!("configure {name}")))?;
    }
    Ok(index)
}

fn disable_offload(socket: &Socket, link: u32) -> Result<(), NetlinkError> {
    observe::disable_checksum_offload(socket, &observe::name(socket, link)?)
}

fn put_root(socket: &mut Socket, link: u32, bucket: TokenBucket) -> Result<(), Error> {
    socket
        .request(tc::put_root(link, bucket), NLM_F_CREATE | NLM_F_REPLACE)
        .map_err(|error| creation_error(error, "qdisc replace tbf", "sch_tbf"))
}

/// Adds the qdisc that holds a link's filters, unless it exists.
pub(super) fn put_hooks(socket: &mut Socket, link: u32) -> Result<(), Error> {
    // This fails if the link has an `ingress` qdisc instead, which would apply the filters of both hooks to received
    // packets.
    socket
        .request(tc::put_hooks(link), NLM_F_CREATE)
        .map_err(|error| creation_error(error, "qdisc add clsact", "sch_ingress"))
}

fn add_filter(socket: &mut Socket, link: u32, filter: Request) -> Result<(), Error> {
    put_hooks(socket, link)?;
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
