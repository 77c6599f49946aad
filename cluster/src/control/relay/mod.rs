//! Connects hosts to a client that accepts no connections, such as one behind NAT. See `design/liveness.md`.
//!
//! Each client leaves a *standby* connection with each member. When another host asks for the client, the member wakes
//! that connection, and then copies bytes between the two sockets. The two hosts run their own TLS handshake through
//! it, so the member needs no trust. The sides take strict turns until then, which ensures that the outer TLS sessions
//! have buffered nothing when they are dropped.

mod splice;
mod standbys;

use std::io;
use std::net::{IpAddr, Shutdown, TcpStream};
use std::sync::{Arc, Weak};
use std::time::Duration;

use model::ErrorCode;
use parking_lot::Mutex;
use rustix::net::sockopt;
use rustls::{ServerConnection, StreamOwned};
use serde::{Deserialize, Serialize};
pub(crate) use standbys::Standby;
use standbys::Standbys;

use crate::control::client::Remote;
use crate::control::stream::{self, Timed};
use crate::error::{Error, Result};
use crate::trust::Serial;

/// Idle time after which TCP probes a connection. That holds its NAT mapping open, and reveals the loss of one.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(5);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest time for which a member waits for a client on behalf of a caller.
const MAX_WAIT: Duration = Duration::from_secs(20);
const MAX_CALLS: usize = 1024;
const MAX_CALLS_PER_HOST: usize = 256;

type Stream = StreamOwned<ServerConnection, Timed>;

/// A request on the cluster port that concerns the connection itself.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Request {
    /// Returns the address that the connection comes from. Needs no certificate.
    Reflect,
    /// Returns that address too, and keeps the connection as the caller's standby.
    Standby,
    /// Connects the caller to `host`. If that `is_expected`, the member also waits for a standby that it has lost.
    Connect { host: Serial, is_expected: bool, wait: Duration },
}

/// A member's side of the protocol.
#[derive(Default)]
pub(crate) struct Relay {
    standbys: Standbys,
    calls: Mutex<Vec<Call>>,
}

struct Call {
    caller: Serial,
    target: Serial,
    /// The caller's socket. The call has ended once its thread drops this.
    socket: Weak<TcpStream>,
}

impl Relay {
    /// Closes the connections of the hosts that are not `allowed`.
    pub(crate) fn retain(&self, allowed: impl Fn(Serial) -> bool) {
        self.standbys.retain(&allowed);
        for call in self.calls.lock().iter() {
            let is_allowed = allowed(call.caller) && allowed(call.target);
            if !is_allowed && let Some(socket) = call.socket.upgrade() {
                let _ = socket.shutdown(Shutdown::Both);
            }
        }
    }

    fn add_call(&self, caller: Serial, target: Serial, socket: TcpStream) -> io::Result<Arc<TcpStream>> {
        let mut calls = self.calls.lock();
        calls.retain(|call| call.socket.strong_count() > 0);
        let from_caller = calls.iter().filter(|call| call.caller == caller).count();
        if calls.len() >= MAX_CALLS || from_caller >= MAX_CALLS_PER_HOST {
            return Err(io::Error::other("too many relayed connections"));
        }

        let socket = Arc::new(socket);
        calls.push(Call { caller, target, socket: Arc::downgrade(&socket) });
        Ok(socket)
    }
}

/// Handles a request. `access` has the relay and the authenticated caller, or the reason that it cannot use one.
pub(super) fn serve(mut stream: Stream, request: &Request, access: Result<(&Relay, Serial)>) -> io::Result<()> {
    let source = stream.sock.socket().peer_addr()?.ip();
    match (request, access) {
        (Request::Reflect, _) => respond(&mut stream, &Ok(source)),
        (_, Err(error)) => respond::<()>(&mut stream, &Err(error)),
        (Request::Standby, Ok((relay, caller))) => {
            respond(&mut stream, &Ok(source))?;
            relay.standbys.put(caller, stream)
        }
        (&Request::Connect { host, is_expected, wait }, Ok((relay, caller))) => {
            let socket = relay.add_call(caller, host, stream.sock.socket().try_clone()?)?;
            let Some(target) = relay.standbys.wake(host, is_expected, wait.min(MAX_WAIT)) else {
                let error = Error::new(ErrorCode::ClusterUnreachable, "the host is not connected to the member");
                return respond::<()>(&mut stream, &Err(error));
            };

            respond(&mut stream, &Ok(()))?;
            drop(stream);
            splice::run(&socket, &target)
        }
    }
}

fn respond<T: Serialize>(stream: &mut Stream, response: &Result<T>) -> io::Result<()> {
    stream.sock.reset(MESSAGE_TIMEOUT);
    stream::send(stream, response)
}

/// Returns a socket that `member` has connected to the client `host`. The caller must authenticate the client.
pub(super) fn connect(member: &Remote, host: Serial, is_expected: bool, wait: Duration) -> Result<TcpStream> {
    let ((), stream) = member.exchange(&Request::Connect { host, is_expected, wait }, wait)?;
    Ok(stream.sock.into_socket())
}

/// Returns the address to which NAT translates this host's connections to `member`, or `None` if there is no NAT.
pub(crate) fn reflect(member: &Remote) -> Result<Option<IpAddr>> {
    let (seen, stream) = member.exchange(&Request::Reflect, MESSAGE_TIMEOUT)?;
    Ok(translation(stream.sock.socket(), seen))
}

fn translation(socket: &TcpStream, seen: IpAddr) -> Option<IpAddr> {
    let local = socket.local_addr().ok()?;
    (local.ip() != seen).then_some(seen)
}

/// Makes the kernel probe an idle connection, and close it once the other side has been silent for `timeout`.
fn keep_alive(socket: &TcpStream, timeout: Duration) -> io::Result<()> {
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(socket, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_user_timeout(socket, timeout.as_millis() as u32)?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}
