//! The engine's queries to other hosts, which do not depend on the shared store. See `design/liveness.md`.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::Duration;

use model::{HostId, NetworkId};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::registry::announced::AnnouncedEndpoint;

/// A question to the engine of another host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostRequest {
    /// Asks for any reply.
    Ping,
    /// Asks whether one of the host's endpoints has one of `addresses`.
    AddressUse {
        /// The network in whose address space to look.
        network: NetworkId,
        /// The IP addresses that the caller is about to use.
        addresses: Vec<IpAddr>,
    },
    /// Asks for the host's endpoints on `networks`.
    Endpoints {
        /// The overlays that the caller is on.
        networks: BTreeSet<NetworkId>,
        /// Whether the caller's own endpoints differ from their records, so that the host should ask it in return.
        has_changes: bool,
    },
}

/// The reply to the [`HostRequest`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HostReply {
    /// The daemon is running.
    Ping,
    /// The first of the addresses that is in use, if any.
    AddressUse(Option<IpAddr>),
    /// The endpoints that are attached.
    Endpoints(Vec<AnnouncedEndpoint>),
}

/// The transport for queries. It authenticates both hosts, and passes requests to
/// [`Engine::answer_host`](crate::Engine::answer_host).
pub trait HostQueries: Send + Sync {
    /// Sends `request` to `host`. Returns `None` if there is no valid reply within `timeout`.
    fn call(&self, host: &HostId, request: &HostRequest, timeout: Duration) -> Option<HostReply>;
}

/// Holds the transport, which is attached after startup.
#[derive(Default)]
pub(crate) struct QuerySlot(OnceLock<Box<dyn HostQueries>>);

impl QuerySlot {
    pub(crate) fn is_attached(&self) -> bool {
        self.0.get().is_some()
    }

    /// Sets the transport. Later calls log an error and have no effect.
    pub(crate) fn set(&self, queries: Box<dyn HostQueries>) {
        if self.0.set(queries).is_err() {
            tracing::error!("queries between hosts are already initialized");
        }
    }

    /// See [`HostQueries::call`].
    pub(crate) fn call(&self, host: &HostId, request: &HostRequest, timeout: Duration) -> Option<HostReply> {
        self.0.get()?.call(host, request, timeout)
    }
}

/// Time to wait for a reply, which allows for a TLS handshake through a member.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Time to wait for a host that did not respond to its latest probe. It would otherwise delay each container's start.
const DOWN_TIMEOUT: Duration = Duration::from_millis(300);

/// Sends `request` to `host`. Returns `None` if it does not reply in time.
pub(crate) fn call(cx: &Context, host: &HostId, request: &HostRequest) -> Option<HostReply> {
    let is_down = cx.registry.lock().hosts.get(host).is_some_and(|known| known.liveness.is_down());
    cx.queries.call(host, request, if is_down { DOWN_TIMEOUT } else { TIMEOUT })
}
