//! What the requests for the map keep between them. `diagnosis::topology` fills it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use model::view::{HostView, StoreState};
use model::{EndpointId, Runtime};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use topology::{Endpoint, Inventory, Report, ServiceState};

use crate::http::document::Document;
use crate::http::memo::Memo;

/// The cached responses and their inputs.
#[derive(Debug, Default)]
pub(crate) struct TopologyCache {
    pub(crate) report: ReportCache,
    pub(crate) stored: Memo<Arc<Inventory>>,
    pub(crate) listeners: Memo<Listeners>,
    pub(crate) states: Memo<States>,
    /// The unusual states that the runtimes last reported for the metrics, by the container's name.
    pub(crate) latest: Mutex<BTreeMap<String, (Runtime, ServiceState)>>,
    pub(super) refreshing: Mutex<()>,
    pub(crate) public: Memo<Document>,
    pub(crate) viewer: Memo<Document>,
    /// The inputs of the viewers' latest document, to skip rebuilding it if nothing has changed.
    pub(crate) previous: Mutex<Option<(Replies, Document)>>,
    pub(crate) last_known: LastKnown,
    /// Separate, so that a redacted topology never takes anything from another one.
    pub(crate) last_known_public: LastKnown,
}

/// The endpoints of the latest topology.
#[derive(Debug, Default)]
pub(crate) struct LastKnown(pub(crate) Mutex<Vec<Endpoint>>);

/// The listening TCP sockets of each endpoint's container.
pub(crate) type Listeners = BTreeMap<EndpointId, Vec<SocketAddr>>;

/// The states of the containers that neither simply run nor were stopped, by name.
pub(crate) type States = BTreeMap<String, ServiceState>;

/// The cached report and its most expensive part.
#[derive(Debug, Default)]
pub(crate) struct ReportCache {
    pub(crate) report: Memo<Arc<Versioned>>,
    pub(crate) checks: Arc<Checks>,
}

/// A report with a hash of its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Versioned {
    pub(crate) digest: u64,
    pub(crate) report: Report,
}

/// The latest audit, and whether another is running.
#[derive(Debug, Default)]
pub(crate) struct Checks {
    pub(crate) state: Mutex<AuditState>,
    pub(crate) finished: Condvar,
}

#[derive(Debug, Default)]
pub(crate) struct AuditState {
    /// The version that the latest audit saw, and the time at which it finished.
    pub(crate) latest: Option<(u64, Instant)>,
    pub(crate) is_running: bool,
}

/// A host's report, or the reason why there is none.
pub(crate) type Outcome = Result<Arc<Versioned>, String>;

/// Everything that a topology is built from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Replies {
    pub(crate) hosts: Vec<(HostView, Outcome)>,
    pub(crate) store_state: StoreState,
    /// The store's records. Empty if every host has responded.
    pub(crate) stored: Arc<Inventory>,
}
