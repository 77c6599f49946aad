//! Renews DHCPv4 leases in the background and resumes them at startup.
//!
//! If no server responds, a container keeps its address even after the lease expires, and `check` and an event report
//! the problem. If a server assigns a different address, [`crate::managers::dhcp::renumber`] applies it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dhcp::Outcome;
use ledger::Input;
use model::{Endpoint, EndpointId, FindingCode, Lease, Network, NetworkId, Problem};
use store::Txn;

use crate::addresses::slots;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::interfaces::lan;
use crate::managers::board::test_names;
use crate::managers::dhcp::lease::{HeldLease, LeaseRecord, MAX_SLEEP};
use crate::managers::dhcp::lease_keys::LEASES;
use crate::managers::dhcp::{
    DhcpManager, client, hostname, lease_keys, renewal_request, renumber, routes, saved_leases,
};
use crate::registry::Registry;
use crate::schema::access;
use crate::{Error, schema};

/// The number of leases per network that one pass renews concurrently. A silent server delays a pass by one timeout.
const MAX_CONCURRENT_RENEWALS: usize = 16;
/// How far the system clock may fall behind between two passes without counting as set back.
const CLOCK_TOLERANCE: Duration = Duration::from_secs(5);

impl DhcpManager {
    /// Loads the leases of local endpoints at startup, and ends any that an interrupted attach left behind.
    pub(super) fn load_leases(&self, cx: &Context) -> Result<(), Error> {
        let (entries, _) = cx.local.list(LEASES).map_err(Error::store("list", LEASES))?;
        for entry in entries {
            let Some((network, endpoint)) = lease_keys::parse_lease_key(&entry.key) else { continue };
            let LeaseRecord { lease, before } = schema::read(&entry.key, &entry.value)?;

            let network = {
                let mut registry = cx.registry.lock();
                if registry.endpoints.contains_key(&endpoint) {
                    let mut held = HeldLease::new(lease);
                    if let Some(before) = before {
                        let is_renumbering = reserve_previous_address(&mut registry, &endpoint, &before);
                        if is_renumbering {
                            held = HeldLease::replacing(before, held.lease);
                        }
                    }
                    self.set_lease(&endpoint, held);
                    continue;
                }
                if registry.may_be_skipped(&network, &endpoint) || registry.sync.first_pending() {
                    continue;
                }
                registry.networks.get(&network).cloned()
            };

            match network {
                Some(network) => self.end_lease(cx, &network, &endpoint)?,
                None => {
                    access::commit_to(&*cx.local, "delete the lease for", lease.address, Txn::new().delete(entry.key))?;
                }
            }
        }

        self.load_leases6(cx)
    }

    /// Renews the leases that are due. Returns the delay until the next pass.
    pub(super) fn renew_leases(&self, cx: &Context) -> Duration {
        self.follow_clock(cx);
        self.schedule_hostname_updates(cx);
        self.schedule_confirmations(cx);
        let due = self.due_leases(cx);
        std::thread::scope(|scope| {
            for id in &due {
                let renew = move || self.renew_lease(cx, id);
                if std::thread::Builder::new().name("dhcp-renew".into()).spawn_scoped(scope, renew).is_err() {
                    renew();
                }
            }
        });

        let now = cx.config.clock.now();
        let registry = cx.registry.lock();
        let leased = self.leased(&registry, |held| held.delay(now) < MAX_SLEEP);
        let delay = leased.iter().map(|(_, held)| held.delay(now)).min();
        delay.unwrap_or(MAX_SLEEP).max(Duration::from_secs(1))
    }

    /// Makes all leases due if the system clock was set back. The server's clock was not, so they would expire.
    fn follow_clock(&self, cx: &Context) {
        let now = cx.config.clock.now();
        let Some((instant, time)) = self.last_pass.lock().replace((Instant::now(), now)) else { return };
        let expected = Duration::from_millis(time.0) + cx.config.clock.least_advance_since(instant);
        if Duration::from_millis(now.0) + CLOCK_TOLERANCE >= expected {
            return;
        }

        for addresses in self.endpoints.lock().values_mut() {
            if let Some(held) = &mut addresses.lease
                && held.next.is_some()
            {
                held.next = Some(now);
            }
            if let Some(held) = &mut addresses.lease6 {
                held.next = now;
            }
        }
        cx.threads.signal.wake();
    }

    /// Makes a lease due if its container has a new name, so that the server learns it. Docker reveals a name only
    /// after the container has started.
    fn schedule_hostname_updates(&self, cx: &Context) {
        let registry = cx.registry.lock();
        for (id, addresses) in &mut *self.endpoints.lock() {
            let Some(held) = &mut addresses.lease else { continue };
            let Some(endpoint) = registry.endpoints.get(id) else { continue };
            let Some(network) = registry.networks.get(&endpoint.network) else { continue };
            let name = hostname::of_running(cx, network, endpoint, addresses.names.best());
            if name.is_some() && name != held.hostname {
                held.hostname = name;
                held.next = Some(cx.config.clock.now());
            }
        }
    }

    /// Returns the most overdue endpoints of each network.
    fn due_leases(&self, cx: &Context) -> Vec<EndpointId> {
        let now = cx.config.clock.now();
        let registry = cx.registry.lock();
        let mut due = self.leased(&registry, |held| held.is_due(now));
        due.retain(|(endpoint, _)| !registry.endpoints.is_changing(&endpoint.id));
        due.sort_by_key(|(_, held)| held.next);

        let mut by_network: BTreeMap<&NetworkId, Vec<EndpointId>> = BTreeMap::new();
        for (endpoint, _) in &due {
            by_network.entry(&endpoint.network).or_default().push(endpoint.id.clone());
        }
        by_network.into_values().flat_map(|ids| ids.into_iter().take(MAX_CONCURRENT_RENEWALS)).collect()
    }

    /// Renews one endpoint's lease and updates its health.
    fn renew_lease(&self, cx: &Context, id: &EndpointId) {
        let Some((network, endpoint, held)) = self.leased_endpoint(cx, id) else { return };
        if self.leave_name_to_device(cx, &network, &endpoint, &held) {
            // The lease stays due, and the next pass chooses another name.
            return;
        }

        // The endpoint is not locked during the exchange, so that a slow server cannot delay a detach.
        let outcome = if held.before.is_none() {
            Some(renewal_request::run(cx, &network, &endpoint, &held, &|| self.lease(id).is_none()))
        } else {
            None
        };

        let _guard = cx.locks.endpoint(id);
        let Some((network, endpoint, latest)) = self.leased_endpoint(cx, id) else { return };
        if latest != held {
            return;
        }
        if let Some(Ok(outcome)) = &outcome {
            self.record_server_health(cx, &network, outcome);
        }
        if cx.threads.is_stopping() {
            return;
        }

        let responded = !matches!(outcome, Some(Ok(Outcome::TimedOut(None)) | Err(_)));
        let renewed = match outcome {
            Some(Ok(outcome)) => self.apply_outcome(cx, &network, &endpoint, &held, outcome),
            Some(Err(error)) => Err(error),
            None => {
                // Complete an interrupted renumbering before renewing.
                let Some(before) = &held.before else { return };
                self.finish_renumbering(cx, &network, &endpoint, before, &held.lease, true)
                    .map(|()| HeldLease::new(held.lease.clone()))
            }
        };

        let next = match renewed {
            Ok(next) => {
                save_renewed_lease(cx, &network, &endpoint, &next.lease);
                self.remember_lease_settings(cx, &network.id, &next.lease);
                next
            }
            Err(error) => {
                tracing::info!(endpoint = %endpoint.display_name(), %error, "failed to renew the DHCP lease");
                // Reload the lease, because the failed attempt may have started a renumbering.
                let mut next = self.lease(id).unwrap_or_else(|| held.clone());
                next.problem = renewal_problem(cx, &held, responded, error);
                next.postpone(cx.config.clock.now());
                next
            }
        };
        if next.problem != held.problem {
            emit_health(cx, &endpoint, next.problem.clone());
        }
        self.set_lease(id, next);
    }

    fn leased_endpoint(&self, cx: &Context, id: &EndpointId) -> Option<(Network, Endpoint, HeldLease)> {
        let (network, endpoint) = cx.registry.lock().endpoint_with_network(id)?;
        Some((network, endpoint, self.lease(id)?))
    }

    /// Records whether the network's server responded to a renewal.
    fn record_server_health(&self, cx: &Context, network: &Network, outcome: &Outcome) {
        if *outcome == Outcome::TimedOut(None) {
            self.board.suspect(test_names::DHCP_SERVER, network.id.as_str());
        } else {
            self.record_response(cx, network);
        }
    }

    /// Returns the lease that a renewal produced, after applying a changed address or changed routes to the endpoint.
    fn apply_outcome(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        held: &HeldLease,
        outcome: Outcome,
    ) -> Result<HeldLease, Error> {
        let Some(lan) = lan::lan_interface(cx, network) else {
            return Err(client::no_lease(&network.name, "the network no longer has a parent interface".into()));
        };
        let Outcome::Lease(mut lease) = outcome else {
            return Err(client::no_lease(&network.name, client::describe_failure(cx, &outcome, &lan)));
        };

        let before = &held.lease;
        let attachment = &endpoint.attachment;
        let had_foreign_routes = routes::remove_foreign_routes(cx, network, &endpoint.id, attachment, &mut lease);
        let is_incomplete = had_foreign_routes && routes::awaits_sandbox(cx, attachment);
        if lease.address == before.address && renumber::blocker(cx, endpoint).is_some() {
            // The endpoint cannot be changed right now, for example during a store outage. Accept the extension but
            // keep the old routes, so that a later renewal sees any difference and applies it.
            lease.gateway = before.gateway;
            lease.routes.clone_from(&before.routes);
        } else if lease.address != before.address || routes::routes(network, &lease) != routes::routes(network, before)
        {
            lease = self.change_lease(cx, network, endpoint, &lan, before, lease)?;
        }

        let mut renewed = HeldLease::new(lease);
        if is_incomplete {
            renewed.renew_soon(cx.config.clock.now());
        }
        Ok(renewed)
    }
}

fn save_renewed_lease(cx: &Context, network: &Network, endpoint: &Endpoint, lease: &Lease) {
    tracing::debug!(endpoint = %endpoint.display_name(), address = %lease.address, "DHCP lease renewed");
    if let Err(error) = saved_leases::save(cx, network, &endpoint.id, lease, None) {
        // The lease is still valid on the server, and is renewed again after a restart.
        tracing::warn!(%error, "failed to save the renewed DHCP lease");
    }
}

/// Emits the event for an endpoint whose lease has a new problem, or no longer has one.
fn emit_health(cx: &Context, endpoint: &Endpoint, problem: Option<Problem>) {
    let (kind, attributes) = match problem {
        Some(problem) => (EventKind::ENDPOINT_DEGRADED, problem.into_attributes()),
        None => (EventKind::ENDPOINT_READY, Vec::new()),
    };
    cx.events.emit(kind, endpoint.id.as_str(), &endpoint.display_name(), &attributes);
}

/// Returns the problem to report after a failed renewal. A silent server is not one until the lease has expired.
fn renewal_problem(cx: &Context, held: &HeldLease, responded: bool, error: Error) -> Option<Problem> {
    if responded {
        return Some(Problem::new(FindingCode::DhcpRenewalFailed, error));
    }

    if let Some(end) = held.lease.expires_at()
        && end <= cx.config.clock.now()
    {
        let reason = format!("DHCP lease for {} expired at {end}: {error}", held.lease.address);
        return Some(Problem::new(FindingCode::DhcpLeaseExpired, reason));
    }
    held.problem.clone()
}

/// Reserves an endpoint's previous address at startup if its renumbering may be incomplete.
///
/// Returns whether the endpoint may still be using that address.
fn reserve_previous_address(registry: &mut Registry, endpoint: &EndpointId, before: &Lease) -> bool {
    let address = before.address.addr();
    let Some(endpoint) = registry.endpoints.get(endpoint).cloned() else { return false };
    let Some(network) = registry.networks.get(&endpoint.network).cloned() else { return false };
    if endpoint.ep_iface.addr.is_some_and(|own| own.addr() == address) {
        return true;
    }

    // Another endpoint holds the address, so the renumbering had completed.
    if !registry.holders(&network, address.into()).is_empty() {
        return false;
    }

    registry.addresses.remove_remote_claim(&schema::claim_key(&network, address.into()));
    let is_reserved = registry.addresses.allocator.replay(&network.name, address.into()).is_ok();
    if is_reserved {
        registry.update_ledger(Input::Attach(slots::place(&network, address.into()), endpoint.id));
    }
    is_reserved
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::{Arc, Mutex};

    use dhcp::fake::{MessageType, Server};
    use model::Timestamp;
    use model::view::Health;
    use testkit::until;

    use super::*;
    use crate::testing::test_host::TestHost;
    use crate::views::objects::endpoint_view;

    /// Creates a host with one DHCP endpoint, and the fake server that leased its address.
    pub(crate) fn leased() -> (TestHost, Endpoint, Arc<Mutex<Server>>) {
        leased_on(TestHost::new())
    }

    /// Works like [`leased`], on the given `host`.
    pub(crate) fn leased_on(host: TestHost) -> (TestHost, Endpoint, Arc<Mutex<Server>>) {
        let pool = (100..103).map(|last| [10, 9, 0, last].into());
        let server = Arc::new(Mutex::new(Server::new("10.9.0.1/24".parse().unwrap(), pool)));
        let responder = Arc::clone(&server);
        host.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| responder.lock().unwrap().respond(frame));
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dhcp", "true")]);
        let endpoint = host.attach(&network, "web");
        (host, endpoint, server)
    }

    /// Ages the lease to `seconds`, runs a renewal pass, and returns the resulting lease and health problem.
    pub(crate) fn renew_at_age(host: &TestHost, endpoint: &Endpoint, seconds: u64) -> (Lease, Option<Problem>) {
        let guard = host.engine.cx.locks.endpoint(&endpoint.id);
        let mut held = host.engine.managers.dhcp.lease(&endpoint.id).unwrap().clone();
        held.lease.since = Timestamp(host.now().0 - seconds * 1000);
        held.next = HeldLease::new(held.lease.clone()).next;
        host.engine.managers.dhcp.set_lease(&endpoint.id, held);
        drop(guard);
        host.engine.managers.dhcp.renew_leases(&host.engine.cx);
        let view = endpoint_view(&host.engine.cx, &host.engine.managers, &endpoint.id).unwrap();
        let reason = match view.health {
            Health::Degraded { code, reason, hint } => Some(Problem { code, reason, hint }),
            Health::Ready => None,
        };
        (view.lease.unwrap(), reason)
    }

    #[test]
    fn lease_is_renewed_after_half_its_lifetime() {
        let (host, endpoint, server) = leased();
        let started = host.now();
        assert!(renew_at_age(&host, &endpoint, 1700).0.since < started);
        assert!(renew_at_age(&host, &endpoint, 1801).0.since >= started);
        // Renewal also succeeds if the server lost its lease database, both before and after expiry.
        server.lock().unwrap().leases.clear();
        let (lease, problem) = renew_at_age(&host, &endpoint, 1801);
        assert!(lease.since >= started);
        assert_eq!(problem, None);
        server.lock().unwrap().leases.clear();
        assert!(renew_at_age(&host, &endpoint, 4000).0.since >= started);
        assert_eq!(server.lock().unwrap().leases.len(), 1);
    }

    #[test]
    fn clock_that_is_set_back_by_minutes_does_not_postpone_a_renewal() {
        let (host, endpoint, _server) = leased_on(TestHost::with_threads());
        let started = host.now();
        assert!(renew_at_age(&host, &endpoint, 1000).0.since < started);

        let before_step = (Instant::now(), Timestamp(started.0 + 600_000));
        *host.engine.managers.dhcp.last_pass.lock() = Some(before_step);
        host.engine.cx.threads.signal.wake();
        until!(host.engine.managers.dhcp.lease(&endpoint.id).unwrap().lease.since >= started);
    }

    #[test]
    fn expired_lease_keeps_address_although_container_answers_server_ping() {
        let (host, endpoint, server) = leased();
        server.lock().unwrap().leases.clear();
        server.lock().unwrap().pingable.push([10, 9, 0, 100].into());
        assert_eq!(renew_at_age(&host, &endpoint, 4000).1, None);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
    }

    #[test]
    fn renewal_applies_new_router() {
        let (host, endpoint, server) = leased();
        server.lock().unwrap().options = vec![dhcp::fake::DhcpOption::Router(vec![[10, 9, 0, 2].into()])];
        renew_at_age(&host, &endpoint, 1801);
        let links = host
            .engine
            .cx
            .kernel
            .observe(&crate::interfaces::namespaces::netns_of(&endpoint.attachment), None)
            .unwrap();
        let routers: Vec<_> = links.iter().flat_map(|link| &link.routes).filter_map(|route| route.via).collect();
        assert_eq!(routers, [std::net::IpAddr::from([10, 9, 0, 2])]);
    }

    #[test]
    fn new_container_name_is_sent_to_server() {
        let (host, mut endpoint, server) = leased_on(TestHost::with_threads());
        for name in ["web", "renamed"] {
            endpoint.container.name = model::Container::field(name);
            let guard = host.engine.cx.locks.endpoint(&endpoint.id);
            crate::persist::rewrite_endpoint(&host.engine.cx, &endpoint, &[]).unwrap();
            drop(guard);
            until!(server.lock().unwrap().hostname.as_deref() == Some(name));
        }
    }

    #[test]
    fn unresponsive_server_is_reported_when_lease_expires() {
        let (host, endpoint, server) = leased();
        server.lock().unwrap().silent = true;
        assert_eq!(renew_at_age(&host, &endpoint, 3500).1, None);
        let problem = renew_at_age(&host, &endpoint, 3601).1.unwrap();
        assert_eq!(problem.code, FindingCode::DhcpLeaseExpired);
        assert!(problem.reason.contains("10.9.0.100/24"), "{problem:?}");
        let is_reported = || host.audit().iter().any(|finding| finding.code == problem.code);
        assert!(is_reported());
        // The expiry is also reported for Docker endpoints.
        let handoff = model::Handoff {
            endpoint: endpoint.id.clone(),
            network: "d".repeat(64),
            stage: model::Stage::Live,
            sandbox: None,
            attachment: Some(endpoint.attachment.clone()),
            interface: None,
            sysctls: String::new(),
            has_dns_servers: false,
            is_from_ipam: false,
            is_named: false,
            since: host.now(),
        };
        host.engine.cx.registry.lock().runtimes.put_handoff(handoff);
        assert!(is_reported());
        host.engine.cx.registry.lock().runtimes.handoffs.remove(&endpoint.id);
        server.lock().unwrap().silent = false;
        assert_eq!(renew_at_age(&host, &endpoint, 3700).1, None);
    }

    /// Restarts the daemon with a lease that is `seconds` old. Returns the messages that the server then received.
    fn restart_at_lease_age(
        host: &mut TestHost,
        endpoint: &Endpoint,
        server: &Arc<Mutex<Server>>,
        seconds: u64,
    ) -> Vec<MessageType> {
        // A renewal that is still in progress would add its messages, and save its own lease.
        host.engine.stop();
        let network = host.engine.cx.registry.lock().networks.get(&endpoint.network).unwrap().clone();
        let mut lease = host.engine.managers.dhcp.lease(&endpoint.id).unwrap().lease.clone();
        lease.since = Timestamp(host.now().0 - seconds * 1000);
        saved_leases::save(&host.engine.cx, &network, &endpoint.id, &lease, None).unwrap();
        server.lock().unwrap().received.clear();
        host.restart();
        until("the lease is resumed", || {
            let held = host.engine.managers.dhcp.lease(&endpoint.id).unwrap();
            held.before.is_none()
                && host.now().0.saturating_sub(held.lease.since.0) < u64::from(lease.renew_after) * 1000
        });
        server.lock().unwrap().received.clone()
    }

    /// The client requests its previous address without a DHCPDISCOVER (INIT-REBOOT, RFC 2131 section 3.2).
    #[test]
    fn leases_are_resumed_after_daemon_restart() {
        let (mut host, endpoint, server) = leased_on(TestHost::with_threads());
        server.lock().unwrap().seconds = 400;
        renew_at_age(&host, &endpoint, 1801);
        assert_eq!(restart_at_lease_age(&mut host, &endpoint, &server, 140), []);
        assert_eq!(restart_at_lease_age(&mut host, &endpoint, &server, 201), [MessageType::Request]);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
        // The endpoint is renumbered if its address was reassigned, whether or not the lease had expired.
        for (other, (seconds, address)) in [(201, "10.9.0.101/24"), (500, "10.9.0.102/24")].into_iter().enumerate() {
            let own = host.engine.managers.dhcp.lease(&endpoint.id).unwrap().lease.address.addr();
            let mut known = server.lock().unwrap();
            known.leases.retain(|_, leased| *leased != own);
            known.leases.insert(vec![other as u8], own);
            drop(known);
            restart_at_lease_age(&mut host, &endpoint, &server, seconds);
            assert_eq!(host.addresses(&endpoint), [address]);
        }
        assert!(host.audit().is_empty());
    }
}
