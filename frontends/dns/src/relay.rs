//! Queries an upstream server from a listener's namespace.
//!
//! The host cannot reach a server in a local macvlan or ipvlan container, such as Pi-hole, or the resolver in a Docker
//! container, and aardvark-dns answers only a container's own address. This process cannot open more sockets in the
//! listener's namespace, so the queries share its UDP socket and are distinguished by their IDs.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dns_core::is_response_to;
use parking_lot::Mutex;
use rustix::net::AddressFamily;
use rustix::net::sockopt::socket_domain;
use tokio::net::UdpSocket;
use tokio::sync::oneshot;

/// A server's address and a query ID.
type Key = (SocketAddr, [u8; 2]);

/// Sends queries through a listener's UDP socket.
#[derive(Debug)]
pub(crate) struct Relay {
    socket: Arc<UdpSocket>,
    /// In a container, one socket for each address family, which all TCP connections take turns to use.
    tcp: Vec<(AddressFamily, tokio::sync::Mutex<OwnedFd>)>,
    pending: Mutex<HashMap<Key, Pending>>,
}

#[derive(Debug)]
struct Pending {
    query: Vec<u8>,
    /// The channel for the response, until it has arrived.
    waiter: Option<oneshot::Sender<Vec<u8>>>,
}

/// Removes a pending query on drop.
struct Registration<'a>(&'a Relay, Key);

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        self.0.pending.lock().remove(&self.1);
    }
}

impl Relay {
    pub(crate) fn new(socket: Arc<UdpSocket>, tcp: Vec<OwnedFd>) -> Self {
        let tcp = tcp.into_iter().filter_map(|socket| Some((socket_domain(&socket).ok()?, socket.into()))).collect();
        Self { socket, tcp, pending: Mutex::default() }
    }

    /// Returns the socket for TCP connections to `server`.
    pub(crate) fn tcp(&self, server: SocketAddr) -> Option<&tokio::sync::Mutex<OwnedFd>> {
        let wanted = if server.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
        self.tcp.iter().find(|(family, _)| *family == wanted).map(|(_, socket)| socket)
    }

    /// Sends `query` and waits for the response. Fails with `AlreadyExists` if the query's ID is in use.
    pub(crate) async fn query(&self, server: SocketAddr, query: &[u8]) -> io::Result<Vec<u8>> {
        let key = (server, *query.first_chunk().ok_or(ErrorKind::InvalidInput)?);
        let (waiter, response) = oneshot::channel();
        match self.pending.lock().entry(key) {
            Entry::Vacant(entry) => entry.insert(Pending { query: query.to_vec(), waiter: Some(waiter) }),
            Entry::Occupied(_) => return Err(ErrorKind::AlreadyExists.into()),
        };
        let _registration = Registration(self, key);

        self.socket.send_to(query, server).await?;
        response.await.map_err(io::Error::other)
    }

    /// Passes a message that the listener received to the query that it answers. Returns whether there is one.
    pub(crate) fn deliver(&self, from: SocketAddr, message: &[u8]) -> bool {
        let mut all = self.pending.lock();
        let Some(id) = message.first_chunk() else { return false };
        let Some(pending) = all.get_mut(&(from, *id)) else { return false };

        if !is_response_to(message, &pending.query) {
            return false;
        }

        let Some(waiter) = pending.waiter.take() else { return false };
        waiter.send(message.to_vec()).is_ok()
    }
}
