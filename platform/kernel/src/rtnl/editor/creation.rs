//! Creates links, and works around the ways in which kernels check a new link's name and index.

use std::os::fd::AsFd;
use std::sync::atomic::Ordering;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use plan::{Link, LinkInfo, LinkKind, LinkNameSpec, Op, VethPeer};

use super::{FIRST_INDEX, LinkEditor, Target, new_link_error};
use crate::rtnl::socket::{NetlinkError, Socket};
use crate::rtnl::{host, links, observe};
use crate::{Error, LinkRef, Namespace, SandboxPath, describe};

/// The temporary name of a link that is renamed after creation. The kernel replaces `%d` with a number.
const TEMPORARY_NAME: &str = "trunkline%d";

/// How far a re-created veth's index is moved away from its peer's.
const VETH_INDEX_GAP: u32 = 100;

impl LinkEditor<'_> {
    pub(super) fn add_link(&mut self, link: &Link, op: &Op) -> Result<(), Error> {
        let name = link.name.pattern();
        let operation = describe::op(op, &name);
        if self.create_first(link, &name, &operation)? {
            return Ok(());
        }

        match self.create(link, &name, None)? {
            Ok(()) => {
                let created = self.find_created(link, &operation)?;
                self.link = Some(created.into());
            }
            Err(error) if error.errno == libc::EEXIST => {
                if !self.is_free(link)? {
                    return Err(new_link_error(error, link.kind.as_str(), operation));
                }
                self.create_and_rename(link, &name, &operation)?;
            }
            Err(error) => return Err(new_link_error(error, link.kind.as_str(), operation)),
        }

        let Some(target) = self.link.clone() else { return Ok(()) };
        if link.kind == LinkKind::Bridge
            && let Some(mtu) = link.mtu
        {
            self.fix_mtu(&target, mtu, &operation)?;
        } else if matches!(link.kind, LinkKind::Veth(_)) && target.lower == Some(target.created.index) {
            self.recreate_with_other_index(&target, link, &name, &operation)?;
        }
        Ok(())
    }

    /// Replaces a new veth pair whose ends have the same index in their namespaces. The kernel would delay its carrier
    /// event, and so its first packets, by up to a second (net/core/link_watch.c, `linkwatch_urgent_event`).
    fn recreate_with_other_index(
        &mut self,
        old: &Target,
        link: &Link,
        name: &str,
        operation: &str,
    ) -> Result<(), Error> {
        self.delete(old)?;

        // Both namespaces would assign the same next index, so choose one. If it is taken, accept the delay.
        let index = old.created.index.saturating_add(VETH_INDEX_GAP);
        let with_index = self.create(link, name, Some(index))?;
        if with_index.is_err() {
            self.create(link, name, None)?
                .map_err(|error| new_link_error(error, link.kind.as_str(), operation.into()))?;
        }

        let created = self.find_created(link, operation)?;
        self.link = Some(created.into());
        Ok(())
    }

    /// Records the indexes of a new link and its veth peer, so that later calls find them without listing all links.
    pub(super) fn remember_created(&mut self, link: &Link) -> Result<(), Error> {
        let Some(Target { created, lower, .. }) = self.link.clone() else { return Ok(()) };
        if !self.in_sandbox {
            self.context.link_indexes.remember(self.namespace_id, link.tag, created.index);
        }

        let LinkKind::Veth(Some(peer)) = &link.kind else { return Ok(()) };
        let index = match lower {
            Some(index) => Some(index),
            None => {
                let observed = observe::by_index(self.socket()?, created.index)?;
                observed.and_then(|link| link.lower)
            }
        };
        let namespace = peer.netns.as_ref().map(|(_, id)| id);
        if let Some(index) = index {
            self.context.link_indexes.remember(namespace, peer.tag, index);
        }
        Ok(())
    }

    /// Sets a new bridge's MTU explicitly so that it does not track its ports. Deletes the bridge on failure.
    fn fix_mtu(&mut self, bridge: &Target, mtu: u32, operation: &str) -> Result<(), Error> {
        if let Err(error) = self.socket()?.request(links::set_mtu(bridge.created.index, mtu), 0) {
            self.delete(bridge)?;
            return Err(error.with_op(operation));
        }
        Ok(())
    }

    /// Creates a sandbox's first link with the known index [`FIRST_INDEX`], which avoids a link dump. Returns `false`
    /// if the caller must create the link without an index instead.
    ///
    /// This fast path does not check for an existing link with the same tag; callers are expected to have done so.
    fn create_first(&mut self, link: &Link, name: &str, operation: &str) -> Result<bool, Error> {
        let indexes = &self.context.indexes;
        if !self.in_sandbox || indexes.checked_on_host.load(Ordering::Relaxed) {
            return Ok(false);
        }

        match self.create(link, name, Some(FIRST_INDEX))? {
            Ok(()) => {
                self.link = Some(self.first(link, operation)?);
                Ok(true)
            }
            Err(NetlinkError { errno: libc::EBUSY, .. }) => Ok(false),
            // Either the index or the exact name is taken.
            Err(NetlinkError { errno: libc::EEXIST, .. }) => {
                if matches!(link.name, LinkNameSpec::Exact(_)) {
                    return Ok(false);
                }
                let occupant = observe::by_index(self.socket()?, FIRST_INDEX)?;
                if occupant.is_none() {
                    indexes.checked_on_host.store(true, Ordering::Relaxed);
                }
                Ok(false)
            }
            Err(error) => Err(new_link_error(error, link.kind.as_str(), operation.into())),
        }
    }

    /// Reads the new link with index [`FIRST_INDEX`] using ioctls, which do not wait for the RTNL.
    fn first(&mut self, link: &Link, operation: &str) -> Result<Target, Error> {
        let socket = self.socket()?;
        let with_op = |error: NetlinkError| error.with_op(operation);

        let name = observe::name(socket, FIRST_INDEX).map_err(with_op)?;
        let mac = match link.mac {
            Some(mac) if !matches!(link.kind, LinkKind::Ipvlan(..)) => Some(mac),
            _ => observe::address(socket, &name).map_err(with_op)?,
        };
        let mtu = observe::mtu(socket, &name).map_err(with_op)?;
        Ok(Target { created: LinkRef { index: FIRST_INDEX, name, mac, mtu }, foreign: None, lower: None })
    }

    /// Creates the link directly in its target namespace, using a socket in the host's namespace or [`Link::origin`].
    /// Moving the link afterward would wait for RCU grace periods.
    fn create(&self, link: &Link, name: &str, index: Option<u32>) -> Result<Result<(), NetlinkError>, Error> {
        let peer = match &link.kind {
            LinkKind::Veth(Some(VethPeer { netns: Some((path, id)), .. })) => {
                Some(self.context.sandbox(&SandboxPath { path: path.clone(), id: id.clone() })?)
            }
            _ => None,
        };

        self.with_origin_socket(link, |socket| match self.request_creation(socket, link, name, index, peer.as_ref()) {
            // The lower link may have been re-created after the lookup.
            Err(error) if error.errno == libc::ENODEV => {
                self.request_creation(socket, link, name, index, peer.as_ref())
            }
            result => result,
        })
    }

    /// Runs `work` with a socket in [`Link::origin`], or else in the host's namespace.
    fn with_origin_socket<T>(&self, link: &Link, work: impl FnOnce(&mut Socket) -> T) -> Result<T, Error> {
        let Some((path, id)) = link.origin.clone() else {
            return self.context.sockets.with(|socket| Ok(work(socket)));
        };

        let origin = self.context.sandbox(&SandboxPath { path, id })?;
        let _guard = origin.enter()?;
        let mut socket = host::open_socket()?;
        Ok(work(&mut socket))
    }

    fn request_creation(
        &self,
        socket: &mut Socket,
        link: &Link,
        name: &str,
        index: Option<u32>,
        peer: Option<&Namespace>,
    ) -> Result<(), NetlinkError> {
        // The index is not cached, because it may be reassigned to another link.
        let lower = match &link.lower {
            Some(lower) => Some(observe::index(socket, lower.as_str())?),
            None => None,
        };

        let new = links::create_pair(link, name, lower, self.namespace.map(AsFd::as_fd), peer.map(AsFd::as_fd));
        socket.request(links::with_index(new, index.unwrap_or(0)), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Returns whether an exact name rejected with EEXIST is free in the target namespace. Kernels before about 6.15
    /// check it against the host namespace instead (rtnetlink.c, `__rtnl_newlink`).
    fn is_free(&mut self, link: &Link) -> Result<bool, Error> {
        match &link.name {
            LinkNameSpec::Exact(name) if self.namespace.is_some() => {
                let existing = observe::by_name(self.socket()?, name.as_str())?;
                Ok(existing.is_none())
            }
            _ => Ok(false),
        }
    }

    fn create_and_rename(&mut self, link: &Link, name: &str, operation: &str) -> Result<(), Error> {
        self.create(link, TEMPORARY_NAME, None)?
            .map_err(|error| new_link_error(error, link.kind.as_str(), operation.into()))?;
        let mut created = self.find_created(link, operation)?;

        if let Err(error) = self.socket()?.request(links::rename(created.index, name), 0) {
            self.delete(&created.into())?;
            return Err(error.with_op(operation));
        }

        name.clone_into(&mut created.name);
        self.link = Some(created.into());
        Ok(())
    }

    /// Finds the link that was just created. If an older link has the same tag, deletes the new one and fails with
    /// EEXIST.
    fn find_created(&mut self, link: &Link, operation: &str) -> Result<LinkInfo, Error> {
        if self.namespace.is_none()
            && let LinkNameSpec::Exact(name) = &link.name
        {
            let found = observe::by_name(self.socket()?, name.as_str())?;
            return found.ok_or_else(|| Error::refused(operation, libc::ENODEV));
        }

        let mut tagged = self.tagged()?;
        // Indexes are allocated in ascending order (net/core/dev.c, `dev_index_reserve`).
        let newest = tagged.pop().ok_or_else(|| Error::refused(operation, libc::ENODEV))?;
        let Some(existing) = tagged.first() else { return Ok(newest) };

        let extack = Some(format!("interface already exists as {}", existing.name));
        self.delete(&newest.into())?;
        Err(Error::Rejected { op: operation.into(), errno: libc::EEXIST, extack })
    }
}
