//! Translates link operations into netlink requests in the link's namespace.

mod creation;

use std::sync::atomic::AtomicBool;

use model::{LinkName, MacvlanMode, NamespaceId};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::RouteNetlinkMessage;
use plan::{Concealment, LinkInfo, LinkKind, LinkTag, Neighbor, ObservedKind, Op};

use super::neighbors::Change;
use super::socket::{NetlinkError, Socket};
use super::{OpContext, addresses, conceal, delete, host, links, observe, peers, ports, routes, rules, wireguard_go};
use crate::namespace::{Namespace, NamespaceGuard};
use crate::{Error, LinkRef, Netns, describe, sysctl};

/// The index of the first link in a fresh namespace, after `lo`.
const FIRST_INDEX: u32 = 2;

/// Detected kernel behavior for requests that specify a new link's index.
#[derive(Debug, Default)]
pub(super) struct IndexSupport {
    /// Whether the kernel checks a requested index against the host namespace instead of the target namespace, as
    /// kernels before about 6.15 do (rtnetlink.c, `__rtnl_newlink`).
    checked_on_host: AtomicBool,
}

fn is_managed(link: &LinkInfo) -> bool {
    use ObservedKind::{Bridge, Dummy, Ipvlan, Macvlan, Veth, Vlan, Vxlan};
    let is_tunnel = matches!(&link.kind, ObservedKind::Other(kind) if kind == "wireguard" || kind == "tun");
    matches!(link.kind, Macvlan(_) | Ipvlan(..) | Vlan(_) | Dummy | Bridge | Vxlan(_) | Veth)
        || (is_tunnel && link.has_tag(plan::wireguard::TAG))
}

/// Orders the links that have the same tag. A container can copy the tag, so this prefers a managed kind, then a lower
/// link outside the namespace, then the lowest index.
pub(super) fn rank(link: &LinkInfo, on_host: bool) -> (bool, bool, u32) {
    (!is_managed(link), !on_host && !link.lower_elsewhere, link.index)
}

/// The link that the operations target.
#[derive(Clone)]
struct Target {
    created: LinkRef,
    /// The link's kind, if Trunkline never creates that kind.
    foreign: Option<ObservedKind>,
    /// The index of the lower link or veth peer, if it was read.
    lower: Option<u32>,
}

impl From<LinkInfo> for Target {
    fn from(link: LinkInfo) -> Self {
        let foreign = (!is_managed(&link)).then(|| link.kind.clone());
        Self { created: LinkRef::from(&link), foreign, lower: link.lower }
    }
}

/// Applies the operations of one `apply` call to one link. The field order ensures that the thread leaves the namespace
/// before the socket is closed.
pub(super) struct LinkEditor<'a> {
    /// Set once the thread has entered the link's namespace.
    guard: Option<NamespaceGuard>,
    /// A socket in the link's namespace, opened on first use.
    socket: Option<Socket>,
    context: &'a OpContext,
    /// The sandbox or overlay namespace, or `None` for the host.
    namespace: Option<&'a Namespace>,
    namespace_id: Option<&'a NamespaceId>,
    in_sandbox: bool,
    tag: LinkTag,
    /// The link, once it has been found.
    link: Option<Target>,
}

impl<'a> LinkEditor<'a> {
    /// Creates an editor for the link with `tag` in `netns`, whose open handle is `namespace`.
    pub(super) fn new(
        context: &'a OpContext,
        netns: &'a Netns,
        namespace: Option<&'a Namespace>,
        tag: LinkTag,
    ) -> Self {
        let namespace_id = netns.namespace().map(|at| &at.id);
        let in_sandbox = matches!(netns, Netns::Sandbox(_));
        Self { context, namespace, namespace_id, in_sandbox, tag, guard: None, socket: None, link: None }
    }

    /// Returns the target link, or `None` if it does not exist.
    pub(super) fn target(&mut self) -> Result<Option<LinkRef>, Error> {
        Ok(self.find()?.map(|found| found.created))
    }

    /// Leaves the namespace and returns the socket, if one was opened.
    pub(super) fn into_socket(mut self) -> Option<Socket> {
        self.socket.take()
    }

    pub(super) fn apply_op(&mut self, op: &Op) -> Result<(), Error> {
        match op {
            Op::AddLink(link) if link.kind == (LinkKind::Wireguard { userspace: true }) => {
                wireguard_go::create(self.context, link, self.namespace)
            }
            Op::AddLink(link) => {
                self.add_link(link, op)?;
                self.remember_created(link)
            }
            Op::SetSysctl(setting) => {
                let link = self.link(op)?;
                self.enter()?;
                sysctl::set(setting, &link.name, || describe::op(op, &link.name))?;
                // If the link has just been renamed, its old name looks like a link without IPv6, which `set` skips.
                if observe::name(self.socket()?, link.index).is_ok_and(|name| name != link.name) {
                    return Err(Error::refused(describe::op(op, &link.name), libc::EAGAIN));
                }
                Ok(())
            }
            Op::SetNamespaceSysctl(setting) => {
                self.enter()?;
                sysctl::set(setting, "all", || describe::op(op, ""))
            }
            Op::AddNamespaceRoute(route) => self.change_namespace(op, routes::add_unbound(route), NLM_F_CREATE),
            Op::DelNamespaceRoute(route) => self.change_namespace(op, routes::delete_unbound(route), 0),
            Op::AddRule(rule) => self.change_namespace(op, rules::add(rule), NLM_F_CREATE | NLM_F_EXCL),
            Op::DelRule(rule) => self.change_namespace(op, rules::delete(rule), 0),
            Op::DelLink => match self.find()? {
                Some(link) => self.delete(&link),
                None => Ok(()),
            },
            Op::DelAddress(_) | Op::DelRoute(_) | Op::DelNeighbor(_) => match self.find()? {
                Some(_) => self.change(op),
                None => Ok(()),
            },
            op => self.change(op),
        }
    }

    /// Adds or removes a route or rule that belongs to no link. Succeeds if it is already present or absent.
    fn change_namespace(&mut self, op: &Op, message: RouteNetlinkMessage, flags: u16) -> Result<(), Error> {
        match self.socket()?.request(message, flags) {
            Err(error) if ![libc::EEXIST, libc::ESRCH, libc::ENOENT].contains(&error.errno) => {
                Err(error.with_op(describe::op(op, "")))
            }
            _ => Ok(()),
        }
    }

    /// Applies an operation that modifies the existing link.
    fn change(&mut self, op: &Op) -> Result<(), Error> {
        let link = self.link(op)?;
        let index = link.index;
        let create = NLM_F_CREATE | NLM_F_EXCL;
        let failed = |error: NetlinkError| error.with_op(describe::op(op, &link.name));

        let (message, flags) = match op {
            Op::SetMtu(mtu) => (links::set_mtu(index, *mtu), 0),
            Op::SetPort(port) => {
                let bridge = self.bridge(&port.bridge, op, &link.name)?;
                return ports::set(self.socket()?, index, bridge, port).map_err(failed);
            }
            Op::PutNeighbor(Neighbor { address, mac }) => {
                let change = Change::PutNeighbor { link: index, address: *address, mac: *mac };
                return self.neighbor(change, op, &link.name);
            }
            Op::DelNeighbor(neighbor) => {
                let change = Change::DeleteNeighbor { link: index, address: neighbor.address };
                return self.neighbor(change, op, &link.name);
            }
            Op::SetAlias(alias) => (links::set_alias(index, alias), 0),
            Op::Conceal(concealment) => {
                conceal::add_filters(self.socket()?, &link, *concealment);
                if *concealment == Concealment::Endpoint {
                    return Ok(());
                }
                (links::set_dormant(index), 0)
            }
            Op::Hold | Op::Release(_) => {
                // The carrier comes first. Any change to a link without one discards the packets that wait for ARP.
                self.socket()?.request(links::set_proto_down(index, *op == Op::Hold), 0).map_err(failed)?;
                let mode = if let Op::Release(mode) = op { *mode } else { MacvlanMode::Source };
                (links::set_macvlan_mode(index, mode), 0)
            }
            Op::SetUp { alias } => {
                self.socket()?.request(links::set_alias(index, alias), 0).map_err(failed)?;
                (links::set_up(index), 0)
            }
            Op::AddAddress { address, dad } => (addresses::add(index, *address, *dad), create),
            Op::DelAddress(address) => (addresses::delete(index, *address), 0),
            // Without NLM_F_EXCL, the route takes precedence over an equal one (`fib_table_insert` in fib_trie.c).
            Op::AddRoute(route) if self.in_sandbox && route.may_override() => (routes::add(index, route), NLM_F_CREATE),
            Op::AddRoute(route) => (routes::add(index, route), create),
            Op::DelRoute(route) => (routes::delete(index, route), 0),
            Op::PutRoute(link, route) => (routes::add(*link, route), NLM_F_CREATE | NLM_F_REPLACE),
            Op::AddLink(_)
            | Op::SetSysctl(_)
            | Op::SetNamespaceSysctl(_)
            | Op::AddNamespaceRoute(_)
            | Op::DelNamespaceRoute(_)
            | Op::AddRule(_)
            | Op::DelRule(_)
            | Op::DelLink => {
                return Ok(());
            }
        };

        let socket = self.socket()?;
        let Err(error) = socket.request(message, flags) else { return Ok(()) };
        if self.is_already_applied(op, index, &error)? {
            return Ok(());
        }
        // The kernel has no handler for the IPv6 family (rtnetlink.c, `rtnetlink_rcv_msg`).
        if error.errno == libc::EOPNOTSUPP && is_ipv6_address(op) {
            return Err(Error::NoIpv6 { op: describe::op(op, &link.name) });
        }
        Err(failed(error))
    }

    fn neighbor(&mut self, change: Change, op: &Op, name: &str) -> Result<(), Error> {
        match ports::change(self.socket()?, &[change]) {
            Err(error) if !peers::is_already_applied(&change, error.errno) => {
                Err(error.with_op(describe::op(op, name)))
            }
            _ => Ok(()),
        }
    }

    /// Returns the index of a bridge in the link's namespace.
    fn bridge(&mut self, bridge: &LinkName, op: &Op, name: &str) -> Result<u32, Error> {
        let found = observe::index(self.socket()?, bridge.as_str());
        found.map_err(|error| error.with_op(describe::op(op, name)))
    }

    /// Returns whether the error means only that the desired state already exists.
    fn is_already_applied(&mut self, op: &Op, index: u32, error: &NetlinkError) -> Result<bool, Error> {
        match (op, error.errno) {
            (Op::AddAddress { address, .. }, libc::EEXIST) => {
                let observed = observe::dump_addresses(self.socket()?, index)?;
                Ok(observed.iter().any(|observed| observed.link == index && observed.address == *address))
            }
            (Op::AddRoute(desired), libc::EEXIST) => {
                let observed = observe::dump_routes(self.socket()?)?;
                Ok(observed.iter().any(|observed| observed.link == index && is_same_route(&observed.route, desired)))
            }
            (Op::DelAddress(_), libc::EADDRNOTAVAIL) | (Op::DelRoute(_), libc::ESRCH) => Ok(true),
            _ => Ok(false),
        }
    }

    /// Returns the links with the target tag, sorted by index.
    fn tagged(&mut self) -> Result<Vec<LinkInfo>, Error> {
        let tag = self.tag;
        let mut found = observe::links(self.socket()?)?;
        found.retain(|link| link.has_tag(tag));
        found.sort_by_key(|link| link.index);
        Ok(found)
    }

    /// Finds the link with the target tag, and caches it.
    fn find(&mut self) -> Result<Option<Target>, Error> {
        if self.link.is_some() {
            return Ok(self.link.clone());
        }

        let context = self.context;
        let namespace = self.namespace_id;
        let tag = self.tag;
        let rank = |link: &LinkInfo| rank(link, namespace.is_none());
        let found = if self.in_sandbox {
            // Fast path: a match at the first index would also win the ranking.
            let first = observe::by_index(self.socket()?, FIRST_INDEX)?;
            match first.filter(|link| link.has_tag(tag) && is_managed(link) && link.lower_elsewhere) {
                Some(link) => Some(link),
                None => self.tagged()?.into_iter().min_by_key(rank),
            }
        } else {
            context.link_indexes.find(self.socket()?, namespace, tag, rank)?
        };

        self.link = found.map(Target::from);
        Ok(self.link.clone())
    }

    /// Returns the target link. Fails if it is missing or of an unmanaged kind.
    fn link(&mut self, op: &Op) -> Result<LinkRef, Error> {
        let tag = self.tag;
        match self.find()? {
            Some(Target { created, foreign: None, .. }) => Ok(created),
            Some(Target { created, foreign: Some(kind), .. }) => {
                Err(foreign(describe::op(op, &created.name), created.name, kind, tag))
            }
            None => Err(Error::NoLink { op: describe::op(op, &format!("group {}", tag.0)), tag }),
        }
    }

    fn delete(&mut self, link: &Target) -> Result<(), Error> {
        let LinkRef { index, name, .. } = &link.created;
        let operation = describe::op(&Op::DelLink, name);
        if let Some(kind) = &link.foreign {
            return Err(foreign(operation, name.clone(), kind.clone(), self.tag));
        }

        self.link = None;
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.open()?,
        };
        let listener = if self.namespace.is_some() {
            self.enter()?;
            delete::listen()?
        } else {
            let _guard = self.context.host.enter()?;
            delete::listen()?
        };

        delete::delete(&self.context.deleters, socket, &listener, *index).map_err(|error| error.with_op(operation))
    }

    fn open(&mut self) -> Result<Socket, Error> {
        if self.namespace.is_none() {
            return self.context.sockets.take();
        }
        self.enter()?;
        host::open_socket().map(|socket| socket.limited_for(self.namespace_id))
    }

    fn socket(&mut self) -> Result<&mut Socket, Error> {
        let socket = match self.socket.take() {
            Some(socket) => socket,
            None => self.open()?,
        };
        Ok(self.socket.insert(socket))
    }

    /// Enters the link's namespace until `self` is dropped. Opening sockets and writing sysctls require this, and each
    /// round trip costs four system calls.
    fn enter(&mut self) -> Result<(), Error> {
        if self.guard.is_none() {
            let namespace = self.namespace.unwrap_or(&self.context.host);
            self.guard = Some(namespace.enter()?);
        }
        Ok(())
    }
}

impl Drop for LinkEditor<'_> {
    fn drop(&mut self) {
        if let Some(socket) = self.socket.take()
            && self.namespace.is_none()
        {
            self.context.sockets.release(socket);
        }
    }
}

fn foreign(op: String, name: String, kind: ObservedKind, tag: LinkTag) -> Error {
    let kind = match kind {
        ObservedKind::Other(word) => word,
        ObservedKind::Loopback => "loopback".into(),
        _ => "physical".into(),
    };
    Error::Foreign { op, name, kind, tag }
}

fn is_same_route(observed: &plan::Route, desired: &plan::Route) -> bool {
    // The kernel's subnet routes have a source address, which the desired route may omit.
    observed.destination == desired.destination.trunc()
        && observed.via == desired.via
        && (desired.source.is_none() || observed.source == desired.source)
}

fn is_ipv6_address(op: &Op) -> bool {
    matches!(op, Op::AddAddress { address, .. } if address.addr().is_ipv6())
}

/// Converts a link creation error, mapping "Unknown device type" to [`Error::MissingModule`].
pub(super) fn new_link_error(error: NetlinkError, kind: &str, op: String) -> Error {
    let unknown = error.extack.as_ref().is_some_and(|text| text.contains("Unknown device type"));
    if error.errno == libc::EOPNOTSUPP && unknown {
        return Error::MissingModule { op, kind: kind.into(), module: describe::module(kind).into() };
    }
    error.with_op(op)
}

/// Sends a creation request that fails if the object already exists.
pub(super) fn create(socket: &mut Socket, message: RouteNetlinkMessage) -> Result<(), NetlinkError> {
    socket.request(message, NLM_F_CREATE | NLM_F_EXCL)
}
