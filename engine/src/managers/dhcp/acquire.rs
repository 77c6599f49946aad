//! Obtains DHCPv4 leases.
//!
//! The daemon requests a lease before the endpoint's interface exists, so the interface comes up fully configured and
//! no socket is needed inside the sandbox. IPAM treats a leased address as a static one. The lease is saved in the
//! local store (`lease/<nid>/<eid>/`) before the address is used, and deleted when the endpoint is detached.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use dhcp::{Goal, Outcome};
use kernel::{LanInterface, Netns};
use ledger::Holder;
use model::{
    Attachment, Driver, EndpointId, FindingCode, Lease, LeaseClient, MacAddr, Name, Network, Parent, Problem, Resolved,
    VlanStep,
};
use plan::LinkInfo;
use store::Txn;

use crate::context::{Context, system};
use crate::diagnosis::mac_filter;
use crate::endpoints::request;
use crate::endpoints::request::EndpointRequest;
use crate::interfaces::{lan, namespaces};
use crate::managers::board::test_names;
use crate::managers::dhcp::client::DISCOVER_TIMEOUT;
use crate::managers::dhcp::last_lease::LastLease;
use crate::managers::dhcp::lease::{HeldLease, LeaseRecord, MAX_SLEEP};
use crate::managers::dhcp::resume::MIN_TIMEOUT;
use crate::managers::dhcp::{DhcpManager, client, last_lease, lease_keys, release, resume, routes, subnet};
use crate::schema::access;
use crate::{Error, schema};

/// Maximum number of leases to request when the offered addresses turn out to be in use.
const MAX_ATTEMPTS: usize = 3;
/// The shortest `dhcp_timeout` whose expiry suggests that the server is down. dnsmasq spends three seconds on each new
/// client, and serves one at a time.
const CONCLUSIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum MTUs in bytes for IPv4 (RFC 791 section 3.1) and IPv6 (RFC 8200 section 5).
const MIN_IPV4_MTU: u32 = 576;
const MIN_IPV6_MTU: u32 = 1280;

/// The result of asking for an offer.
pub(crate) struct Discovery {
    pub(crate) outcome: Outcome,
    /// The most likely cause, if no server responded.
    pub(crate) silence: Option<Problem>,
}

/// Asks for a DHCP offer on behalf of a network that is about to be created. The server may be a container that
/// starts later, so its absence only adds a warning to `resolved`.
///
/// Returns `None` if the network does not use DHCP, or if its parent is down or does not exist yet.
pub(crate) fn discover_offer(cx: &Context, resolved: &mut Resolved) -> Result<Option<Discovery>, Error> {
    let (Parent::Named { name: parent, .. } | Parent::Vlan(VlanStep { name: parent, .. })) = &resolved.parent else {
        return Ok(None);
    };
    if !resolved.settings.dhcp {
        return Ok(None);
    }

    let driver = resolved.settings.driver;
    let settings = &resolved.settings.dhcp_client;
    let link = cx.kernel.host_link(parent).map_err(Error::kernel("inspect parent interface", parent))?;
    let lan = lan::lan_interface_on(cx, parent.clone(), driver);
    let Some(link) = link else { return Ok(None) };
    let Ok(mac) = mac_on_lan(&resolved.name, driver, lan.mac, &link) else { return Ok(None) };

    let client = LeaseClient { vendor_class: settings.vendor_class.clone(), ..LeaseClient::new(mac, lan.mac) };
    let timeout = Duration::from_secs(settings.timeout.into()).min(DISCOVER_TIMEOUT);
    let policy = subnet::lease_policy(&resolved.settings, &[]);
    let mut exchange = client::new_exchange(client, Goal::Discover, policy, timeout)?;
    let outcome = client::run_exchange(cx, &lan, &mut exchange, &|| false)?;

    let mut silence = None;
    let reason = match &outcome {
        Outcome::Lease(_) => return Ok(Some(Discovery { outcome, silence })),
        Outcome::TimedOut(None) => {
            let problem = client::silence_problem(cx, &lan, mac_filter::find_gateway(cx, &lan.parent, &[]));
            client::describe_silence(&lan, silence.insert(problem))
        }
        _ => client::describe_failure(cx, &outcome, &lan),
    };
    resolved.warnings.push(format!("containers cannot start yet: {reason}"));
    Ok(Some(Discovery { outcome, silence }))
}

/// One client's attempt to obtain a lease during an attach.
struct Acquisition<'a> {
    cx: &'a Context,
    network: &'a Network,
    lan: &'a LanInterface,
    client: &'a LeaseClient,
    /// The ID and display name of the future endpoint.
    id: &'a EndpointId,
    name: &'a str,
    /// The namespace that is being attached.
    netns: Netns,
    /// The container, or `None` if it requests an address, which it may then take from any stopped container.
    holder: Option<Holder>,
}

impl Acquisition<'_> {
    fn ask(&self, goal: Goal, timeout: Duration) -> Result<Outcome, Error> {
        let policy = subnet::lease_policy(&self.network.settings, &self.network.subnets);
        let mut exchange = client::new_exchange(self.client.clone(), goal, policy, timeout)?;
        let outcome = client::run_exchange(self.cx, self.lan, &mut exchange, &|| self.is_canceled());
        client::report_refusals(self.cx, self.network, self.id, self.name, &exchange);
        outcome
    }

    fn is_canceled(&self) -> bool {
        // A runtime that gives up on the attach deletes the namespace.
        let Some(sandbox) = self.netns.namespace() else { return false };
        matches!(self.cx.kernel.sandbox_exists(sandbox), Ok(false))
    }

    /// Returns whether the exchange ran to its timeout without any response.
    fn is_silence(&self, outcome: &Outcome) -> bool {
        *outcome == Outcome::TimedOut(None) && !self.cx.threads.is_stopping() && !self.is_canceled()
    }
}

/// The result of a successful request for a lease.
enum Acquired {
    /// A server granted the lease. Its address may be in use.
    Granted(Box<Lease>),
    /// No server responded, so the client continues with its previous lease.
    Resumed(Box<HeldLease>),
}

impl DhcpManager {
    /// Obtains a lease for a new endpoint and copies its address, routes and MTU into `request`.
    ///
    /// If the endpoint has an `advance` lease, it keeps that identity and address. Returns `None` if the network does
    /// not use DHCP.
    pub(crate) fn obtain_lease(
        &self,
        cx: &Context,
        reference: &str,
        id: &EndpointId,
        request: &mut EndpointRequest,
        attachment: &Attachment,
        advance: Option<&HeldLease>,
    ) -> Result<Option<HeldLease>, Error> {
        let (network, name) = {
            let registry = cx.registry.lock();
            let network = registry.network(reference)?.clone();
            if !network.settings.dhcp {
                return Ok(None);
            }
            let name = request::endpoint_name(&registry, request, attachment, id)?;
            // Validate first, so that a duplicate endpoint never uses the DHCP identity of an existing one.
            request::check_request(&registry, &network, &name, request, attachment)?;
            (network, name.to_string())
        };

        let Some(mut lan) = lan::lan_interface(cx, &network) else { return Ok(None) };
        let parent = cx
            .kernel
            .host_link(&lan.parent)
            .map_err(Error::kernel("inspect parent interface", &lan.parent))?
            .ok_or_else(|| client::no_lease(&network.name, format!("parent interface {} not found", lan.parent)))?;

        request.ip = request.options.ip;
        let client = lease_client(cx, &network, &parent, &name, request, attachment, advance)?;
        if let Some(address) = request.ip {
            self.release_obstacles(cx, &network, client.id, address)?;
        }
        request.ip = request.ip.or(advance.map(|held| held.lease.address.addr()));
        // From here on, nothing releases the client's previous lease.
        self.stopped.lock().remove(&(network.id.clone(), client.id));

        // Some servers always unicast to the client's MAC address, and the NIC drops frames for unknown MAC addresses.
        lan.mac = client.mac;
        let mut held = if let Some(held) = advance
            && held.lease.client.vendor_class == client.vendor_class
        {
            held.clone()
        } else {
            let netns = namespaces::netns_of(attachment);
            let holder = request.ip.is_none().then(|| request.holder());
            let name = request.container.name.as_ref().map_or(name.as_str(), Name::as_str);
            let acquisition =
                Acquisition { cx, network: &network, lan: &lan, client: &client, id, name, netns, holder };
            self.obtain_free_lease(&acquisition, request)?
        };
        let had_foreign_routes = routes::remove_foreign_routes(cx, &network, id, attachment, &mut held.lease);
        if had_foreign_routes && routes::awaits_sandbox(cx, attachment) {
            // The renewal adds the routes that turn out to be harmless.
            held.renew_soon(system::now());
        }

        let network = match record_lease(cx, &network, id, &held.lease) {
            Ok(network) => network,
            Err(error) => {
                release::release_unless_kept(cx, &network, &held.lease)?;
                self.end_unused_lease(cx, &network, id);
                return Err(error);
            }
        };
        apply_lease(request, &network, &parent, client.id, &held.lease);
        Ok(Some(held))
    }

    /// Obtains a lease for an unused address, declining addresses that are already in use.
    fn obtain_free_lease(&self, acquisition: &Acquisition<'_>, request: &EndpointRequest) -> Result<HeldLease, Error> {
        let Acquisition { cx, network, lan, client, .. } = *acquisition;
        let mut last = last_lease::last_lease(cx, &network.id, client.id)?
            .filter(|last| request.ip.is_none_or(|ip| ip == last.lease.address.addr()));
        if let Some(last) = &mut last {
            last.lease.client = client.clone();
        }

        let mut preferred = request.ip.or(request.previous_ip);
        let mut taken = String::new();
        for _ in 0..MAX_ATTEMPTS {
            let lease = match self.request_lease(acquisition, preferred, last.take())? {
                Acquired::Granted(lease) => *lease,
                Acquired::Resumed(held) => return Ok(*held),
            };

            let network = match subnet::ensure_lease_subnet(cx, network, &lease) {
                Ok(network) => network,
                Err(error) => {
                    release::release_unless_kept(cx, network, &lease)?;
                    return Err(error);
                }
            };
            let address = IpAddr::from(lease.address.addr());
            if let Some(requested) = request.ip
                && requested != lease.address.addr()
            {
                client::send_message(cx, lan, dhcp::release(&lease, client::xid()?));
                let server = lease.server;
                return Err(client::no_lease(
                    &network.name,
                    format!(
                        "DHCP server {server} offered {address} instead of the requested {requested}; hint: request \
                         a free address in the server's pool, or one that it reserves for MAC address {}, or use a \
                         network with --subnet instead of DHCP",
                        client.id
                    ),
                ));
            }

            match self.decline_if_in_use(cx, &network, lan, &lease, acquisition.holder.as_ref())? {
                Some(reason) => taken = reason,
                None => return Ok(HeldLease::new(lease)),
            }
            // A server may offer a declined address again if the client asks for it.
            preferred = request.ip;
        }

        let reason = format!("the DHCP server only offered addresses that are already in use: {taken}");
        Err(client::no_lease(&network.name, reason))
    }

    /// Requests one lease, and falls back to the client's `last` one if no server responds.
    fn request_lease(
        &self,
        acquisition: &Acquisition<'_>,
        preferred: Option<Ipv4Addr>,
        last: Option<LastLease>,
    ) -> Result<Acquired, Error> {
        let Acquisition { cx, network, lan, .. } = *acquisition;
        let last_address = last.as_ref().map(|last| last.lease.address.addr());
        let goal = Goal::Obtain(preferred.or(last_address));

        // Docker attaches one container at a time, so only the first should wait long for a server that is down.
        let timeout = Duration::from_secs(network.settings.dhcp_client.timeout.into());
        let required_silence = last.as_ref().map(|last| resume::silence_timeout(last, timeout));
        let known_silence = self.silence(&network.id);
        let wait = required_silence.map_or(timeout, |required| required.saturating_sub(known_silence).max(MIN_TIMEOUT));
        let mut outcome = acquisition.ask(goal.clone(), wait)?;

        if let Some(last) = last
            && let Some(required_silence) = required_silence
            && acquisition.is_silence(&outcome)
        {
            self.silence.lock().insert(network.id.clone(), required_silence.max(known_silence));
            if let Some(resumed) = self.resume_lease(cx, network, last, acquisition.holder.as_ref()) {
                if known_silence.is_zero() {
                    self.report_silence(cx, network, lan);
                }
                return Ok(Acquired::Resumed(Box::new(resumed)));
            }
        }

        if wait < timeout && !matches!(outcome, Outcome::Lease(_)) {
            outcome = acquisition.ask(goal, timeout - wait)?;
        }
        // A refusal or an unusable offer also shows that a server responds.
        if outcome != Outcome::TimedOut(None) {
            self.record_response(cx, network);
        }
        if let Outcome::Lease(lease) = outcome {
            self.silence.lock().remove(&network.id);
            return Ok(Acquired::Granted(Box::new(lease)));
        }

        let reason = if acquisition.is_silence(&outcome) {
            self.report_silence(cx, network, lan)
        } else {
            client::describe_failure(cx, &outcome, lan)
        };
        Err(client::no_lease(&network.name, reason))
    }

    /// Reports a request to which no server responded, and returns the reason for an error message.
    pub(crate) fn report_silence(&self, cx: &Context, network: &Network, lan: &LanInterface) -> String {
        let problem = client::silence_problem(cx, lan, mac_filter::find_gateway(cx, &lan.parent, &network.subnets));
        let reason = client::describe_silence(lan, &problem);

        let timeout = Duration::from_secs(network.settings.dhcp_client.timeout.into());
        if problem.code == FindingCode::DhcpServerUnreachable && timeout < CONCLUSIVE_TIMEOUT {
            self.board.suspect(test_names::DHCP_SERVER, network.id.as_str());
        } else if problem.code != FindingCode::ParentNoCarrier {
            self.record_silence(cx, network, lan, problem);
        }
        reason
    }

    /// Declines `lease` if its address is in use. Returns a description of the conflict, or `None` if there is none.
    pub(super) fn decline_if_in_use(
        &self,
        cx: &Context,
        network: &Network,
        lan: &LanInterface,
        lease: &Lease,
        holder: Option<&Holder>,
    ) -> Result<Option<String>, Error> {
        let Some(taken) = self.find_conflict(cx, network, lease, holder) else { return Ok(None) };

        tracing::warn!(
            network = %network.name, address = %lease.address.addr(), server = %lease.server, reason = taken,
            "declining DHCP lease"
        );
        client::send_message(cx, lan, dhcp::decline(lease, client::xid()?));
        Ok(Some(taken))
    }

    /// Hands the lease of a new endpoint to the renewal thread.
    pub(crate) fn schedule_renewal(&self, cx: &Context, id: &EndpointId, lease: HeldLease) {
        let is_due_soon =
            lease.next.is_some_and(|next| u128::from(next.0.saturating_sub(system::now().0)) <= MAX_SLEEP.as_millis());
        let needs_thread = is_due_soon || routes::may_have_foreign_routes(&lease.lease);
        self.set_lease(id, lease);

        // The threads go through all leases, so wake them only if this one cannot wait for their next pass.
        if needs_thread
            || cx.registry.lock().endpoint_with_network(id).is_some_and(|(network, _)| network.settings.accept_ra)
        {
            cx.threads.signal.wake();
        }
    }
}

/// Chooses the DHCP identity of a new endpoint called `name`.
fn lease_client(
    cx: &Context,
    network: &Network,
    parent: &LinkInfo,
    name: &str,
    request: &EndpointRequest,
    attachment: &Attachment,
    advance: Option<&HeldLease>,
) -> Result<LeaseClient, Error> {
    let is_named = request.name.is_some() || attachment.sandbox.is_some();
    // Unnamed endpoints use the container ID, which is stable across container restarts.
    let identity = match &request.owner {
        Some(owner) if !is_named => owner.to_string(),
        _ => name.to_owned(),
    };

    // The server grants an address only to the client that holds it, so a requested one identifies the client.
    let id = advance
        .map(|held| held.lease.client.id)
        .or(request.mac)
        .or(request.ip.map(MacAddr::from_ipv4))
        .or(request.client_id)
        .unwrap_or_else(|| dhcp::stable_mac(&cx.this_host.id, &network.name, &identity));
    let mac = mac_on_lan(network.name.as_str(), network.settings.driver, id, parent)?;

    let mut hostname = client::hostname_of(&request.container);
    if hostname.is_none() && is_named {
        hostname = Some(name.to_owned());
    }
    Ok(LeaseClient { mac, id, hostname, vendor_class: client::vendor_class(network, &request.options) })
}

/// Saves a new lease, and returns the network including the lease's subnet.
fn record_lease(cx: &Context, network: &Network, id: &EndpointId, lease: &Lease) -> Result<Network, Error> {
    // Save the lease before using it, so that it can be released after a crash. That also keeps its subnet in use.
    save_lease(cx, network, id, lease, None)?;
    subnet::ensure_lease_subnet(cx, network, lease)
}

/// Copies the address, routes and MTU of `lease` into `request`.
fn apply_lease(request: &mut EndpointRequest, network: &Network, parent: &LinkInfo, client_id: MacAddr, lease: &Lease) {
    request.ip = Some(lease.address.addr());
    request.prefix = Some(lease.address.prefix_len());
    request.mac = if network.settings.driver.traits().has_own_mac { request.mac.or(Some(client_id)) } else { None };
    if request.routes.is_none() && !network.settings.internal {
        request.routes = routes::routes(network, lease);
    }

    // The kernel rejects an MTU above the parent's, and IPv6 requires a minimum MTU.
    let min_mtu = if network.ipv6() { MIN_IPV6_MTU } else { MIN_IPV4_MTU };
    request.mtu = lease.mtu.map(u32::from).filter(|mtu| (min_mtu..parent.mtu).contains(mtu));
}

/// Saves an endpoint's lease in the local store. During renumbering, `before` is the lease being replaced.
pub(super) fn save_lease(
    cx: &Context,
    network: &Network,
    id: &EndpointId,
    lease: &Lease,
    before: Option<&Lease>,
) -> Result<(), Error> {
    let record = LeaseRecord { lease: lease.clone(), before: before.cloned() };
    let txn = Txn::new().put(lease_keys::lease_key(&network.id, id), schema::json(&record));
    access::commit_to(&*cx.local, "save the lease of container", id.short(), txn)
}

/// Returns the MAC address that an endpoint uses on the wire. Fails if the parent is down.
pub(super) fn mac_on_lan(
    network: impl ToString,
    driver: Driver,
    client_id: MacAddr,
    parent: &LinkInfo,
) -> Result<MacAddr, Error> {
    if parent.up
        && let Some(mac) = parent.mac
    {
        return Ok(if driver.traits().has_own_mac { client_id } else { mac });
    }

    let name = &parent.name;
    let reason = format!("cannot reach a DHCP server because {name} is down; hint: run `ip link set {name} up`");
    Err(client::no_lease(network, reason))
}

#[cfg(test)]
mod tests {
    use model::{ErrorCode, NetworkSpec};

    use crate::testing::test_host::TestHost;

    fn dhcp_spec(options: &[(&str, &str)]) -> NetworkSpec {
        let options = options.iter().chain(&[("dhcp", "true")]).map(|&(key, value)| (key.into(), value.into()));
        NetworkSpec { name: "n".into(), driver: "macvlan".into(), options: options.collect(), ..NetworkSpec::default() }
    }

    #[test]
    fn subnet_discovery_on_mistyped_parent_fails_with_parent_not_found() {
        let host = TestHost::new();
        let named = ["eht0", "eht0.30", "eht0.100.30"].map(|parent| dhcp_spec(&[("parent", parent)]));
        let explicit = dhcp_spec(&[("parent", "lan"), ("link", "eht0"), ("vlan", "30")]);
        for spec in named.iter().chain([&explicit]) {
            for error in [host.engine.create_network(spec).unwrap_err(), host.engine.plan_network(spec).unwrap_err()] {
                assert_eq!(error.code(), ErrorCode::ParentNotFound, "{error}");
                assert!(error.to_string().contains("eht0 was not found"), "{error}");
            }
        }
    }

    #[test]
    fn dry_run_on_uncreated_vlan_succeeds() {
        let host = TestHost::new();
        let spec = dhcp_spec(&[("parent", "eth0.30")]);
        let commands = host.engine.plan_network(&spec).unwrap().commands;
        assert!(commands[0].starts_with("ip link add link eth0 name eth0.30 "), "{commands:?}");
        assert!(host.engine.networks().is_empty());
    }
}
