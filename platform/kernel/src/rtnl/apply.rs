//! Applies a list of operations to one link.

use std::net::Ipv6Addr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use plan::{LinkTag, Op};

use super::editor::LinkEditor;
use super::socket::Socket;
use super::{Rtnl, observe, unreachable};
use crate::{Error, LinkRef, Netns};

/// How long to wait for new IPv6 addresses to become usable, which typically takes 0.1 ms.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_BACKOFF: Duration = Duration::from_micros(100);
const MAX_BACKOFF: Duration = Duration::from_millis(10);

pub(super) fn apply(rtnl: &Rtnl, netns: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error> {
    let namespace = match netns.namespace() {
        None => None,
        Some(sandbox) => match rtnl.context.sandbox(sandbox) {
            // The link was deleted with its namespace, unless a process or descriptor still keeps that namespace alive.
            Err(error) if error.is_namespace_gone() && ops.iter().all(removes) && !ops.is_empty() => {
                if ops.contains(&Op::DelLink) {
                    unreachable::delete(rtnl, &sandbox.id, tag)?;
                }
                return Ok(None);
            }
            namespace => Some(Arc::new(namespace?)),
        },
    };

    let editor = || LinkEditor::new(&rtnl.context, netns, namespace.as_deref(), tag);
    let changes = match ops {
        // A deletion waits for an RCU grace period, so it runs without the lock.
        [Op::DelLink, changes @ ..] => {
            run(editor(), &[Op::DelLink], 0)?;
            changes
        }
        changes => changes,
    };
    if changes.is_empty() && !ops.is_empty() {
        return Ok(None);
    }

    let guard = rtnl.link_changes.lock();
    let (link, socket) = run(editor(), changes, ops.len() - changes.len())?;
    drop(guard);

    let adds = changes.iter().any(|op| matches!(op, Op::AddLink(_)));
    if adds
        && let Netns::Sandbox(sandbox) = netns
        && let Some(namespace) = &namespace
    {
        rtnl.watch_open(namespace, &sandbox.id);
    }

    if let Some(mut socket) = socket {
        if changes.iter().any(|op| matches!(op, Op::SetUp { .. })) {
            await_addresses(&mut socket, changes);
        }
        if namespace.is_none() {
            rtnl.context.sockets.release(socket);
        }
    }
    Ok(link)
}

/// Applies `ops`, and returns the link and a socket in its namespace. Errors count steps from `first_step`.
fn run(mut editor: LinkEditor<'_>, ops: &[Op], first_step: usize) -> Result<(Option<LinkRef>, Option<Socket>), Error> {
    for (step, op) in (first_step..).zip(ops) {
        editor.apply_op(op).map_err(|error| Error::Step { step, error: Box::new(error.with_limit_of(op)) })?;
    }

    if ops.last() == Some(&Op::DelLink) {
        return Ok((None, None));
    }
    Ok((editor.target()?, editor.into_socket()))
}

/// Returns the IPv6 addresses that `ops` adds without duplicate address detection.
fn new_ipv6_addresses(ops: &[Op]) -> impl Iterator<Item = Ipv6Addr> {
    ops.iter().filter_map(|op| match op {
        Op::AddAddress { address: IpNet::V6(address), dad: false } => Some(address.addr()),
        _ => None,
    })
}

/// Waits until new IPv6 addresses can receive packets. Even without duplicate address detection, the kernel adds their
/// local routes asynchronously after acknowledging the request (addrconf.c, `addrconf_dad_work`).
fn await_addresses(socket: &mut Socket, ops: &[Op]) {
    let deadline = Instant::now() + ADDRESS_TIMEOUT;
    let mut backoff = MIN_BACKOFF;

    for address in new_ipv6_addresses(ops) {
        while !observe::is_local(socket, address) {
            if Instant::now() > deadline {
                tracing::warn!(%address, "timed out waiting for the IP address to become usable");
                return;
            }
            std::thread::sleep(backoff);
            // Back off so that many polling threads do not starve the kernel's work queue.
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}

fn removes(op: &Op) -> bool {
    matches!(op, Op::DelLink | Op::DelAddress(_) | Op::DelRoute(_) | Op::DelNamespaceRoute(_) | Op::DelNeighbor(_))
}
