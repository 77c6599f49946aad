//! The desired state of the [port filter](plan::port_filter), and the only code that loads, fills and attaches it.
//!
//! A port has two halves with different owners. The code that creates its interface calls [`PortFilters::attach`], and
//! the policy manager calls [`PortFilters::enforce`], which may come first.
//!
//! Each engine fills the maps of its own program. The ports keep the program of the previous one until
//! [`PortFilters::take_over`], so a restart and an upgrade are the same thing, and neither loses a packet.

mod port_entries;
mod state;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kernel::{Error, Kernel, Netns};
use model::{EndpointId, NetworkId};
use parking_lot::Mutex;
use plan::Neighbor;
use plan::port_filter::maps::{self, Changes, Key};
use plan::port_filter::{Isolation, Reason, Role, Rules};

use crate::port_filter::state::State;

/// How long replaced rules stay in the maps, for the packets that are just being checked against them.
const RETIREMENT: Duration = Duration::from_secs(1);

/// Identifies an interface that has the filter, even before it exists.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PortId {
    /// An endpoint's port on an overlay or in its guard, or else its own interface.
    Endpoint(EndpointId),
    /// An endpoint's port on the egress bridge.
    Egress(EndpointId),
    /// The macvlan interface in an endpoint's guard.
    Uplink(EndpointId),
    /// The port with this index on Docker's egress bridge.
    Docker(u32),
    Tunnel(NetworkId),
    HostAccess(NetworkId),
    EgressBridge,
}

/// The ports among which MAC addresses are unique.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Segment {
    Overlay(NetworkId),
    Guard(EndpointId),
    EgressBridge,
    DockerBridge,
}

/// The interface of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Interface {
    pub(crate) netns: Netns,
    pub(crate) index: u32,
    /// `None` for a container's own interface.
    pub(crate) segment: Option<Segment>,
    pub(crate) role: Role,
    /// The addresses that the host routes to this port, and from which its container may also send through others.
    pub(crate) routed: Vec<IpAddr>,
}

impl Interface {
    pub(crate) fn new(netns: Netns, index: u32, segment: Segment, role: Role) -> Self {
        Self { netns, index, segment: Some(segment), role, routed: Vec::new() }
    }
}

/// The isolated container behind a port.
pub(crate) struct Subject {
    pub(crate) isolation: Isolation,
    /// The namespace that has the container's connections, if it is known yet.
    pub(crate) sandbox: Option<Netns>,
}

/// The interfaces for whose filters the engine knows enough.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Readiness {
    /// The isolated ones that have no filter. The others may have policies that were not read yet.
    #[default]
    Isolated,
    /// All that have no filter. The others keep the policies that an earlier engine knew.
    New,
    All,
}

/// The program and its ports. Its lock is taken after the managers' locks, and before the registry lock.
pub(crate) struct PortFilters(Mutex<State>);

impl PortFilters {
    pub(crate) fn new(kernel: Arc<dyn Kernel>) -> Self {
        Self(Mutex::new(State::new(kernel)))
    }

    /// Loads and tests the program, unless that has succeeded before.
    pub(crate) fn load(&self) -> Result<(), Error> {
        self.0.lock().load()?;
        Ok(())
    }

    /// Creates or repairs the filter of a port. If the program cannot be loaded, the port gets it once it can.
    pub(crate) fn attach(&self, id: &PortId, interface: Interface) -> Result<(), Error> {
        let mut state = self.0.lock();
        state.set_interface(id, Some(interface))?;
        state.converge(id)
    }

    /// Forgets the interface of a port, which no longer exists or no longer has the filter.
    pub(crate) fn forget(&self, id: &PortId) {
        self.retain_among([id.clone()], |_| false);
    }

    /// Forgets the interfaces of the ports that are not `is_used`, and of the segments that are not.
    pub(crate) fn retain(&self, is_used: impl Fn(&PortId) -> bool, is_segment_used: impl Fn(&Segment) -> bool) {
        let ids: Vec<PortId> = self.0.lock().ports.keys().cloned().collect();
        self.retain_among(ids, is_used);

        let mut state = self.0.lock();
        let unused: Vec<Segment> = state.segments.keys().filter(|it| !is_segment_used(it)).cloned().collect();
        for segment in &unused {
            state.forget_segment(segment);
        }
        state.delete_retired();
        if state.program.is_none() {
            // A host that never loads the program would otherwise remember every key.
            state.entries.forget_deletions();
        }
        state.flush_or_log();
    }

    fn retain_among(&self, ids: impl IntoIterator<Item = PortId>, is_used: impl Fn(&PortId) -> bool) {
        let mut state = self.0.lock();
        for id in ids {
            if !is_used(&id) {
                state.forget_interface(&id);
            }
        }
        state.flush_or_log();
    }

    /// Forgets the interfaces and the sources of a segment whose namespace is gone. A later one reuses the indexes.
    pub(crate) fn forget_segment(&self, segment: &Segment) {
        let mut state = self.0.lock();
        state.forget_segment(segment);
        state.flush_or_log();
    }

    /// Returns whether the sources of `segment` have been declared.
    pub(crate) fn has_segment(&self, segment: &Segment) -> bool {
        self.0.lock().segments.contains_key(segment)
    }

    /// Lets the ports of `segment` send only from the addresses that `sources` returns. No concurrent update can be
    /// lost while it runs.
    pub(crate) fn set_sources(
        &self,
        segment: &Segment,
        sources: impl FnOnce() -> BTreeSet<Neighbor>,
    ) -> Result<(), Error> {
        let mut state = self.0.lock();
        let desired = sources();
        let stale: Vec<Neighbor> = state.segment(segment).sources.difference(&desired).copied().collect();
        state.update_sources(segment, stale, desired);
        state.flush()
    }

    /// Removes and then adds sources, at a cost that does not depend on the others. Does nothing if the segment has not
    /// been declared.
    pub(crate) fn update_sources(
        &self,
        segment: &Segment,
        remove: impl IntoIterator<Item = Neighbor>,
        add: impl IntoIterator<Item = Neighbor>,
    ) -> Result<(), Error> {
        let mut state = self.0.lock();
        state.update_sources(segment, remove, add);
        state.flush()
    }

    /// Returns empty rules with an unused ID.
    pub(crate) fn new_rules(&self) -> Rules {
        Rules::new(self.0.lock().next_id())
    }

    /// Changes rules and the policies of `ports`, without a moment in which a port refers to incomplete rules. Then
    /// schedules the deletion of the `replaced` ones. Continues after a failure, and returns the first error.
    pub(crate) fn enforce(
        &self,
        changes: Changes,
        ports: Vec<(PortId, Option<Subject>)>,
        replaced: Vec<Key>,
    ) -> Result<(), Error> {
        let mut state = self.0.lock();
        for entry in changes.puts {
            state.entries.put(entry);
        }

        let mut result = Ok(());
        for (id, subject) in ports {
            result = result.and(state.set_isolation(&id, subject));
        }

        for key in &changes.deletions {
            state.entries.remove(key);
        }
        state.delete_retired();
        if !replaced.is_empty() {
            state.retired.push((Instant::now() + RETIREMENT, replaced));
        }
        result.and(state.flush())
    }

    /// Attaches the filters that have waited for `readiness`. Failures are logged, and audits retry.
    pub(crate) fn take_over(&self, readiness: Readiness) {
        let mut state = self.0.lock();
        if readiness > state.readiness {
            state.readiness = readiness;
            state.converge_all();
        }
    }

    /// Returns whether the interface of a port is known.
    pub(crate) fn has_interface(&self, id: &PortId) -> bool {
        self.0.lock().ports.get(id).is_some_and(|port| port.interface.is_some())
    }

    /// Returns whether the interface with `index` has the filter of the port `id`, and that enforces its policies.
    pub(crate) fn is_attached(&self, id: &PortId, netns: &Netns, index: u32) -> Result<bool, Error> {
        self.0.lock().is_attached(id, netns, index)
    }

    /// Returns whether the interface that was given to [`Self::attach`] still exists, but lacks its filter.
    pub(crate) fn has_lost_filter(&self, id: &PortId) -> Result<bool, Error> {
        let state = self.0.lock();
        let Some(interface) = state.ports.get(id).and_then(|port| port.interface.as_ref()) else { return Ok(false) };
        let is_expected = state.program.is_some() && state.readiness >= Readiness::New;
        if !is_expected || state.is_attached(id, &interface.netns, interface.index)? {
            return Ok(false);
        }

        let links = state.kernel.observe(&interface.netns, None)?;
        Ok(links.iter().any(|link| link.info.index == interface.index))
    }

    /// Writes any entries that the kernel has refused before. Fails if it still does.
    pub(crate) fn flush(&self) -> Result<(), Error> {
        self.0.lock().flush()
    }

    /// Frees the flows that the isolated ports no longer need. Returns the most that one port had.
    pub(crate) fn trim_flows(&self) -> usize {
        let state = self.0.lock();
        let Some(program) = state.program.clone() else { return 0 };
        let ports = state.tracked_ports();
        drop(state);

        let mut most = 0;
        for port in ports {
            match program.trim_flows(port) {
                Ok(deleted) => most = most.max(deleted),
                // The port may just have lost its policies.
                Err(error) => tracing::debug!(port, %error, "failed to trim the flow tables of a port"),
            }
        }
        most
    }

    /// Returns the number of frames that this engine's program has dropped for `reason`.
    pub(crate) fn drops(&self, reason: Reason) -> u64 {
        self.0.lock().program.as_ref().and_then(|program| program.drops(reason).ok()).unwrap_or_default()
    }
}

/// Returns the sources with which any port of an overlay may claim its floating IPs.
pub(crate) fn floating_sources(settings: &model::Settings) -> impl Iterator<Item = Neighbor> {
    settings.floating_ips.iter().copied().map(maps::floating)
}
