//! Leases are renewed by a thread, and resumed at the start: traffic does not depend on it for as long as they last.
//! A container keeps its address while no server answers, even when its lease ends; `check` and the events tell of it.
//! Where a server gives it another one, it gets that ([`crate::managers::dhcp::renumber`]).

use crate::context::Context;
use crate::events::Notice;
use crate::host::lan::lan_place;
use crate::managers::dhcp::DhcpManager;
use crate::managers::dhcp::acquire::{keep_lease, release_lease};
use crate::managers::dhcp::client::{in_words, new_exchange, talk};
use crate::managers::dhcp::ipv6_autoconf::load_leases6;
use crate::managers::dhcp::keys::{LEASES, parse_lease_key};
use crate::managers::dhcp::lease::{HeldLease, LeaseRecord, MINUTE};
use crate::managers::dhcp::renumber::{change_lease, finish_change};
use crate::managers::dhcp::subnet::bound;
use crate::registry::Registry;
use crate::schema::access::commit_to;
use crate::system::now;
use crate::{Error, schema};
use dhcp::{Goal, Outcome};
use model::{Endpoint, EndpointId, FindingCode, Lease, Network, NetworkId, Problem};
use std::collections::BTreeSet;
use std::time::Duration;
use store::Txn;

/// How long a server may take to renew a lease: it need not look whether the address is free. An endpoint can't be
/// detached meanwhile.
const PATIENCE: Duration = Duration::from_secs(2);
/// How long it may take to give another one. dnsmasq looks for three seconds whether somebody has it.
const LONGER: Duration = Duration::from_secs(6);

/// At the start: this host's leases, each with its endpoint. What an attach that was cut short has left is given
/// back.
pub(super) fn load_leases(manager: &DhcpManager, cx: &Context) -> Result<(), Error> {
    for entry in cx.local.list(LEASES).map_err(Error::store("list", LEASES))?.0 {
        let Some((network, endpoint)) = parse_lease_key(&entry.key) else { continue };
        let LeaseRecord { lease, before } = schema::read(&entry.key, &entry.value)?;
        let network = {
            let mut registry = cx.registry.lock();
            if registry.endpoints.contains_key(&endpoint) {
                let before = before.filter(|before| has_both(&mut registry, &endpoint, before));
                let held = match before {
                    Some(before) => HeldLease::replacing(before, lease),
                    None => HeldLease::new(lease),
                };
                manager.set_lease(&endpoint, held);
                continue;
            }
            if registry.may_be_skipped(&network, &endpoint) {
                continue;
            }
            registry.networks.get(&network).cloned()
        };
        match network {
            Some(network) => release_lease(manager, cx, &network, &endpoint)?,
            None => commit_to(&*cx.local, "delete the lease for", lease.address, Txn::new().delete(entry.key))?,
        }
    }
    load_leases6(manager, cx)
}

/// Renews the leases whose time has come. Returns how long there is nothing to do.
pub(super) fn renew_leases(manager: &DhcpManager, cx: &Context) -> Duration {
    // A server that is silent is asked for one endpoint at a time.
    let mut silent: BTreeSet<NetworkId> = BTreeSet::new();
    for (id, network) in due_leases(manager, cx) {
        if cx.threads.is_stopping() || silent.contains(&network) {
            continue;
        }
        // One that is changing now has its turn later.
        let Some(_guard) = cx.locks.try_endpoint(&id) else { continue };
        if !renew_lease(manager, cx, &id) {
            silent.insert(network);
        }
    }
    let now = now();
    let next = manager.leased(&cx.registry.lock()).iter().filter_map(|(_, held)| held.next).min();
    let pause = next.map_or(MINUTE, |next| Duration::from_millis(next.0.saturating_sub(now.0)));
    pause.clamp(Duration::from_secs(1), MINUTE)
}

/// The endpoints whose leases are to be renewed, the most urgent first.
fn due_leases(manager: &DhcpManager, cx: &Context) -> Vec<(EndpointId, NetworkId)> {
    let now = now();
    let registry = cx.registry.lock();
    let settled = |e: &Endpoint| !registry.endpoints.is_changing(&e.id);
    let mut due: Vec<_> =
        manager.leased(&registry).into_iter().filter(|(e, held)| held.is_due(now) && settled(e)).collect();
    due.sort_by_key(|(_, held)| held.next);
    due.into_iter().map(|(endpoint, _)| (endpoint.id.clone(), endpoint.network.clone())).collect()
}

/// Asks for more time for an endpoint's address. False: nobody answered.
fn renew_lease(manager: &DhcpManager, cx: &Context, id: &EndpointId) -> bool {
    let found = cx.registry.lock().endpoint_with_network(id);
    let Some(((network, endpoint), held)) = found.zip(manager.lease(id)) else { return true };
    let (answered, renewed) = match &held.before {
        // What is left of a change comes first.
        Some(before) => {
            let finished = finish_change(manager, cx, &network, &endpoint, before, &held.lease, true);
            (true, finished.map(|()| held.lease.clone()))
        }
        None => {
            let outcome = ask_for_more(cx, &network, &held);
            let answered = !matches!(outcome, Ok(Outcome::TimedOut(None)) | Err(_));
            (answered, outcome.and_then(|outcome| judge(manager, cx, &network, &endpoint, &held, outcome)))
        }
    };
    let next = match renewed {
        Ok(lease) => {
            tracing::debug!(endpoint = %endpoint.name, address = %lease.address, "DHCP lease renewed");
            if let Err(error) = keep_lease(cx, &network, id, &lease, None) {
                // The server has it all the same: the next start asks it again.
                tracing::warn!(%error, "failed to save the renewed DHCP lease");
            }
            HeldLease::new(lease)
        }
        Err(error) => {
            let now = now();
            // A change of the address may have been begun.
            let mut next = manager.lease(id).unwrap_or_else(|| held.clone());
            let over = held.lease.expires_at().filter(|end| *end <= now);
            tracing::info!(endpoint = %endpoint.name, %error, "failed to renew the DHCP lease");
            next.trouble = match (answered, over) {
                (true, _) => Some(Problem::new(FindingCode::DhcpRenewalFailed, error)),
                (false, Some(end)) => Some(Problem::new(
                    FindingCode::DhcpLeaseExpired,
                    format!("DHCP lease for {} expired at {end}: {error}", held.lease.address),
                )),
                (false, None) => held.trouble.clone(),
            };
            next.postpone(now);
            next
        }
    };
    if next.trouble != held.trouble {
        let (notice, reason) = match &next.trouble {
            Some(trouble) => (Notice::EndpointDegraded, trouble.clone().into_attributes()),
            None => (Notice::EndpointReady, Vec::new()),
        };
        cx.events.emit(notice, id.as_str(), endpoint.name.as_str(), &reason);
    }
    manager.set_lease(id, next);
    answered
}

fn ask_for_more(cx: &Context, network: &Network, held: &HeldLease) -> Result<Outcome, Error> {
    let Some(place) = lan_place(cx, network) else { return Ok(Outcome::TimedOut(None)) };
    let address = held.lease.address.addr();
    let ask = |goal| {
        let patience = if matches!(goal, Goal::Extend(_)) { PATIENCE } else { LONGER };
        let exchange = new_exchange(held.lease.client.clone(), goal, patience)?;
        talk(cx, &place, bound(exchange, network, Some(address)))
    };
    let obtain = Goal::Obtain(Some(address));
    if held.is_late(now()) || held.trouble.is_some() {
        return ask(obtain);
    }
    match ask(Goal::Extend(address))? {
        // A server that has lost its records may well give the address again.
        Outcome::Rejected { .. } => ask(obtain),
        outcome => Ok(outcome),
    }
}

/// The renewed lease, or another one that the endpoint has by now.
fn judge(
    manager: &DhcpManager,
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    held: &HeldLease,
    outcome: Outcome,
) -> Result<Lease, Error> {
    let reason = match (outcome, lan_place(cx, network)) {
        (Outcome::Lease(lease), _) if lease.address == held.lease.address => return Ok(lease),
        (Outcome::Lease(other), Some(lan)) => {
            return change_lease(manager, cx, network, endpoint, &lan, &held.lease, other);
        }
        (failed, Some(place)) => in_words(&failed, &place.parent),
        (_, None) => "the network no longer has a parent interface".into(),
    };
    Err(Error::NoLease { network: network.name.to_string(), reason })
}

/// At the start: whether an endpoint may still have the address of an earlier lease besides its own. It is kept from
/// others then.
fn has_both(registry: &mut Registry, endpoint: &EndpointId, before: &Lease) -> bool {
    let address = before.address.addr();
    let Some(endpoint) = registry.endpoints.get(endpoint).cloned() else { return false };
    let Some(network) = registry.networks.get(&endpoint.network).cloned() else { return false };
    if endpoint.ep_iface.addr.is_some_and(|own| own.addr() == address) {
        return true;
    }
    // Another one's: the change was over.
    if !registry.holders(&network, address.into()).is_empty() {
        return false;
    }
    registry.addresses.forget_others_claim(&schema::claim_key(&network, address.into()));
    registry.addresses.plan_mut().replay(&network.name, address.into()).is_ok()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::ops::view::objects::endpoint_view;
    use crate::test_host::TestHost;
    use dhcp::fake::{MessageType, Server};
    use model::Timestamp;
    use model::view::Health;
    use std::sync::{Arc, Mutex};
    use testkit::until;

    /// A host with an endpoint whose address is leased, and the server.
    pub(crate) fn leased() -> (TestHost, Endpoint, Arc<Mutex<Server>>) {
        let host = TestHost::new();
        let pool = (100..103).map(|last| [10, 9, 0, last].into());
        let server = Arc::new(Mutex::new(Server::new("10.9.0.1/24".parse().unwrap(), pool)));
        let behind = Arc::clone(&server);
        host.kernel.add_machine(&"eth0".parse().unwrap(), move |frame| behind.lock().unwrap().respond(frame));
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dhcp", "true")]);
        let endpoint = host.attach(&network, "web");
        (host, endpoint, server)
    }

    /// What becomes of the lease so many seconds after it was given.
    pub(crate) fn after(host: &TestHost, endpoint: &Endpoint, seconds: u64) -> (Lease, Option<Problem>) {
        let mine = host.engine.cx.locks.endpoint(&endpoint.id);
        let mut held = host.engine.managers.dhcp.lease(&endpoint.id).unwrap().clone();
        held.lease.since = Timestamp(now().0 - seconds * 1000);
        held.next = HeldLease::new(held.lease.clone()).next;
        host.engine.managers.dhcp.set_lease(&endpoint.id, held);
        drop(mine);
        renew_leases(&host.engine.managers.dhcp, &host.engine.cx);
        let view = endpoint_view(&host.engine.cx, &host.engine.managers, &endpoint.id).unwrap();
        let reason = match view.health {
            Health::Degraded { code, reason, hint } => Some(Problem { code, reason, hint }),
            Health::Ready => None,
        };
        (view.lease.unwrap(), reason)
    }

    #[test]
    fn a_lease_is_renewed_when_half_of_it_is_over() {
        let (host, endpoint, server) = leased();
        let age = |lease: &Lease| (now().0 - lease.since.0) / 1000;
        assert_eq!(age(&after(&host, &endpoint, 1700).0), 1700);
        assert_eq!(age(&after(&host, &endpoint, 1801).0), 0);
        // A server that has lost its records gives the address again, and so does any after the end.
        server.lock().unwrap().leases.clear();
        let (lease, trouble) = after(&host, &endpoint, 1801);
        assert_eq!((age(&lease), trouble), (0, None));
        server.lock().unwrap().leases.clear();
        assert_eq!(age(&after(&host, &endpoint, 4000).0), 0);
        assert_eq!(server.lock().unwrap().leases.len(), 1);
    }

    #[test]
    fn a_silent_server_is_told_of_when_the_lease_is_over() {
        let (host, endpoint, server) = leased();
        server.lock().unwrap().silent = true;
        assert_eq!(after(&host, &endpoint, 3500).1, None);
        let trouble = after(&host, &endpoint, 3601).1.unwrap();
        assert_eq!(trouble.code, FindingCode::DhcpLeaseExpired);
        assert!(trouble.reason.contains("10.9.0.100/24"), "{trouble:?}");
        let is_told = || host.engine.check().unwrap().iter().any(|finding| finding.code == trouble.code);
        assert!(is_told());
        // Also of one that Docker has.
        let handoff = model::Handoff {
            endpoint: endpoint.id.clone(),
            network: "d".repeat(64),
            stage: model::Stage::Live,
            sandbox: None,
            attachment: Some(endpoint.attachment.clone()),
            leased: false,
            since: now(),
        };
        host.engine.cx.registry.lock().runtimes.put_handoff(handoff);
        assert!(is_told());
        host.engine.cx.registry.lock().runtimes.remove_handoff(&endpoint.id);
        server.lock().unwrap().silent = false;
        assert_eq!(after(&host, &endpoint, 3700).1, None);
    }
    /// Restarts the daemon when the lease is so many seconds old. What the server has heard until the lease was young.
    fn away_for(
        host: &mut TestHost,
        endpoint: &Endpoint,
        server: &Arc<Mutex<Server>>,
        seconds: u64,
    ) -> Vec<MessageType> {
        let network = host.engine.cx.registry.lock().networks.get(&endpoint.network).unwrap().clone();
        let mut lease = host.engine.managers.dhcp.lease(&endpoint.id).unwrap().lease.clone();
        lease.since = Timestamp(now().0 - seconds * 1000);
        keep_lease(&host.engine.cx, &network, &endpoint.id, &lease, None).unwrap();
        server.lock().unwrap().received.clear();
        host.restart();
        until("the lease is resumed", || {
            let held = host.engine.managers.dhcp.lease(&endpoint.id).unwrap();
            held.before.is_none() && now().0 - held.lease.since.0 < u64::from(lease.renew_after) * 1000
        });
        server.lock().unwrap().received.clone()
    }

    /// RFC 2131 section 3.2: the client's address is asked for again (INIT-REBOOT), without a search for servers.
    #[test]
    fn a_daemon_that_was_away_resumes_its_leases() {
        let (mut host, endpoint, server) = leased();
        server.lock().unwrap().seconds = 120;
        after(&host, &endpoint, 1801);
        assert_eq!(away_for(&mut host, &endpoint, &server, 59), []);
        assert_eq!(away_for(&mut host, &endpoint, &server, 61), [MessageType::Request]);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24"]);
        // Somebody else has the address by then, whether the lease has ended or not.
        for (other, (seconds, address)) in [(61, "10.9.0.101/24"), (500, "10.9.0.102/24")].into_iter().enumerate() {
            let own = host.engine.managers.dhcp.lease(&endpoint.id).unwrap().lease.address.addr();
            let mut known = server.lock().unwrap();
            known.leases.retain(|_, leased| *leased != own);
            known.leases.insert(vec![other as u8], own);
            drop(known);
            away_for(&mut host, &endpoint, &server, seconds);
            assert_eq!(host.addresses(&endpoint), [address]);
        }
        assert!(host.engine.check().unwrap().is_empty());
    }
}
