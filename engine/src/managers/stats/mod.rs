//! Reads traffic counters on demand, and keeps the totals of each network. [`traffic`] explains the design.

mod read;
mod sample;

use std::sync::Arc;
use std::time::{Duration, Instant};

use model::traffic::{Ledger, NetworkTraffic, Sample};
use model::{Endpoint, HostId, Network, Timestamp};
use parking_lot::Mutex;

use crate::Error;
use crate::context::Context;
use crate::managers::Manager;
use crate::managers::overlay::OverlayManager;

/// The time after the latest sample during which detaches read the endpoint's final counters. Prometheus treats a
/// series as stale after five minutes, so scrapes are more frequent than this.
const VIEWER_TIMEOUT: Duration = Duration::from_secs(600);

/// This host's traffic counters at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Traffic {
    /// This host's ID and name.
    pub host: (HostId, String),
    /// The counters, as the API returns them.
    pub sample: Sample,
    /// The networks in `sample`, without the traffic from before the engine started.
    pub networks_since_start: Vec<NetworkTraffic>,
}

/// Owns the latest sample and the networks' totals. It has no thread, and does nothing until a sample is requested.
pub(crate) struct StatsManager {
    overlay: Arc<OverlayManager>,
    started: (Timestamp, Instant),
    /// The latest sample and the end of its reuse. Held while sampling, and taken before the registry lock.
    latest: Mutex<Option<(Arc<Traffic>, Instant)>>,
    last_request: Mutex<Option<Instant>>,
    ledger: Mutex<Ledger>,
}

impl StatsManager {
    pub(crate) fn new(overlay: Arc<OverlayManager>, started: Timestamp) -> Self {
        Self {
            overlay,
            started: (started, Instant::now()),
            latest: Mutex::default(),
            last_request: Mutex::default(),
            ledger: Mutex::default(),
        }
    }

    /// Adds an endpoint's remaining traffic to its network's totals, before its interfaces are deleted. Otherwise, the
    /// totals would miss containers that start and stop between two samples.
    pub(crate) fn record_departure(&self, cx: &Context, network: &Network, endpoint: &Endpoint) {
        if self.last_request.lock().is_none_or(|at| at.elapsed() > VIEWER_TIMEOUT) {
            return;
        }

        for (role, counters) in read::read_departing(&self.overlay, cx, network, endpoint) {
            self.ledger.lock().record(&network.id, &endpoint.id, role, counters, endpoint.created < self.started.0);
        }
    }
}

impl Manager for StatsManager {
    fn teardown(&self, _cx: &Context, _network: &Network, endpoint: &Endpoint) -> Result<(), Error> {
        self.ledger.lock().remove_endpoint(&endpoint.id);
        Ok(())
    }
}
