//! The hosts of a shared store: registering this one under a lease, and judging the others.
//!
//! Losing the control plane never cuts traffic. A host's endpoints leave the tables here only when its lease is gone,
//! the store has answered for a whole lease's time since, the gossip does not call it alive, and its vtep answers no
//! probe. They come back with the host.

use crate::parts::events::Notice;
use crate::parts::reachability::{Reach, Shared};
use crate::parts::this_host::HostAddress;
use crate::parts::threads::{self, Signal};
use crate::state::apply::{Changes, put_peer, remove_peer};
use crate::state::hosts::HostState;
use crate::system::{entropy, now};
use crate::{Engine, Error, ObjectKind, records, reference};
use model::view::{Finding, HostState as Standing, HostView};
use model::{ErrorCode, FindingCode, Host, HostId, Problem};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use store::{LeaseId, Txn};

/// How often the other hosts are judged at most.
const JUDGE: Duration = Duration::from_millis(50);

/// Every how many seconds a host that failed is asked whether it is back.
const ASK_FAILED: usize = 5;

/// How long hosts may take to hear each other's gossip.
const TO_MEET: Duration = Duration::from_secs(15);

/// How long a vtep may take to answer a probe.
const PROBE: Duration = Duration::from_millis(500);

/// Starts the thread that judges the other hosts: a probe takes its time.
pub(crate) fn start_failure_detector(engine: &Arc<Engine>) -> Result<JoinHandle<()>, Error> {
    let every = (engine.this_host.lease_ttl / 4).clamp(JUDGE, Duration::from_secs(1));
    let (signal, engine) = (Arc::clone(&engine.threads.signal), Arc::downgrade(engine));
    let judge = move || {
        let mut next = Instant::now() + every;
        while signal.wait(signal.wakes(), next.saturating_duration_since(Instant::now())) {
            if Instant::now() < next {
                continue;
            }
            let Some(engine) = engine.upgrade() else { return };
            engine.judge_hosts();
            engine.refresh_egress_rules();
            next = Instant::now() + every;
        }
    };
    threads::start("judge", judge)
}

/// Starts the thread that keeps this host registered.
pub(crate) fn start(engine: &Arc<Engine>) -> Result<JoinHandle<()>, Error> {
    let (signal, engine) = (Arc::clone(&engine.threads.signal), Arc::downgrade(engine));
    threads::start("lease", move || keep_registered(&engine, &signal))
}

fn keep_registered(engine: &Weak<Engine>, signal: &Signal) {
    let mut lease: Option<LeaseId> = None;
    let (mut next, mut told) = (Instant::now(), false);
    loop {
        let wakes = signal.wakes();
        let Some(engine) = engine.upgrade().filter(|e| !e.is_stopping()) else { return };
        if engine.shared.as_ref().is_some_and(Shared::take_unregistered) {
            (lease, next) = (None, Instant::now());
        }
        if Instant::now() >= next {
            let kept = match lease {
                Some(lease) if engine.is_underlay_changed() => engine.put_this_host(lease).map(|()| lease),
                Some(lease) => engine.store.keep_alive(lease).map(|()| lease),
                None => engine.register(),
            };
            next = Instant::now() + engine.this_host.lease_ttl / 3;
            if let Err(error) = &kept {
                engine.store_failed(error);
                if !std::mem::replace(&mut told, true) {
                    tracing::warn!(%error, "failed to register this host in the store; will retry");
                }
                next = Instant::now() + (engine.this_host.lease_ttl / 6).min(Duration::from_millis(500));
            }
            told &= kept.is_err();
            lease = match kept {
                Ok(lease) => Some(lease),
                // The lease may live on while the store is away.
                Err(store::Error::NoLease { .. }) => {
                    // Nor may the store be the one that it was in.
                    engine.shared.iter().for_each(Shared::look_again);
                    None
                }
                Err(_) => lease,
            };
        }
        drop(engine);
        signal.wait(wakes, next.saturating_duration_since(Instant::now()));
    }
}

impl Engine {
    /// This host's registration is gone, or out of date.
    pub(crate) fn register_again(&self) {
        self.shared.iter().for_each(|shared| shared.unregistered.store(true, Ordering::SeqCst));
        self.threads.signal.wake();
    }

    fn register(&self) -> Result<LeaseId, store::Error> {
        let lease = self.store.grant(self.this_host.lease_ttl)?;
        self.put_this_host(lease).map(|()| lease)
    }

    /// Writes this host's record, which the lease holds; its renewal comes next.
    fn put_this_host(&self, lease: LeaseId) -> Result<(), store::Error> {
        let host = self.this_host();
        self.store.commit(records::put_host(&host, lease).put(records::known_key(&host.id), records::json(&host)))?;
        tracing::info!(host = %host.name, vtep = %host.vtep, mtu = host.underlay_mtu, "host registered");
        Ok(())
    }

    /// This host's record.
    pub(crate) fn this_host(&self) -> Host {
        let vtep = self.vtep();
        Host {
            schema: Host::SCHEMA,
            id: self.this_host.id.clone(),
            name: self.this_host.name.clone(),
            vtep: vtep.unwrap_or(IpAddr::from([0, 0, 0, 0])),
            gossip: self.this_host.address().gossip,
            underlay_mtu: self.underlay_mtu(),
            version: env!("CARGO_PKG_VERSION").into(),
            registered: now(),
            runs_in: Some(self.this_host.namespace.clone()),
        }
    }

    /// This host's address on the underlay.
    pub fn vtep(&self) -> Option<IpAddr> {
        self.this_host.address().vtep
    }

    /// This host has another address on the underlay, such as after a DHCP renewal: the others are told, and its
    /// overlays send from there.
    pub fn set_address(&self, vtep: IpAddr, gossip: Option<SocketAddr>) {
        let old = self.this_host.move_to(HostAddress { vtep: Some(vtep), gossip });
        tracing::warn!(old = old.vtep.map(tracing::field::display), new = %vtep, "underlay address changed");
        self.register_again();
        self.reconcile_all();
    }

    /// Whether another host may have this address: not this one, whose services it would be led to.
    pub fn may_be_anothers(&self, address: IpAddr) -> bool {
        let is_own = self.state().addresses.outsiders.own.iter().any(|(_, own)| *own == address);
        records::believed::is_host_address(address) && !is_own
    }

    /// A host whose record came, changed or went.
    pub(crate) fn host_changed(&self, id: &HostId) {
        let Some(known) = self.state().hosts.get(id).cloned() else { return };
        let host = &known.host;
        match known.missing_since {
            None => {
                self.restore_host(id);
                self.emit(Notice::HostRegister, id.as_str(), &host.name, &[("vtep", host.vtep.to_string())]);
                self.warn_of_mtu(host);
            }
            Some(_) => self.emit(Notice::HostUnknown, id.as_str(), &host.name, &[]),
        }
    }

    /// Says which overlays' larger packets do not reach a host.
    fn warn_of_mtu(&self, host: &Host) {
        if host.id != self.this_host.id {
            let found = self.mtu_findings();
            found.iter().for_each(|f| tracing::warn!(overlay = %f.name, "{}", f.message()));
        }
    }

    /// Looks whether hosts whose lease is gone must be taken out of the tables.
    pub(crate) fn judge_hosts(&self) {
        // A host may register again as soon as the store answers: it has a lease's time for that.
        let Some(Reach::Reachable { since }) = self.shared.as_ref().map(Shared::reach) else { return };
        if since.elapsed() <= self.this_host.lease_ttl {
            return;
        }
        let overdue = |h: &&HostState| h.missing_since.is_some_and(|since| since.elapsed() > self.this_host.lease_ttl);
        let suspects: Vec<Host> = {
            let state = self.state();
            let others = state.hosts.values().filter(|h| h.host.id != self.this_host.id && !h.withdrawn);
            others.filter(overdue).map(|h| h.host.clone()).collect()
        };
        for host in suspects {
            if self.gossip_calls_alive(&host.name) || self.answers_probe(host.vtep) {
                continue;
            }
            self.withdraw_host(&host);
        }
        self.look_for_return();
    }

    /// Looks whether a host that failed answers again, though its daemon is still away: its containers may run. One now
    /// and then, in turn, because a dead one takes the probe's time.
    fn look_for_return(&self) {
        let seconds = usize::try_from(now().0 / 1000).unwrap_or_default();
        if !seconds.is_multiple_of(ASK_FAILED) {
            return;
        }
        let failed: Vec<Host> = {
            let state = self.state();
            state.hosts.values().filter(|h| h.withdrawn && h.missing_since.is_some()).map(|h| h.host.clone()).collect()
        };
        let next = failed.get(seconds / ASK_FAILED % failed.len().max(1));
        if let Some(host) = next.filter(|host| self.answers_probe(host.vtep)) {
            self.restore_host(&host.id);
        }
    }

    /// Whether a vtep answers. Where that can't be asked, it counts as answering.
    fn answers_probe(&self, vtep: IpAddr) -> bool {
        self.kernel.probe(vtep, PROBE).unwrap_or_else(|error| {
            tracing::warn!(%vtep, %error, "failed to probe the VTEP; keeping its endpoints");
            true
        })
    }

    fn withdraw_host(&self, host: &Host) {
        let mut tables = self.peer_tables();
        let changes = {
            let mut state = self.state();
            let Some(known) = state.hosts.get_mut(&host.id).filter(|h| h.missing_since.is_some()) else { return };
            known.withdrawn = true;
            let mut changes = Changes::default();
            for endpoint in state.remote.of(&host.id) {
                remove_peer(&mut state, &endpoint, &mut changes);
            }
            changes
        };
        for (network, ops) in &changes.peers {
            self.program_peers(&mut tables, network, ops);
        }
        drop(tables);
        self.emit(Notice::HostFailed, host.id.as_str(), &host.name, &[("vtep", host.vtep.to_string())]);
    }

    fn restore_host(&self, id: &HostId) {
        let mut tables = self.peer_tables();
        let changes = {
            let mut state = self.state();
            let Some(known) = state.hosts.get_mut(id) else { return };
            if !std::mem::take(&mut known.withdrawn) {
                return;
            }
            let mut changes = Changes::default();
            for endpoint in state.remote.of(id) {
                // Older than whatever claimed its address meanwhile.
                put_peer(&mut state, &endpoint, 0, &mut changes);
            }
            changes
        };
        for (network, ops) in &changes.peers {
            self.program_peers(&mut tables, network, ops);
        }
    }

    /// Hosts whose daemon is away, and those that are registered but not heard.
    pub(crate) fn check_hosts(&self) -> Vec<Finding> {
        let hosts: Vec<HostState> = self.state().hosts.values().cloned().collect();
        // Both have had the time to meet.
        let is_settled = |h: &HostState| now().0.saturating_sub(h.host.registered.0) > TO_MEET.as_millis() as u64;
        let too_early =
            !self.gossip.is_attached() || hosts.iter().any(|h| h.host.id == self.this_host.id && !is_settled(h));
        let problem = |h: &HostState| {
            let is_shared = hosts.iter().any(|other| other.host.name == h.host.name && other.host.id != h.host.id);
            let name = if is_shared { h.host.id.short() } else { h.host.name.as_str() };
            match h.missing_since {
                Some(_) if h.withdrawn => {
                    return Some(Problem::new(
                        FindingCode::HostUnreachable,
                        format!(
                            "host is unreachable, so traffic is not forwarded to its containers; hint: if the host is \
                             permanently gone, run `trunkline host rm {name}`"
                        ),
                    ));
                }
                Some(since) if since.elapsed() > TO_MEET => {
                    return Some(Problem::new(
                        FindingCode::HostDaemonUnreachable,
                        format!(
                            "daemon is unreachable, but its containers may still be running; hint: start the daemon, \
                             or run `trunkline host rm --force {name}` if the host is permanently gone"
                        ),
                    ));
                }
                _ => {}
            }
            let port = h.host.gossip?.port();
            let is_silent = h.missing_since.is_none() && h.host.id != self.this_host.id;
            (is_silent && !too_early && is_settled(h) && !self.gossip_calls_alive(&h.host.name)).then(|| {
                Problem::new(
                    FindingCode::HostHeartbeatMissing,
                    format!(
                        "no heartbeat from {name}; hint: check that TCP and UDP port {port} are open, then run \
                         `trunkline check --peers`"
                    ),
                )
            })
        };
        hosts.iter().filter_map(|h| Some(problem(h)?.into_finding("host", &h.host.name))).collect()
    }

    /// The hosts that share the store, by name.
    pub fn hosts(&self) -> Vec<HostView> {
        let alive = |h: &HostState| h.missing_since.is_none();
        let elsewhere = self.unfollowed_endpoints();
        let mut views: Vec<HostView> = {
            let state = self.state();
            let count = |id: &HostId| match *id == self.this_host.id {
                true => state.endpoints.len(),
                false => state.remote.values().chain(elsewhere.iter()).filter(|e| e.host == *id).count(),
            };
            let view = |h: &HostState| HostView {
                id: h.host.id.clone(),
                name: h.host.name.clone(),
                this: h.host.id == self.this_host.id,
                status: match (alive(h), h.withdrawn) {
                    (true, _) => Standing::Alive,
                    (false, false) => Standing::Unknown,
                    (false, true) => Standing::Failed,
                },
                vtep: Some(h.host.vtep),
                gossip: h.host.gossip,
                underlay_mtu: Some(h.host.underlay_mtu),
                endpoints: count(&h.host.id),
                version: h.host.version.clone(),
            };
            state.hosts.values().map(view).collect()
        };
        if views.is_empty() {
            let host = self.this_host();
            views.push(HostView {
                id: host.id,
                name: host.name,
                this: true,
                status: Standing::Alive,
                vtep: self.vtep(),
                gossip: host.gossip,
                underlay_mtu: Some(host.underlay_mtu),
                endpoints: self.state().endpoints.len(),
                version: host.version,
            });
        }
        views.sort_by(|a, b| a.name.cmp(&b.name));
        views
    }

    /// Releases everything that a host which will not come back holds: endpoints, addresses, its record.
    ///
    /// # Errors
    /// No host has this name, it is this one, it still lives, or the store is away.
    pub fn remove_host(&self, reference: &str) -> Result<HostView, Error> {
        let view = self.find_host(reference)?;
        // It may have been cut off for a moment.
        let is_back = || view.status == Standing::Failed && view.vtep.is_some_and(|vtep| self.answers_probe(vtep));
        if view.status == Standing::Unknown || is_back() {
            return Err(Error::Conflict(
                ErrorCode::HostActive,
                format!(
                    "the daemon on host {} is unreachable, but its containers may still be using their IP addresses; \
                     hint: stop those containers, then run `trunkline host rm --force {reference}`",
                    view.name
                ),
            ));
        }
        self.force_remove_host(reference)
    }

    fn find_host(&self, reference: &str) -> Result<HostView, Error> {
        let hosts = self.hosts();
        let all = hosts.iter().map(|host| (host.id.as_str(), host.name.as_str(), host));
        Ok(reference::find(ObjectKind::Host, reference, all, "; hint: list hosts with `trunkline host ls`")?.clone())
    }

    /// The same of a host that may be there still, without its daemon.
    ///
    /// # Errors
    /// The same, but for one that lives.
    pub fn force_remove_host(&self, reference: &str) -> Result<HostView, Error> {
        let view = self.find_host(reference)?;
        if view.this {
            return Err(Error::Conflict(
                ErrorCode::HostActive,
                format!(
                    "cannot remove host {} because it is the local host; hint: stop its daemon, then run the command \
                     on another host",
                    view.name
                ),
            ));
        }
        if view.status == Standing::Alive {
            return Err(Error::Conflict(
                ErrorCode::HostActive,
                format!("host {} is still alive; hint: stop its daemon before removing it", view.name),
            ));
        }
        if let Some(reason) = self.away() {
            return Err(Error::AwayHost { host: view.name, reason });
        }
        // The store's own list, not this host's view of it, which may be a moment old.
        let (all, networks) = (self.stored_endpoints()?, self.stored_networks()?);
        let mut held = Vec::new();
        // Should it return, this tells it to let go of what it had.
        let nonce = entropy::<16>()?.iter().map(|byte| format!("{byte:02x}")).collect();
        let removal = records::Removal { nonce, by: self.this_host.name.clone(), at: now() };
        let word = records::removed_key(&view.id);
        for endpoint in all.into_iter().filter(|e| e.host == view.id) {
            let Some(network) = networks.iter().find(|n| n.id == endpoint.network) else { continue };
            // The host must not have come back.
            let txn = records::delete_endpoint(network, &endpoint).absent(records::host_key(&view.id));
            let txn = txn.put(word.clone(), records::json(&removal));
            // Its containers come back on other hosts.
            let departure = self.state().departure(network, &endpoint, now());
            let txn = records::former::add(txn, &network.id, departure.as_ref());
            self.release_of(&view, txn)?;
            held.push(endpoint);
        }
        self.release_shims_of(&view.id, &networks)?;
        self.release_holds_of(&view.id)?;
        let txn = Txn::new().absent(records::host_key(&view.id)).delete(records::known_key(&view.id));
        self.release_of(&view, txn.put(word, records::json(&removal)))?;
        self.state().hosts.remove(&view.id);
        self.emit(Notice::HostRemove, view.id.as_str(), &view.name, &[("endpoints", held.len().to_string())]);
        Ok(view)
    }
}

impl Engine {
    fn release_of(&self, host: &HostView, txn: Txn) -> Result<(), Error> {
        let back = records::host_key(&host.id);
        match self.store.commit(txn).map_err(Error::store("remove host", &host.name)) {
            Err(error) if error.conflicting_key() == Some(back.as_str()) => Err(Error::Conflict(
                ErrorCode::HostActive,
                format!("host {} has reconnected; hint: stop its daemon before removing it", host.name),
            )),
            // Released meanwhile.
            Err(error) if error.conflicting_key().is_some() => Ok(()),
            done => done.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Gossip;
    use crate::test_host::TestHost;
    use model::Timestamp;

    /// A gossip in which nobody is heard.
    #[derive(Debug)]
    struct Silence;

    impl Gossip for Silence {
        fn user_event(&self, _: &str, _: &[u8]) {}

        fn is_alive(&self, _: &str) -> bool {
            false
        }

        fn query(&self, _: &str, _: &[u8], _: Duration) -> Option<Vec<u8>> {
            None
        }
    }

    #[test]
    fn a_host_that_is_registered_but_not_heard_is_told() {
        let here = TestHost::new();
        let known = |name: &str, registered| {
            let id = HostId::from_entropy([name.len() as u8; 32]);
            let gossip = Some("192.0.2.1:7946".parse().unwrap());
            let host = Host { id, name: name.into(), gossip, registered, ..here.engine.this_host() };
            HostState { host, missing_since: None, withdrawn: false }
        };
        for host in [known("b", Timestamp(0)), known("new", now())] {
            here.engine.state().hosts.insert(host.host.id.clone(), host);
        }
        assert_eq!(here.engine.check_hosts(), []);
        here.engine.attach_gossip(Box::new(Silence));
        let told: Vec<String> = here.engine.check_hosts().into_iter().map(|found| found.name).collect();
        assert_eq!(told, ["b"]);
    }
}
