//! Applies a list of operations to one link through the RTNL queue.

use super::{OpContext, Rtnl, editor::LinkEditor, observe, socket::Socket, unreachable};
use crate::{Error, LinkRef, Netns, namespace::Namespace};
use ipnet::IpNet;
use plan::{LinkTag, Op};
use std::{
    net::Ipv6Addr,
    sync::Arc,
    time::{Duration, Instant},
};

/// How long to wait for new IPv6 addresses to become usable, which typically takes 0.1 ms.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(1);
const MIN_BACKOFF: Duration = Duration::from_micros(100);
const MAX_BACKOFF: Duration = Duration::from_millis(10);

pub(super) fn apply(rtnl: &Rtnl, place: &Netns, tag: LinkTag, ops: &[Op]) -> Result<Option<LinkRef>, Error> {
    let namespace = match place.namespace() {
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
    let in_sandbox = matches!(place, Netns::Sandbox(_));
    let batch = |ops: &[Op]| {
        let (context, namespace) = (Arc::clone(&rtnl.context), namespace.clone());
        OpBatch { context, namespace, in_sandbox, tag, ops: ops.to_vec() }
    };
    let changes = match ops {
        // Bypass the queue so that other requests do not wait for the deletion.
        [Op::DelLink, changes @ ..] => {
            batch(&[Op::DelLink]).run(None).map_err(|failed| failed.at(0))?;
            changes
        }
        changes => changes,
    };
    if changes.is_empty() && !ops.is_empty() {
        return Ok(None);
    }
    let changing = batch(changes);
    let done = rtnl.queue.run(move |home| changing.run(home))?;
    let BatchOutput { link, socket } = done.map_err(|failed| failed.at(ops.len() - changes.len()))?;
    let adds = changes.iter().any(|op| matches!(op, Op::AddLink(_)));
    if let (true, Netns::Sandbox(sandbox), Some(namespace)) = (adds, place, &namespace) {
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

/// Operations on one link, owned so that they can run on the queue's thread.
struct OpBatch {
    context: Arc<OpContext>,
    namespace: Option<Arc<Namespace>>,
    in_sandbox: bool,
    tag: LinkTag,
    ops: Vec<Op>,
}

/// The result of a successful batch.
struct BatchOutput {
    link: Option<LinkRef>,
    /// The socket in the link's namespace, returned so that closing it does not delay the queue.
    socket: Option<Socket>,
}

/// A batch failure. `step` is the failed operation's index, or `None` if the final link lookup failed.
struct BatchError {
    step: Option<usize>,
    error: Error,
}

impl BatchError {
    /// Converts to an [`Error`], given the index of the batch's `first` operation in the caller's list.
    fn at(self, first: usize) -> Error {
        match self.step {
            Some(step) => Error::Step { step: first + step, error: Box::new(self.error) },
            None => self.error,
        }
    }
}

impl OpBatch {
    /// Applies the operations. `home` is the calling thread's namespace, if known.
    fn run(self, home: Option<&Arc<Namespace>>) -> Result<BatchOutput, BatchError> {
        let Self { context, namespace, in_sandbox, tag, ops } = &self;
        let namespace = namespace.as_deref();
        let mut editor = LinkEditor::new(context, home, namespace, *in_sandbox, *tag);
        for (step, op) in ops.iter().enumerate() {
            editor.apply_op(op).map_err(|error| BatchError { step: Some(step), error })?;
        }
        if ops.last() == Some(&Op::DelLink) {
            return Ok(BatchOutput { link: None, socket: None });
        }
        let link = editor.target().map_err(|error| BatchError { step: None, error })?;
        Ok(BatchOutput { link, socket: editor.into_socket() })
    }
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
                return tracing::warn!(%address, "timed out waiting for the IP address to become usable");
            }
            std::thread::sleep(backoff);
            // Back off so that many polling threads do not starve the kernel's work queue.
            backoff = MAX_BACKOFF.min(backoff * 2);
        }
    }
}

fn removes(op: &Op) -> bool {
    matches!(op, Op::DelLink | Op::DelAddress(_) | Op::DelRoute(_) | Op::DelNeighbour(_))
}
