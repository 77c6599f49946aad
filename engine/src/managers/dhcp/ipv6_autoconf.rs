//! Obtains DHCPv6 addresses for endpoints on networks with `accept_ra`.
//!
//! The kernel configures SLAAC addresses. The daemon runs DHCPv6 if the router sets the M flag (RFC 4861 section 4.2),
//! and saves the lease in the local store (`lease6/<nid>/<eid>/`). An attach does not wait for either kind of address.

use std::collections::BTreeSet;
use std::net::Ipv6Addr;
use std::time::Duration;

use dhcp::v6;
use ipnet::{IpNet, Ipv6Net};
use kernel::Netns;
use model::{Endpoint, Lease6, LeaseClient, Network, NetworkId, Timestamp};
use plan::{LinkTag, ObservedLink, Op};
use store::Txn;

use crate::context::Context;
use crate::context::events::EventKind;
use crate::interfaces::{guards, lan, namespaces};
use crate::managers::dhcp::lease::MAX_SLEEP;
use crate::managers::dhcp::lease_keys::LEASES6;
use crate::managers::dhcp::lease6::HeldLease6;
use crate::managers::dhcp::{DhcpManager, client, hostname, lease_keys};
use crate::schema::access;
use crate::{Error, schema};

/// Timeout for a DHCPv6 exchange. It is short because the exchange blocks detaching the endpoint.
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a new endpoint is polled frequently. Router advertisements arrive within seconds (RFC 4861 section 6.3.7).
const FAST_POLL_PERIOD_MS: u64 = 30_000;
const FAST_POLL_INTERVAL: Duration = Duration::from_secs(2);

impl DhcpManager {
    /// Obtains and renews DHCPv6 leases. Returns the delay until the next pass.
    pub(super) fn renew_leases6(&self, cx: &Context) -> Duration {
        // After one timeout, skip the network's other endpoints in this pass.
        let mut silent: BTreeSet<NetworkId> = BTreeSet::new();
        for (network, endpoint) in self.start_pass6(cx) {
            if cx.threads.is_stopping() {
                break;
            }
            if !network.settings.dhcp {
                self.observe_link(cx, &endpoint);
                continue;
            }
            let Some(_guard) = cx.locks.try_endpoint(&endpoint.id) else { continue };
            self.restore_address6(cx, &endpoint);
            if silent.contains(&network.id) {
                continue;
            }

            let Some(link) = self.observe_link(cx, &endpoint) else { continue };
            let held = self.lease6(&endpoint.id);
            if held.is_none() && !link.advertised.managed {
                continue;
            }
            match self.maintain_lease6(cx, &network, &endpoint, &link, held) {
                Ok(true) => {}
                Ok(false) => {
                    silent.insert(network.id);
                }
                Err(error) => {
                    tracing::info!(endpoint = %endpoint.display_name(), %error, "failed to obtain a DHCPv6 lease");
                }
            }
        }

        self.next_pass6_delay(cx)
    }

    /// Starts a DHCPv6 pass, and returns the endpoints that it must read.
    fn start_pass6(&self, cx: &Context) -> Vec<(Network, Endpoint)> {
        // Attaches wake this thread, so most passes read only the interfaces that are new or have a lease to renew.
        let started = cx.config.clock.now();
        let is_recent = |since: Timestamp| started.0.abs_diff(since.0) < FAST_POLL_PERIOD_MS;
        let is_full_pass = self.last_full_pass6.lock().is_none_or(|since| !is_recent(since));
        if is_full_pass {
            *self.last_full_pass6.lock() = Some(started);
        }

        autoconf_endpoints(cx, |endpoint| {
            is_full_pass
                || is_recent(endpoint.created)
                || self.lease6(&endpoint.id).is_some_and(|held| held.is_due(started))
        })
    }

    /// Returns the delay until the next DHCPv6 pass, which is short while an endpoint is new.
    fn next_pass6_delay(&self, cx: &Context) -> Duration {
        let now = cx.config.clock.now();
        let registry = cx.registry.lock();
        for endpoint in registry.endpoints.values() {
            let Some(network) = registry.networks.get(&endpoint.network) else { continue };
            let uses_dhcp6 = endpoint.accepts_ra(network) && network.settings.dhcp;
            let is_new = now.0.saturating_sub(endpoint.created.0) < FAST_POLL_PERIOD_MS;
            if uses_dhcp6 && is_new {
                return FAST_POLL_INTERVAL;
            }
        }

        let Some(next) = self.next_lease6() else { return MAX_SLEEP };
        Duration::from_millis(next.0.saturating_sub(now.0)).clamp(FAST_POLL_INTERVAL, MAX_SLEEP)
    }

    /// Obtains or renews one endpoint's DHCPv6 lease. Returns `false` if no server responded.
    fn maintain_lease6(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        link: &ObservedLink,
        held: Option<HeldLease6>,
    ) -> Result<bool, Error> {
        let Some(client) = self.client6(cx, network, endpoint, link) else { return Ok(true) };
        let goal = match &held {
            // Docker before 29 reveals a container's hostname only after it has started.
            Some(held) if !held.is_due(cx.config.clock.now()) && held.lease.client.hostname == client.hostname => {
                return Ok(true);
            }
            Some(held) if held.is_doubted || held.lease.should_rebind(cx.config.clock.now()) => {
                v6::Goal::Rebind(held.lease.clone())
            }
            Some(held) => v6::Goal::Renew(held.lease.clone()),
            None => v6::Goal::Obtain,
        };
        let Some(lan) = lan::lan_interface(cx, network) else { return Ok(true) };

        let [_, xid @ ..] = client::xid()?.to_be_bytes();
        let mut exchange = v6::Exchange::new(client, goal, xid, cx.config.clock.now(), EXCHANGE_TIMEOUT);
        match client::run_exchange(cx, &lan, &mut exchange, &|| false)? {
            v6::Outcome::Lease(lease) => {
                save_lease6(cx, endpoint, &lease)?;
                let before = held.map(|held| held.lease.address);

                // Adding the address causes a kernel event, on which another thread runs `observe_link`. For a guarded
                // container, that ignores a DHCPv6 address without a lease, so hold the lock until the lease is set.
                let observing = self.observing.lock();
                assign_address6(cx, endpoint, link, before, &lease)?;
                self.set_lease6(&endpoint.id, HeldLease6::new(lease));
                drop(observing);

                self.observe_link(cx, endpoint);
                Ok(true)
            }
            v6::Outcome::Revoked => {
                if let Some(held) = held {
                    self.drop_lease6(cx, network, endpoint, link, held.lease.address)?;
                }
                Ok(true)
            }
            v6::Outcome::TimedOut(reason) => {
                let message = reason.as_deref().unwrap_or("no response from a DHCPv6 server");
                let name = endpoint.display_name();
                tracing::info!(endpoint = %name, reason = message, "failed to obtain a DHCPv6 lease");
                if let Some(held) = held {
                    self.set_lease6(&endpoint.id, held.postponed(cx.config.clock.now()));
                }
                Ok(reason.is_some())
            }
        }
    }

    /// Stops using an `address` that its server has revoked. A later pass asks for a new one.
    fn drop_lease6(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        link: &ObservedLink,
        address: Ipv6Addr,
    ) -> Result<(), Error> {
        let name = endpoint.display_name();
        let assigned = IpNet::V6(Ipv6Net::from(address));
        if link.addresses.contains(&assigned) {
            let netns = namespaces::netns_of(&endpoint.attachment);
            let failed = Error::kernel("remove an IPv6 address from container", &name);
            cx.kernel.apply(&netns, LinkTag(link.info.group), &[Op::DelAddress(assigned)]).map_err(failed)?;
        }
        guards::follow_leased_address(cx, endpoint, Some(address.into()), None)?;

        let txn = Txn::new().delete(lease_keys::lease6_key(&network.id, &endpoint.id));
        access::commit_to(&*cx.local, "delete the lease for", address, txn)?;
        self.endpoints.lock().entry(endpoint.id.clone()).or_default().lease6 = None;

        let attributes = [("network", network.name.to_string()), ("address", address.to_string())];
        cx.events.emit(EventKind::ENDPOINT_REFUSED, endpoint.id.as_str(), &name, &attributes);
        Ok(())
    }

    /// Gives a new endpoint the unexpired lease that its client had when it stopped. The address is used even if no
    /// server confirms it (RFC 8415 section 18.2.3).
    pub(super) fn resume_lease6(&self, cx: &Context, network: &Network, endpoint: &Endpoint, lease: Lease6) {
        if !endpoint.accepts_ra(network) || lease.expires_at() <= cx.config.clock.now() {
            return;
        }

        if let Err(error) = save_lease6(cx, endpoint, &lease) {
            tracing::warn!(%error, "failed to resume a DHCPv6 lease");
        }
        self.set_lease6(&endpoint.id, HeldLease6 { next: cx.config.clock.now(), ..HeldLease6::new(lease) });
        cx.threads.signal.wake();
    }

    /// Adds the leased address to an interface that is new or was recreated. The caller must hold the endpoint's lock.
    pub(super) fn restore_address6(&self, cx: &Context, endpoint: &Endpoint) {
        let Some(held) = self.lease6(&endpoint.id) else { return };
        if namespaces::netns_of(&endpoint.attachment) == Netns::Host || endpoint.disables_ipv6() {
            return;
        }

        let Some(link) = self.observe_link(cx, endpoint).filter(|link| link.info.up) else { return };
        if let Err(error) = assign_address6(cx, endpoint, &link, None, &held.lease) {
            tracing::info!(%error, "failed to restore a DHCPv6 address");
        }
    }

    /// Returns the endpoint's DHCPv6 client identity, reusing that of its IPv4 lease if it has one.
    fn client6(
        &self,
        cx: &Context,
        network: &Network,
        endpoint: &Endpoint,
        link: &ObservedLink,
    ) -> Option<LeaseClient> {
        let known = self.lease(&endpoint.id).map(|held| held.lease.client);
        // The daemon sends DHCPv6 messages from this MAC address. A container may have changed that of its interface to
        // pose as another device, so prefer the recorded one.
        let mac = endpoint.ep_iface.mac.or(link.info.mac)?;
        let known = known.unwrap_or_else(|| LeaseClient::new(mac, mac));
        // A service's name may belong to a device, and that is checked only with the IPv4 lease's server. Reuse the
        // name in that lease. Without one, fall back on the container's own name, which needs no such check.
        let local_name = known.hostname.clone().or_else(|| self.own_local_name(endpoint));
        let hostname = hostname::of_running(cx, network, endpoint, local_name).or(known.hostname);
        Some(LeaseClient { mac, hostname, ..known })
    }

    /// Loads the DHCPv6 leases at startup, and deletes any whose endpoint no longer exists.
    pub(super) fn load_leases6(&self, cx: &Context) -> Result<(), Error> {
        let (entries, _) = cx.local.list(LEASES6).map_err(Error::store("list", LEASES6))?;
        for entry in entries {
            let lease: Lease6 = schema::read(&entry.key, &entry.value)?;
            let Some((network, endpoint)) = lease_keys::parse_lease_key(&entry.key) else { continue };

            let registry = cx.registry.lock();
            if registry.endpoints.contains_key(&endpoint) {
                self.set_lease6(&endpoint, HeldLease6::new(lease));
                continue;
            }
            if registry.may_be_skipped(&network, &endpoint) || registry.sync.first_pending() {
                continue;
            }
            drop(registry);

            access::commit_to(&*cx.local, "delete the lease for", lease.address, Txn::new().delete(entry.key))?;
        }
        Ok(())
    }
}

/// Returns the local endpoints that accept router advertisements and pass `filter`, with their networks.
fn autoconf_endpoints(cx: &Context, filter: impl Fn(&Endpoint) -> bool) -> Vec<(Network, Endpoint)> {
    let registry = cx.registry.lock();
    let mut endpoints = Vec::new();
    for network in registry.ready_networks().filter(|network| network.settings.accept_ra) {
        for endpoint in registry.endpoints.on(&network.id) {
            if endpoint.accepts_ra(network)
                && filter(endpoint)
                && !registry.endpoints.is_changing(&endpoint.id)
                && namespaces::netns_of(&endpoint.attachment) != Netns::Host
            {
                endpoints.push((network.clone(), endpoint.clone()));
            }
        }
    }
    endpoints
}

fn save_lease6(cx: &Context, endpoint: &Endpoint, lease: &Lease6) -> Result<(), Error> {
    let record = Txn::new().put(lease_keys::lease6_key(&endpoint.network, &endpoint.id), schema::json(lease));
    access::commit_to(&*cx.local, "save the DHCPv6 lease of container", endpoint.display_name(), record)
}

/// Assigns the leased address to `link` and removes the previous address, `before`.
///
/// The kernel performs duplicate address detection, as RFC 8415 section 18.2.10.1 requires.
fn assign_address6(
    cx: &Context,
    endpoint: &Endpoint,
    link: &ObservedLink,
    before: Option<Ipv6Addr>,
    lease: &Lease6,
) -> Result<(), Error> {
    guards::follow_leased_address(cx, endpoint, before.map(Into::into), Some(lease.address.into()))?;

    let address = IpNet::V6(Ipv6Net::from(lease.address));
    let mut ops = Vec::new();
    if !link.addresses.contains(&address) {
        ops.push(Op::AddAddress { address, dad: true });
    }
    if let Some(before) = before
        && before != lease.address
    {
        ops.push(Op::DelAddress(IpNet::V6(Ipv6Net::from(before))));
    }

    if !ops.is_empty() {
        let failed = Error::kernel("assign an IPv6 address to container", endpoint.display_name());
        cx.kernel.apply(&namespaces::netns_of(&endpoint.attachment), LinkTag(link.info.group), &ops).map_err(failed)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use dhcp::fake;
    use dhcp::v6::fake::MessageType;
    use model::Timestamp;
    use plan::Advertised;
    use testkit::until;

    use super::*;
    use crate::testing::test_host::TestHost;
    use crate::views::objects::endpoint_view;

    /// Waits for a DHCPv6 lease, then returns the endpoint's SLAAC and DHCPv6 addresses.
    fn advertised(host: &TestHost, endpoint: &Endpoint) -> Vec<String> {
        let view = testkit::wait_for("the endpoint has a DHCPv6 lease and its address", || {
            host.engine.managers.dhcp.renew_leases6(&host.engine.cx);
            let view = endpoint_view(&host.engine.cx, &host.engine.managers, &endpoint.id).unwrap();
            // The engine's own thread may have set the lease, and not yet have read the interface again.
            let has_address = testkit::seen(&view.advertised).iter().any(|address| address.prefix_len() == 128);
            (view.lease6.is_some() && has_address).then_some(view)
        });
        view.advertised.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn dhcpv6_lease_is_obtained_when_router_sets_managed_flag() {
        let mut host = TestHost::with_threads();
        let mut ipv4 = fake::Server::new("10.9.0.1/24".parse().unwrap(), [[10, 9, 0, 100].into()]);
        let server = Arc::new(Mutex::new(v6::fake::Server::new(["fd00:1::9".parse().unwrap()])));
        let responder = Arc::clone(&server);
        let eth0 = "eth0".parse().unwrap();
        host.kernel.add_machine(&eth0, move |frame| ipv4.respond(frame));
        host.kernel.add_machine(&eth0, move |frame| responder.lock().unwrap().respond(frame));
        let network = host.network("macvlan", "n", &[("parent", "eth0"), ("dhcp", "true"), ("accept_ra", "true")]);
        let endpoint = host.attach(&network, "web");
        let slaac = vec!["fd00:1::5/64".parse().unwrap()];
        host.kernel.advertise(&Advertised { addresses: slaac.clone(), ..Advertised::default() });
        host.engine.managers.dhcp.renew_leases6(&host.engine.cx);
        assert!(server.lock().unwrap().received.is_empty());
        host.kernel.advertise(&Advertised { addresses: slaac, managed: true, has_router: true, routes: Vec::new() });
        assert_eq!(advertised(&host, &endpoint), ["fd00:1::5/64", "fd00:1::9/128"]);
        assert_eq!(host.addresses(&endpoint), ["10.9.0.100/24", "fd00:1::9/128"]);
        assert!(host.audit().is_empty());

        // The lease survives a restart and is renewed after half its lifetime.
        server.lock().unwrap().received.clear();
        host.restart();
        // Retry, because the endpoint is skipped while a background thread holds its lock.
        until!("the SLAAC address is reported", advertised(&host, &endpoint).len() == 2);
        assert!(server.lock().unwrap().received.is_empty());
        let mut lease = host.engine.managers.dhcp.lease6(&endpoint.id).unwrap().lease.clone();
        lease.since = Timestamp(lease.since.0 - 1_801_000);
        host.engine.managers.dhcp.set_lease6(&endpoint.id, HeldLease6::new(lease));
        until("the lease is renewed", || {
            host.engine.managers.dhcp.renew_leases6(&host.engine.cx);
            // The engine's own thread may have sent the request, and not yet have recorded the reply.
            let is_recorded = !host.engine.managers.dhcp.lease6(&endpoint.id).unwrap().is_due(host.now());
            is_recorded && server.lock().unwrap().received == [MessageType::Renew]
        });

        // A new prefix on the parent may come from another router.
        host.kernel.add_host_address("eth0", "fd00:2::2/64".parse().unwrap());
        until!(server.lock().unwrap().received.contains(&MessageType::Rebind));

        // The server revokes the address, and has no other one at first.
        server.lock().unwrap().pool.clear();
        until("the revoked address is removed", || {
            if let Some(held) = host.engine.managers.dhcp.lease6(&endpoint.id) {
                host.engine.managers.dhcp.set_lease6(&endpoint.id, HeldLease6 { next: host.now(), ..held });
            }
            host.engine.managers.dhcp.renew_leases6(&host.engine.cx);
            host.addresses(&endpoint) == ["10.9.0.100/24"]
        });
        server.lock().unwrap().pool.push("fd00:1::a".parse().unwrap());
        until!(advertised(&host, &endpoint) == ["fd00:1::5/64", "fd00:1::a/128"]);
        host.detach(&endpoint);
        assert!(server.lock().unwrap().leases.is_empty());
    }

    #[test]
    fn dhcpv6_address_survives_recreated_parent_and_restart_without_router() {
        let host = TestHost::with_threads();
        let mut ipv4 = fake::Server::new("10.9.0.1/24".parse().unwrap(), [[10, 9, 0, 100].into()]);
        let server = Arc::new(Mutex::new(Some(v6::fake::Server::new(["fd00:1::9".parse().unwrap()]))));
        let responder = Arc::clone(&server);
        let eth0 = "eth0".parse().unwrap();
        host.kernel.add_machine(&eth0, move |frame| ipv4.respond(frame));
        host.kernel.add_machine(&eth0, move |frame| responder.lock().unwrap().as_mut()?.respond(frame));
        host.network("macvlan", "n", &[("parent", "eth0"), ("dhcp", "true"), ("accept_ra", "true")]);
        let start = || {
            let target = model::request::Target::Path(host.kernel.add_namespace("/run/netns/web".as_ref()).path);
            let endpoint = model::request::EndpointSpec { name: "web".into(), ..Default::default() };
            let view = host.engine.connect("n", &model::request::ConnectRequest { target, endpoint, define: None });
            host.engine.cx.registry.lock().endpoints.get(&view.unwrap().id).unwrap().clone()
        };
        let has_both = |endpoint: &Endpoint| host.addresses(endpoint) == ["10.9.0.100/24", "fd00:1::9/128"];
        // A namespace that has run only once is not expected back.
        host.detach(&start());
        let first = start();
        host.kernel.advertise(&Advertised {
            addresses: Vec::new(),
            managed: true,
            has_router: true,
            routes: Vec::new(),
        });
        assert_eq!(advertised(&host, &first), ["fd00:1::9/128"]);
        host.kernel.remove_host_link("eth0");
        host.kernel.add_physical("eth0");
        until!(has_both(&first));
        host.detach(&first);
        assert_eq!(server.lock().unwrap().take().unwrap().leases.len(), 1);
        let second = start();
        until!(has_both(&second));
    }
}
