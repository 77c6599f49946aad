//! Sends rtnetlink requests within one network namespace.

use std::io;

use kernel::raw::{NetlinkError, Socket};
use netlink_packet_core::Parseable;
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{LinkAttribute, LinkExtMask, LinkMessage};
use parking_lot::Mutex;

use crate::Error;
use crate::namespace::Sandbox;

/// The message type that describes an interface (linux/rtnetlink.h).
const RTM_NEWLINK: u16 = 16;

/// An rtnetlink socket in one network namespace.
pub(crate) struct Netlink {
    socket: Mutex<Socket>,
}

impl Netlink {
    pub(crate) fn open_in(namespace: &Sandbox) -> Result<Self, Error> {
        let socket = namespace.enter(Socket::open)?;
        let socket = socket.map_err(|error| netlink_error("open an rtnetlink socket", &error))?;
        Ok(Self { socket: Mutex::new(socket) })
    }

    /// Replaces the socket with one in `namespace`.
    pub(crate) fn reopen_in(&self, namespace: &Sandbox) -> Result<(), Error> {
        *self.socket.lock() = Self::open_in(namespace)?.socket.into_inner();
        Ok(())
    }

    /// Sends a request and waits for its acknowledgment. `op` describes the request in errors.
    pub(crate) fn request(
        &self,
        op: impl FnOnce() -> String,
        message: RouteNetlinkMessage,
        flags: u16,
    ) -> Result<(), Error> {
        self.socket.lock().request(message, flags).map_err(|error| netlink_error(op(), &error))
    }

    /// Looks up an interface by name. Returns `None` if it does not exist.
    pub(crate) fn link(&self, name: &str) -> Result<Option<LinkMessage>, Error> {
        let mut message = LinkMessage::default();
        message.attributes =
            vec![LinkAttribute::IfName(name.to_owned()), LinkAttribute::ExtMask(LinkExtMask::SkipStats)];
        match self.socket.lock().get(RouteNetlinkMessage::GetLink(message), read) {
            Ok(link) => Ok(link),
            Err(error) if error.errno == libc::ENODEV => Ok(None),
            Err(error) => Err(netlink_error(format!("look up interface {name}"), &error)),
        }
    }

    /// Lists all interfaces.
    pub(crate) fn links(&self) -> Result<Vec<LinkMessage>, Error> {
        let message = RouteNetlinkMessage::GetLink(LinkMessage::default());
        self.socket.lock().dump(message, read).map_err(|error| netlink_error("list interfaces", &error))
    }
}

fn read(kind: u16, payload: &[u8]) -> Option<LinkMessage> {
    (kind == RTM_NEWLINK).then(|| LinkMessage::parse(payload).ok()).flatten()
}

fn netlink_error(op: impl Into<String>, error: &NetlinkError) -> Error {
    let errno = error.errno;
    let mut reason = io::Error::from_raw_os_error(errno).to_string();
    if let Some(extack) = &error.extack {
        reason = format!("{reason}: {extack}");
    }
    Error::Refused { op: op.into(), reason, errno }
}
