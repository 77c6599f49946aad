//! The daemon at a glance.

use crate::Engine;
use crate::parts::reachability::Reach;
use crate::system::now;
use model::view::Finding;
use model::view::{Health, Status, StoreState};
use model::{FindingCode, Problem, Timestamp};
use std::time::{Duration, Instant};

/// The link kinds that networks need, by IFLA_INFO_KIND, with their modules.
const KINDS: &[(&str, &str)] = &[
    ("macvlan", "macvlan"),
    ("ipvlan", "ipvlan"),
    ("vlan", "8021q"),
    ("dummy", "dummy"),
    ("vxlan", "vxlan"),
    ("bridge", "bridge"),
    ("veth", "veth"),
];

impl Engine {
    /// Versions, counts, missing kernel modules, and what is not as declared.
    pub fn status(&self) -> Status {
        let module = |(kind, module): &(&str, &str)| {
            let health = match self.kernel.supports(kind) {
                Ok(()) => Health::Ready,
                Err(error) if error.is_missing_module() => Problem::new(
                    FindingCode::KernelModuleMissing,
                    format!("not available; hint: run `modprobe {module}`"),
                )
                .into(),
                Err(error) => Problem::new(FindingCode::InspectionFailed, error).into(),
            };
            ((*module).to_owned(), health)
        };
        let modules = KINDS.iter().map(module).collect();
        let (store_state, host) = (self.store_state(), self.hosts().into_iter().find(|host| host.this));
        // The same list as `check` prints: what is wrong has one sentence, wherever it is read.
        let degraded = self.check().unwrap_or_else(|error| {
            vec![Finding::new(FindingCode::InspectionFailed, "check", "kernel and store", error)]
        });
        let networks = self.ready_networks().len();
        let state = self.state();
        Status {
            version: env!("CARGO_PKG_VERSION").into(),
            store: self.this_host.store_name.clone(),
            store_state,
            host,
            members: Vec::new(),
            networks,
            endpoints: state.endpoints.len(),
            sandboxes_running: state.sandboxes.running().count(),
            modules,
            degraded,
        }
    }

    /// Whether the store answers.
    pub fn store_state(&self) -> StoreState {
        let ago = |since: Instant| Timestamp(now().0.saturating_sub(millis(since.elapsed())));
        let health = self.store.health();
        match self.shared.as_ref().map(|shared| shared.reach()) {
            // What the engine goes by; the store's own watch may know better than its last answer.
            Some(Reach::Away { since, reason, .. }) => StoreState::Unreachable { since: ago(since), reason },
            _ if health.reachable => StoreState::Reachable { since: ago(health.since) },
            _ => {
                let reason = health.error.unwrap_or_else(|| format!("no response from {}", health.endpoint));
                StoreState::Unreachable { since: ago(health.since), reason }
            }
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
