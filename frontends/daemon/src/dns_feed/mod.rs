//! Sends DNS records and listening sockets to `trunkline dns`, which lacks the privileges to enter network namespaces.
//!
//! The daemon reads only confirmations and reports from these connections. Any client can answer containers' DNS
//! queries, so the socket is restricted to root and the DNS server's user.

mod inbox;
mod mdns_relay;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Permissions;
use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use engine::{DnsSubscriber, Engine};
use inbox::Inbox;
pub(crate) use inbox::Reports;
use kernel::{Kernel, Netns};
use model::LinkName;
use model::dns::{DnsListener, DnsUpdate};
use rustix::fs::Uid;
use rustix::io::Errno;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
    sendmsg, socket_with,
};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task;

use crate::Error;
use crate::http::serve;
use crate::http::serve::ACCEPT_BACKOFF;
use crate::system::listen;
use crate::system::listen::{Socket, SocketFile};

/// Maximum number of connected DNS servers. There is normally one, but two can overlap during a restart.
const MAX_CLIENTS: usize = 4;

/// Interval for checking for listener changes and client disconnection when no endpoints change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time after which a DNS server that is not reading its updates is disconnected.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// The DNS server's user, which owns the socket if the account exists.
const DNS_USER: &str = "trunkline-dns";

/// Binds a socket at `path` that only root and [`DNS_USER`] can open.
pub(crate) fn bind(path: &Path) -> Result<Socket, Error> {
    // An existing socket must be stale, because this daemon already holds the API socket and the store's lock.
    listen::remove_stale(path, |_| Ok(()))?;

    let failed = |operation, source| Error::Io { operation, path: path.into(), source };
    let listener = open_listener(path).map_err(|source| failed("listen on", source))?;
    let file = SocketFile::at(path).map_err(|source| failed("stat", source))?;
    Ok(Socket { listener, file: Some(file) })
}

fn open_listener(path: &Path) -> io::Result<UnixListener> {
    // SOCK_SEQPACKET preserves message boundaries, so passed descriptors stay with their message.
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;

    std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
    let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
    if let Some(user) = user_id(&passwd, DNS_USER) {
        match rustix::fs::chown(path, Some(user), None) {
            // The daemon's user namespace does not map the account, so no DNS server can run as it here.
            Err(Errno::INVAL) => {}
            outcome => outcome?,
        }
    }

    rustix::net::listen(&socket, MAX_CLIENTS as i32)?;
    Ok(socket.into())
}

/// Looks up a user ID in the contents of `/etc/passwd`, which is sufficient for system accounts.
fn user_id(passwd: &str, name: &str) -> Option<Uid> {
    let fields = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>()).find(|fields| fields[0] == name)?;
    let [_name, _password, uid, ..] = fields.as_slice() else { return None };
    uid.parse().ok().map(Uid::from_raw)
}

/// The sources of the records and sockets that are sent to DNS servers.
pub(crate) struct Source {
    pub(crate) engine: Arc<Engine>,
    pub(crate) kernel: Arc<dyn Kernel>,
    /// Host addresses from the `dns_listen` setting.
    pub(crate) host_addresses: Vec<SocketAddr>,
    /// Receives the DNS servers' reports.
    pub(crate) reports: Arc<Reports>,
}

/// Spawns a task that accepts DNS servers until shutdown. The task returns the threads that serve them, which exit
/// when the engine stops.
pub(crate) fn start(
    runtime: &Runtime,
    listener: UnixListener,
    source: Source,
    stopping: watch::Receiver<bool>,
) -> io::Result<task::JoinHandle<Vec<JoinHandle<()>>>> {
    let _guard = runtime.enter();
    listener.set_nonblocking(true)?;
    let listener = tokio::net::UnixListener::from_std(listener)?;

    Ok(runtime.spawn(async move {
        let mut clients = Vec::new();
        tokio::select! {
            () = accept(listener, Arc::new(source), &mut clients) => {}
            () = serve::shutdown_requested(stopping) => {}
        }
        clients
    }))
}

async fn accept(listener: tokio::net::UnixListener, source: Arc<Source>, clients: &mut Vec<JoinHandle<()>>) {
    loop {
        let started = match listener.accept().await {
            Ok((stream, _)) => stream.into_std().and_then(|stream| serve(stream, Arc::clone(&source), clients)),
            Err(error) => Err(error),
        };
        if let Err(error) = started {
            tracing::warn!(%error, "failed to accept a connection from the DNS server");
            tokio::time::sleep(ACCEPT_BACKOFF).await;
        }
    }
}

fn serve(stream: UnixStream, source: Arc<Source>, clients: &mut Vec<JoinHandle<()>>) -> io::Result<()> {
    clients.retain(|client| !client.is_finished());
    if clients.len() >= MAX_CLIENTS {
        return Err(io::Error::other(format!("connection limit of {MAX_CLIENTS} reached")));
    }

    stream.set_nonblocking(false)?;
    set_socket_timeout(&stream, Timeout::Send, Some(SEND_TIMEOUT))?;
    set_socket_timeout(&stream, Timeout::Recv, Some(SEND_TIMEOUT))?;

    let subscriber = task::block_in_place(|| source.engine.subscribe_names());
    let client = thread::Builder::new().name("names-client".into()).spawn(move || {
        match send_updates(&stream, &source, subscriber) {
            // The DNS server disconnected.
            Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {}
            Err(error) => tracing::warn!(%error, "failed to send an update to the DNS server; disconnecting it"),
            Ok(()) => {}
        }
    })?;
    clients.push(client);
    Ok(())
}

/// Sends a snapshot followed by incremental updates, until the DNS server disconnects or the subscription ends.
fn send_updates(stream: &UnixStream, source: &Source, mut subscriber: DnsSubscriber) -> io::Result<()> {
    let mut sent = BTreeMap::new();
    let mut warned = BTreeSet::new();
    let inbox = Inbox::new(stream, &source.reports);
    let mut batches = 0;

    while let Some(updates) = subscriber.next(POLL_INTERVAL) {
        inbox.poll()?;
        subscriber.set_unresponsive(&source.reports.latest().map(|report| report.unresponsive).unwrap_or_default());
        for status in inbox.take_statuses() {
            subscriber.set_mdns_status(status);
        }

        // Send listeners before records, because a container can send queries as soon as it starts.
        sync_listeners(stream, source, &subscriber, &mut sent, &mut warned, batches == 0)?;
        for update in &updates {
            send(stream, update, &[])?;
        }

        batches += 1;
        if updates.is_empty() {
            subscriber.confirm();
            continue;
        }
        let is_applied = request_confirmation(stream, &inbox, batches)?;
        if is_applied {
            subscriber.confirm();
        }
    }
    Ok(())
}

/// Asks the DNS server to confirm that it has applied everything up to `batch`. Returns `false` on a timeout.
fn request_confirmation(stream: &UnixStream, inbox: &Inbox<'_>, batch: u64) -> io::Result<bool> {
    send(stream, &DnsUpdate::Confirm(batch), &[])?;
    inbox.await_confirmation(batch)
}

/// Sends the listeners that were added or removed since the last call. `sent` maps each listener to the interface of
/// its mDNS relay, and `warned` contains the host addresses whose bind failure has already been logged.
fn sync_listeners(
    stream: &UnixStream,
    source: &Source,
    subscriber: &DnsSubscriber,
    sent: &mut BTreeMap<DnsListener, Option<LinkName>>,
    warned: &mut BTreeSet<SocketAddr>,
    is_snapshot: bool,
) -> io::Result<()> {
    let host_addresses = source.host_addresses.iter().map(|at| (host_listener(*at), Netns::Host));
    let now: Vec<(DnsListener, Netns)> = host_addresses.chain(subscriber.listeners()).collect();
    let current: BTreeSet<&DnsListener> = now.iter().map(|(listener, _)| listener).collect();

    let mut removed = Vec::new();
    for (listener, parent) in sent.iter() {
        // A network that has moved to another parent needs a new relay.
        let is_outdated = !current.contains(listener) || *parent != relay_parent(subscriber, listener);
        if subscriber.covers(listener) && is_outdated {
            removed.push(listener.clone());
        }
    }
    for listener in removed {
        sent.remove(&listener);
        send(stream, &DnsUpdate::ListenerGone(listener), &[])?;
    }

    for (listener, netns) in now {
        if sent.contains_key(&listener) {
            continue;
        }
        let parent = relay_parent(subscriber, &listener);
        let update = DnsUpdate::Listener(listener.clone());
        match open_sockets(source, &listener, &netns, parent.as_ref()) {
            Ok(descriptors) => send(stream, &update, &Vec::from_iter(descriptors.iter().map(AsFd::as_fd)))?,
            // Usually, the DNS server still holds this socket from before the daemon restarted. Later, a
            // container's port is in use only until the server has finished the queries on a listener that it closed.
            Err(error) if error.kind() == ErrorKind::AddrInUse && (is_snapshot || listener.sandbox.is_none()) => {
                send(stream, &update, &[])?;
            }
            Err(error) => {
                // Retry on the next call: the namespace may be shutting down, or the host address may not be assigned
                // yet.
                let address = listener.address;
                if netns == Netns::Host && !warned.contains(&address) {
                    warned.insert(address);
                    tracing::warn!(%address, %error, "failed to bind the dns_listen address; will retry");
                }
                continue;
            }
        }
        sent.insert(listener, parent);
    }
    Ok(())
}

/// Returns the interface on which the host hears the multicast DNS of `listener`, if that is an mDNS listener.
fn relay_parent(subscriber: &DnsSubscriber, listener: &DnsListener) -> Option<LinkName> {
    if listener.is_mdns() { subscriber.parent_of(listener) } else { None }
}

fn open_sockets(
    source: &Source,
    listener: &DnsListener,
    netns: &Netns,
    relay_parent: Option<&LinkName>,
) -> io::Result<Vec<OwnedFd>> {
    let mut descriptors = source.kernel.listen(netns, listener)?;
    if !descriptors.is_empty()
        && let Some(parent) = relay_parent
    {
        descriptors.push(mdns_relay::start(parent.clone())?);
    }
    Ok(descriptors)
}

/// Returns the listener description for an address in the host's namespace.
fn host_listener(address: SocketAddr) -> DnsListener {
    DnsListener { network: None, internal: false, namespace: None, sandbox: None, address }
}

fn send(stream: &UnixStream, update: &DnsUpdate, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let text = serde_json::to_vec(update)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(5))];
    let mut ancillary = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() {
        let fits = ancillary.push(SendAncillaryMessage::ScmRights(sockets));
        if !fits {
            return Err(io::Error::other("too many sockets for one message"));
        }
    }

    sendmsg(stream, &[IoSlice::new(&text)], &mut ancillary, SendFlags::NOSIGNAL)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_id_requires_exact_name_and_uid_field() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\n\ntrunkline-dns-x:x:7::\ntrunkline-dns:x:991:991::/:/x\n";
        assert_eq!(user_id(passwd, DNS_USER), Some(Uid::from_raw(991)));
        assert_eq!(user_id("trunkline-dns\n", DNS_USER), None);
    }
}
