//! Deletes links in a namespace whose path is gone but which a process or descriptor keeps alive.
//!
//! The namespace is addressed by its nsid (IFLA_TARGET_NETNSID; rtnetlink.c, `rtnl_dellink`) and the links by their
//! group.

use model::NamespaceId;
use plan::LinkTag;

use super::socket::Socket;
use super::watch::Watcher;
use super::{Rtnl, links, watch};
use crate::Error;

/// Deletes the links with `tag` in the namespace `id`, blocking for the RCU grace period. Succeeds if the links or the
/// namespace no longer exist.
pub(super) fn delete(rtnl: &Rtnl, id: &NamespaceId, tag: LinkTag) -> Result<(), Error> {
    let watcher = rtnl.watcher_if_any();
    rtnl.context.sockets.with(|socket| {
        for nsid in candidates(watcher.as_deref(), socket, id)? {
            match socket.request(links::delete_group(nsid, tag), 0) {
                Ok(()) => {}
                // The link (ENODEV) or the namespace (EINVAL) no longer exists.
                Err(error) if matches!(error.errno, libc::ENODEV | libc::EINVAL) => {}
                // In an unprivileged container, one candidate is its host's namespace, which has none of our links.
                Err(error) if error.errno == libc::EACCES => {}
                Err(error) => {
                    return Err(error.with_op(format!("delete interface with group {} in namespace {id}", tag.0)));
                }
            }
        }
        Ok(())
    })
}

/// Returns the namespace's nsid if it is watched. Otherwise, such as after a restart, returns every nsid that no
/// watched namespace has.
fn candidates(watcher: Option<&Watcher>, socket: &mut Socket, id: &NamespaceId) -> Result<Vec<i32>, Error> {
    if let Some(nsid) = watcher.and_then(|watcher| watcher.nsid(id)) {
        return Ok(vec![nsid]);
    }
    let mut all = watch::nsids(socket).map_err(|error| error.with_op("list network namespace IDs"))?;
    all.retain(|nsid| watcher.is_none_or(|watcher| !watcher.is_taken(*nsid)));
    Ok(all)
}
