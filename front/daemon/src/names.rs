//! The name server's socket: `trunkline dns` hears of every endpoint there, and gets its own sockets in the namespaces
//! of the networks, which it may not enter.
//!
//! Nothing is ever read from it. Whoever may open it can answer containers' questions for names: root, and the user
//! that the socket's file belongs to.

use crate::Error;
use crate::listen::{self, Socket, SocketFile};
use engine::{Engine, NameFollower};
use kernel::{Kernel, Place};
use model::names::{NameListener, NameNews};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::Uid;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
    sendmsg, socket_with,
};
use std::collections::BTreeSet;
use std::fs::Permissions;
use std::io::{self, ErrorKind, IoSlice};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tokio::sync::watch;

/// How many name servers there may be at once: one, and the next one while the first goes.
const CLIENTS: usize = 4;

/// How often it is looked for places to listen at, and whether a name server is still there, when no endpoint changes.
const LOOK_UP: Duration = Duration::from_secs(1);

/// How long a name server may take to read.
const PATIENCE: Duration = Duration::from_secs(2);

/// The pause after an accept that failed: there may be descriptors enough again soon.
const PAUSE: Duration = Duration::from_millis(100);

/// The user that the name server runs as, if there is one of this name.
const USER: &str = "trunkline-dns";

/// A socket at `path` for root and [`USER`].
pub(crate) fn bind(path: &Path) -> Result<Socket, Error> {
    let failed = |operation| move |source: io::Error| Error::Io { operation, path: path.into(), source };
    // No other daemon has this directory: its API's socket was asked for, and its store's lock taken.
    listen::clear(path, |_| Ok(()))?;
    let listen = || -> io::Result<UnixListener> {
        // Each message is a packet, with its sockets beside it.
        let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
        std::fs::set_permissions(path, Permissions::from_mode(0o600))?;
        let passwd = std::fs::read_to_string("/etc/passwd").unwrap_or_default();
        if let Some(user) = user_id(&passwd, USER) {
            rustix::fs::chown(path, Some(user), None)?;
        }
        rustix::net::listen(&socket, CLIENTS as i32)?;
        Ok(socket.into())
    };
    let listener = listen().map_err(failed("listen on"))?;
    Ok(Socket { listener, own: Some(SocketFile::at(path).map_err(failed("stat"))?) })
}

/// The number of a user in passwd(5), where all of a system's own users are.
fn user_id(passwd: &str, name: &str) -> Option<Uid> {
    let fields = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>()).find(|fields| fields[0] == name)?;
    fields.get(2)?.parse().ok().map(Uid::from_raw)
}

/// What name servers are told of.
pub(crate) struct Source {
    pub(crate) engine: Arc<Engine>,
    pub(crate) kernel: Arc<dyn Kernel>,
    /// The host's own addresses at which it is to answer.
    pub(crate) own: Vec<SocketAddr>,
}

/// Starts the thread that waits for name servers. It ends when the daemon has stopped, and the engine.
pub(crate) fn start(
    listener: UnixListener,
    source: Source,
    mut stopping: watch::Receiver<bool>,
) -> io::Result<JoinHandle<()>> {
    listener.set_nonblocking(true)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let work = move || {
        let mut clients = Vec::new();
        runtime.block_on(async {
            tokio::select! {
                () = accept(listener, Arc::new(source), &mut clients) => {}
                _ = stopping.wait_for(|stop| *stop) => {}
            }
        });
        // They have the engine too, whose store is closed by the last who has it.
        for client in clients {
            let _ = client.join();
        }
    };
    thread::Builder::new().name("names".into()).spawn(work)
}

async fn accept(listener: UnixListener, source: Arc<Source>, clients: &mut Vec<JoinHandle<()>>) {
    let listener = match tokio::net::UnixListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!(%error, "failed to listen for connections from the DNS server"),
    };
    loop {
        let started = match listener.accept().await {
            Ok((stream, _)) => stream.into_std().and_then(|stream| serve(stream, Arc::clone(&source), clients)),
            Err(error) => Err(error),
        };
        if let Err(error) = started {
            tracing::warn!(%error, "failed to accept a connection from the DNS server");
            tokio::time::sleep(PAUSE).await;
        }
    }
}

fn serve(stream: UnixStream, source: Arc<Source>, clients: &mut Vec<JoinHandle<()>>) -> io::Result<()> {
    clients.retain(|client| !client.is_finished());
    if clients.len() >= CLIENTS {
        return Err(io::Error::other(format!("connection limit of {CLIENTS} reached")));
    }
    stream.set_nonblocking(false)?;
    set_socket_timeout(&stream, Timeout::Send, Some(PATIENCE))?;
    let follower = source.engine.follow_names();
    let work = move || match tell(&stream, &source, follower) {
        // It went.
        Err(error) if matches!(error.kind(), ErrorKind::BrokenPipe | ErrorKind::ConnectionReset) => {}
        Err(error) => tracing::warn!(%error, "failed to send an update to the DNS server; disconnecting it"),
        Ok(()) => {}
    };
    clients.push(thread::Builder::new().name("names-client".into()).spawn(work)?);
    Ok(())
}

/// Tells a name server everything and then what changes, until it is gone, or to begin anew, or the engine stops.
fn tell(stream: &UnixStream, source: &Source, mut follower: NameFollower) -> io::Result<()> {
    let (mut told, mut complained) = (BTreeSet::new(), BTreeSet::new());
    while let Some(news) = follower.next(LOOK_UP) {
        if is_closed(stream) {
            return Ok(());
        }
        // Before the names: a container may ask as soon as it runs.
        tell_listeners(stream, source, &mut told, &mut complained)?;
        news.iter().try_for_each(|news| send(stream, news, &[]))?;
    }
    Ok(())
}

/// Tells of places to listen at that came or went. `complained`: the host's addresses that could not be had.
fn tell_listeners(
    stream: &UnixStream,
    source: &Source,
    told: &mut BTreeSet<NameListener>,
    complained: &mut BTreeSet<SocketAddr>,
) -> io::Result<()> {
    let own = source.own.iter().map(|at| (host_listener(*at), Place::Host));
    let now: Vec<(NameListener, Place)> = own.chain(source.engine.name_listeners()).collect();
    let gone: Vec<NameListener> = told.iter().filter(|t| !now.iter().any(|(n, _)| n == *t)).cloned().collect();
    for listener in gone {
        told.remove(&listener);
        send(stream, &NameNews::ListenerGone(listener), &[])?;
    }
    for (listener, place) in now {
        if told.contains(&listener) {
            continue;
        }
        let news = NameNews::Listener(listener.clone());
        match source.kernel.listen(&place, listener.address) {
            Ok((udp, tcp)) => send(stream, &news, &[udp.as_fd(), tcp.as_fd()])?,
            // By this name server, as a rule, which had it from the daemon before this one.
            Err(error) if error.kind() == ErrorKind::AddrInUse => send(stream, &news, &[])?,
            Err(error) => {
                // A namespace may be on its way out, and an address of the host's may come later.
                if place == Place::Host && complained.insert(listener.address) {
                    let address = listener.address;
                    tracing::warn!(%address, %error, "failed to bind the dns_listen address; will retry");
                }
                continue;
            }
        }
        told.insert(listener);
    }
    Ok(())
}

/// The place to listen at that an address of the host's is.
fn host_listener(address: SocketAddr) -> NameListener {
    NameListener { network: None, internal: false, namespace: None, address }
}

fn send(stream: &UnixStream, news: &NameNews, sockets: &[BorrowedFd<'_>]) -> io::Result<()> {
    let text = serde_json::to_vec(news)?;
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut beside = SendAncillaryBuffer::new(&mut space);
    if !sockets.is_empty() && !beside.push(SendAncillaryMessage::ScmRights(sockets)) {
        return Err(io::Error::other("too many sockets for one message"));
    }
    sendmsg(stream, &[IoSlice::new(&text)], &mut beside, SendFlags::NOSIGNAL)?;
    Ok(())
}

/// Whether the other side is gone.
fn is_closed(stream: &UnixStream) -> bool {
    let mut ends = [PollFd::new(stream, PollFlags::empty())];
    let now = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut ends, Some(&now)).is_ok_and(|_| ends[0].revents().contains(PollFlags::HUP))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users() {
        let passwd = "root:x:0:0:root:/root:/bin/bash\n\ntrunkline-dns-x:x:7::\ntrunkline-dns:x:991:991::/:/x\n";
        assert_eq!(user_id(passwd, USER), Some(Uid::from_raw(991)));
        assert_eq!(user_id("trunkline-dns\n", USER), None);
    }
}
