//! The sockets at which questions come in.

use crate::kept;
use crate::service::Service;
use crate::upstream::{receive, send};
use model::names::NameListener;
use names::Reply;
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

/// The longest question taken by UDP: none has more than a name and some options.
const LONGEST: usize = 4096;

/// How long a connection may be idle (RFC 7766 section 6.2.3), and how long an answer may take to be read.
const IDLE: Duration = Duration::from_secs(10);

/// The pause after a socket failed: what it lacks there may be again soon.
const PAUSE: Duration = Duration::from_millis(100);

/// Where it listens, each with the tasks that do. A task has its socket: with the task it is closed.
#[derive(Debug, Default)]
pub(crate) struct Listeners(Mutex<BTreeMap<NameListener, [AbortHandle; 2]>>);

impl Listeners {
    fn all(&self) -> MutexGuard<'_, BTreeMap<NameListener, [AbortHandle; 2]>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn contains(&self, at: &NameListener) -> bool {
        self.all().contains_key(at)
    }

    /// Those that it has.
    pub(crate) fn list(&self) -> Vec<NameListener> {
        self.all().keys().cloned().collect()
    }

    /// Stops listening there, at once.
    pub(crate) fn close(&self, at: &NameListener) {
        if let Some(tasks) = self.all().remove(at) {
            tasks.iter().for_each(AbortHandle::abort);
            kept::forget(at);
        }
    }
}

/// Starts to answer at these sockets, on this runtime.
pub(crate) fn open(
    service: &Arc<Service>,
    runtime: &Handle,
    at: &NameListener,
    udp: UdpSocket,
    tcp: TcpListener,
) -> io::Result<()> {
    udp.set_nonblocking(true)?;
    tcp.set_nonblocking(true)?;
    let _inside = runtime.enter();
    let (udp, tcp) = (tokio::net::UdpSocket::from_std(udp)?, tokio::net::TcpListener::from_std(tcp)?);
    let tasks = [
        runtime.spawn(datagrams(Arc::clone(service), at.clone(), Arc::new(udp))).abort_handle(),
        runtime.spawn(connections(Arc::clone(service), at.clone(), tcp)).abort_handle(),
    ];
    service.listeners.all().insert(at.clone(), tasks);
    Ok(())
}

async fn datagrams(service: Arc<Service>, at: NameListener, socket: Arc<tokio::net::UdpSocket>) {
    let mut buffer = [0; LONGEST];
    loop {
        let (question, from) = match socket.recv_from(&mut buffer).await {
            Ok((length, from)) => (&buffer[..length], from),
            Err(error) => {
                tracing::debug!(address = %at.address, %error, "failed to receive a DNS query");
                sleep(PAUSE).await;
                continue;
            }
        };
        let answer = match service.reply(question, &at, from.ip(), false) {
            Reply::Answer(answer) => Some(answer),
            Reply::Silence => None,
            Reply::Forward => match service.questions.take(from.ip()) {
                Some(ticket) => {
                    let (service, socket, question) = (Arc::clone(&service), Arc::clone(&socket), question.to_vec());
                    tokio::spawn(async move {
                        let answer = service.upstream.ask(&question, false).await;
                        tell(&socket, answer.or_else(|| names::failure(&question)), from).await;
                        drop(ticket);
                    });
                    None
                }
                None => names::failure(question),
            },
        };
        tell(&socket, answer, from).await;
    }
}

/// Sends an answer. Who is gone, or cannot be reached, asks again or does not.
async fn tell(socket: &tokio::net::UdpSocket, answer: Option<Vec<u8>>, to: SocketAddr) {
    if let Some(answer) = answer
        && let Err(error) = socket.send_to(&answer, to).await
    {
        tracing::debug!(%to, %error, "failed to send a DNS response");
    }
}

async fn connections(service: Arc<Service>, at: NameListener, listener: tokio::net::TcpListener) {
    loop {
        match listener.accept().await {
            Ok((stream, from)) => {
                // One too many is closed at once.
                let Some(ticket) = service.connections.take(from.ip()) else { continue };
                let (service, at) = (Arc::clone(&service), at.clone());
                tokio::spawn(async move {
                    // Late or broken off: it is the asker's loss.
                    let _ = converse(&service, &at, stream, from.ip()).await;
                    drop(ticket);
                });
            }
            Err(error) => {
                tracing::debug!(address = %at.address, %error, "failed to accept a connection");
                sleep(PAUSE).await;
            }
        }
    }
}

/// Answers the questions of a connection in their order.
async fn converse(service: &Service, at: &NameListener, mut stream: TcpStream, from: IpAddr) -> io::Result<()> {
    loop {
        let question = timeout(IDLE, receive(&mut stream)).await??;
        let answer = match service.reply(&question, at, from, true) {
            Reply::Answer(answer) => answer,
            Reply::Silence => return Ok(()),
            Reply::Forward => {
                let ticket = service.questions.take(from);
                let answer = if ticket.is_some() { service.upstream.ask(&question, true).await } else { None };
                match answer.or_else(|| names::failure(&question)) {
                    Some(answer) => answer,
                    None => return Ok(()),
                }
            }
        };
        timeout(IDLE, send(&mut stream, &answer)).await??;
    }
}
