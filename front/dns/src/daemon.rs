//! What the daemon tells: endpoints, and sockets to listen at. It is not asked; when it is away, all stays as it was.

use crate::service::Service;
use crate::{kept, listeners};
use model::EndpointId;
use model::names::{NameListener, NameNews};
use rustix::net::{
    AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SocketAddrUnix, SocketFlags, SocketType,
    connect, recvmsg, socket_with,
};
use std::collections::BTreeSet;
use std::io::{self, ErrorKind, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::Duration;
use tokio::runtime::Handle;

/// Between two tries to reach the daemon.
const PAUSE: Duration = Duration::from_millis(250);

/// The longest message: an endpoint with all its names has some 5 KiB.
const LONGEST: usize = 64 << 10;

/// What the daemon has told on a connection until it had told everything.
#[derive(Default)]
struct Heard {
    endpoints: BTreeSet<EndpointId>,
    listeners: BTreeSet<NameListener>,
}

/// Starts the thread that listens to the daemon, as long as this process lives.
pub(crate) fn follow(socket: &Path, service: Arc<Service>, runtime: Handle) -> io::Result<()> {
    let socket = PathBuf::from(socket);
    let work = move || {
        let mut is_away = false;
        loop {
            match open(&socket) {
                Ok(daemon) => {
                    tracing::info!("connected to the daemon");
                    is_away = false;
                    let reason = listen(&daemon, &service, &runtime).err().map(|error| error.to_string());
                    tracing::info!(reason, "disconnected from the daemon; serving cached DNS records");
                }
                Err(error) if !is_away => {
                    is_away = true;
                    let socket = socket.display();
                    tracing::warn!(%socket, %error, "failed to connect to the daemon; serving cached DNS records");
                }
                Err(_) => {}
            }
            thread::sleep(PAUSE);
        }
    };
    thread::Builder::new().name("daemon".into()).spawn(work).map(drop)
}

fn open(path: &Path) -> io::Result<OwnedFd> {
    let socket = socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
    connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}

/// Takes over what the daemon tells, until it goes.
fn listen(daemon: &OwnedFd, service: &Arc<Service>, runtime: &Handle) -> io::Result<()> {
    let (mut buffer, mut heard) = (vec![0; LONGEST], Some(Heard::default()));
    loop {
        let (length, sockets) = receive(daemon, &mut buffer)?;
        if length == 0 {
            return Ok(());
        }
        match serde_json::from_slice(&buffer[..length]) {
            Ok(news) => take_over(news, sockets, service, runtime, &mut heard),
            // A later daemon's word.
            Err(error) => tracing::debug!(%error, "ignoring an unknown message from the daemon"),
        }
    }
}

fn receive(daemon: &OwnedFd, buffer: &mut [u8]) -> io::Result<(usize, Vec<OwnedFd>)> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
    let mut beside = RecvAncillaryBuffer::new(&mut space);
    let received = loop {
        match recvmsg(daemon, &mut [IoSliceMut::new(buffer)], &mut beside, RecvFlags::CMSG_CLOEXEC) {
            Err(rustix::io::Errno::INTR) => {}
            received => break received?,
        }
    };
    let sockets = beside.drain().filter_map(|message| match message {
        RecvAncillaryMessage::ScmRights(sockets) => Some(sockets),
        _ => None,
    });
    Ok((received.bytes, sockets.flatten().collect()))
}

fn take_over(
    news: NameNews,
    sockets: Vec<OwnedFd>,
    service: &Arc<Service>,
    runtime: &Handle,
    heard: &mut Option<Heard>,
) {
    match news {
        NameNews::Endpoint(endpoint) => {
            if let Some(heard) = heard {
                heard.endpoints.insert(endpoint.id.clone());
            }
            service.change().put(endpoint);
        }
        NameNews::EndpointGone(id) => service.change().remove(&id),
        NameNews::Listener(at) => {
            if let Err(error) = open_listener(&at, sockets, service, runtime) {
                tracing::warn!(address = %at.address, network = at.network, %error, "failed to listen for DNS queries");
            }
            if let Some(heard) = heard {
                heard.listeners.insert(at);
            }
        }
        NameNews::ListenerGone(at) => service.listeners.close(&at),
        NameNews::Complete => {
            let Some(Heard { endpoints, listeners }) = heard.take() else { return };
            let gone = |id: &&EndpointId| !endpoints.contains(id);
            let gone: Vec<EndpointId> = service.table().endpoints().map(|e| &e.id).filter(gone).cloned().collect();
            if !gone.is_empty() {
                let mut table = service.change();
                gone.iter().for_each(|id| table.remove(id));
            }
            let all = service.listeners.list();
            all.iter().filter(|at| !listeners.contains(at)).for_each(|at| service.listeners.close(at));
            tracing::info!(endpoints = endpoints.len(), listeners = listeners.len(), "DNS records synchronized");
        }
    }
}

/// Answers at a place that the daemon told of, unless that is done already.
fn open_listener(at: &NameListener, sockets: Vec<OwnedFd>, service: &Arc<Service>, runtime: &Handle) -> io::Result<()> {
    match <[OwnedFd; 2]>::try_from(sockets) {
        Ok([udp, tcp]) => {
            let (udp, tcp) = (udp.into(), tcp.into());
            // Those of an earlier time, whose port is free again.
            service.listeners.close(at);
            kept::keep(at, &udp, &tcp);
            listeners::open(service, runtime, at, udp, tcp)
        }
        Err(_) if service.listeners.contains(at) => Ok(()),
        Err(_) => Err(io::Error::new(ErrorKind::AddrInUse, "address already in use by another process")),
    }
}
