//! Macvlan links by which this host itself talks on a LAN.
//!
//! What a parent sends reaches no macvlan link on it (drivers/net/macvlan.c bridges only between those), so the host
//! needs such a link to reach the containers on its own card. Each link is in a namespace that only this process holds,
//! so that a crash leaves nothing. Users of one MAC address share a link, because a parent takes each address once.

use super::{Ground, delete, host, links, observe::index, visit::make};
use crate::{Error, LanPlace, namespace::Namespace};
use model::{LinkName, MacAddr, MacvlanMode};
use plan::{Link, LinkKind, LinkTag, LinkTitle};
use rustix::thread::{UnshareFlags, unshare_unsafe};
use std::{
    collections::BTreeMap,
    os::fd::AsFd,
    sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

const NAME: &str = "ask0";

/// How long [`OwnLinks::wait`] waits at most: a new network may begin to use the parent meanwhile.
const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// The pause between two tries to bring a link up whose MAC address is in use.
const RETRY: Duration = Duration::from_millis(5);

/// The parent's name and index, and the link's MAC address.
type Key = (LinkName, u32, MacAddr);

/// All such links. An entry that cannot be upgraded is a link that is being made or deleted.
#[derive(Default)]
pub(super) struct OwnLinks {
    links: Mutex<BTreeMap<Key, Weak<OwnLink>>>,
    changed: Condvar,
}

/// One link. Dropping it deletes the link.
pub(super) struct OwnLink {
    pub(super) namespace: Namespace,
    pub(super) index: u32,
    ground: Arc<Ground>,
    _entry: Entry,
}

/// A link's entry in [`OwnLinks`], from before the link is made until after it is deleted.
struct Entry {
    all: Arc<OwnLinks>,
    key: Key,
}

impl OwnLinks {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Weak<OwnLink>>> {
        self.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The link for a place, which is made unless it is there. `parent` is the parent's index, and `patience` says how
    /// long to wait for the end of another link with this MAC address.
    pub(super) fn get(
        self: &Arc<Self>,
        ground: &Arc<Ground>,
        place: &LanPlace,
        parent: u32,
        patience: Duration,
    ) -> Result<Arc<OwnLink>, Error> {
        let key = (place.parent.clone(), parent, place.mac);
        let mut links = self.lock();
        while let Some(known) = links.get(&key) {
            match known.upgrade() {
                Some(link) => return Ok(link),
                None => links = self.changed.wait(links).unwrap_or_else(PoisonError::into_inner),
            }
        }
        links.insert(key.clone(), Weak::new());
        drop(links);
        let link = Arc::new(OwnLink::make(ground, Entry { all: Arc::clone(self), key: key.clone() }, patience)?);
        self.lock().insert(key, Arc::downgrade(&link));
        self.changed.notify_all();
        Ok(link)
    }

    /// Waits until no such link is on a parent.
    pub(super) fn wait(&self, parent: &LinkName) {
        let in_use = |links: &mut BTreeMap<Key, _>| links.keys().any(|(name, ..)| name == parent);
        drop(self.changed.wait_timeout_while(self.lock(), LONGEST_WAIT, in_use));
    }
}

impl OwnLink {
    fn make(ground: &Arc<Ground>, entry: Entry, patience: Duration) -> Result<Self, Error> {
        let (parent, parent_index, mac) = entry.key.clone();
        let op = || format!("create temporary interface on {parent}");
        let (namespace, mut rtnl) = {
            // Dropped, it takes this thread back out of the new namespace.
            let _inside = ground.host.enter()?;
            // SAFETY: a new network namespace for this thread alone; no memory or descriptor table is taken apart,
            // which is what makes other flags unsafe.
            unsafe { unshare_unsafe(UnshareFlags::NEWNET) }.map_err(|errno| Error::io(op(), &errno.into()))?;
            // The link is to send nothing of its own accord. A kernel without IPv6 has no such file.
            let _ = std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1");
            (Namespace::current()?, host::open_socket()?)
        };
        let link = Link {
            title: LinkTitle::Exact(NAME.parse().map_err(|_| Error::refused(op(), libc::EINVAL))?),
            kind: LinkKind::Macvlan(MacvlanMode::Bridge),
            lower: Some(parent.clone()),
            mac: Some(mac),
            mtu: None,
            tag: LinkTag(1),
            alias: String::new(),
        };
        let message = links::create(&link, NAME, Some(parent_index), Some(namespace.as_fd()));
        ground.sockets.with(|socket| make(socket, message).map_err(|refusal| refusal.named(op())))?;
        let index = index(&rtnl, NAME).map_err(|refusal| refusal.named(op()))?;
        let end = Instant::now() + patience;
        loop {
            match rtnl.ask(links::set_up(index), 0).map_err(|refusal| refusal.named(op())) {
                Err(error) if error.errno() == Some(libc::EADDRINUSE) && Instant::now() < end => thread::sleep(RETRY),
                up => return up.map(|()| Self { namespace, index, ground: Arc::clone(ground), _entry: entry }),
            }
        }
    }
}

impl Drop for OwnLink {
    /// The link would go with its namespace, too, but nobody could wait for that. It is gone already if its parent is.
    fn drop(&mut self) {
        let sockets = self.namespace.enter().and_then(|_inside| Ok((host::open_socket()?, delete::listen()?)));
        if let Ok((request, listener)) = sockets {
            let _ = delete::delete(&self.ground.deleters, request, &listener, self.index);
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.all.lock().remove(&self.key);
        self.all.changed.notify_all();
    }
}
