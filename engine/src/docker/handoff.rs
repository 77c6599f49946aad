//! Handles Docker's endpoint callbacks, which move a handoff through its stages: reserved, staged, live and returned.
//! Every callback is idempotent, even across a daemon restart, because Docker retries when it loses a response.
//!
//! The stage is saved in the local store (`handoff/<eid>/`) instead of the endpoint record, so joining and leaving work
//! without the shared store. It is saved before any change to the kernel.

use std::path::Path;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use kernel::Netns;
use model::view::EndpointView;
use model::{
    Attachment, Container, Endpoint, EndpointId, EndpointInterface, EndpointOptions, ErrorCode, Handoff, Ipv6Sysctl,
    LinkName, MacAddr, Name, NameKind, Network, Owner, PublishedPorts, Runtime, Stage,
};
use plan::Route;

use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::docker::{dhcp_ipam, handoff_link, link_sysctls, naming, offer, recreate_link};
use crate::endpoints::attach::{HandoffRequest, Workload, pipeline};
use crate::endpoints::{detach, driver_links, orphans, sysctls};
use crate::interfaces::namespaces::HOST;
use crate::interfaces::sandbox;
use crate::managers::set::Managers;
use crate::networks::parent;
use crate::request::EndpointRequest;
use crate::{Error, ObjectKind, persist, system};

/// A runtime's parameters for a new endpoint. The runtime has either reserved the addresses or allocated them itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RuntimeEndpoint {
    /// IPv4 address with its subnet's prefix length.
    pub addr: Option<Ipv4Net>,
    /// IPv6 address with its subnet's prefix length.
    pub addrv6: Option<Ipv6Net>,
    /// MAC address.
    pub mac: Option<MacAddr>,
    /// Requested interface name inside the sandbox.
    pub ifname: Option<LinkName>,
    /// See [`Handoff::sysctls`].
    pub sysctls: String,
    /// See [`Handoff::has_dns_servers`].
    pub has_dns_servers: bool,
    /// The ports to publish on the endpoint's own addresses.
    pub published: Vec<PublishedPorts>,
    /// The endpoint's driver options.
    pub options: EndpointOptions,
    /// The containers for which the runtime may be creating the endpoint. Empty if that is unknown.
    pub candidates: Vec<Container>,
    /// Whether the runtime itself named the only candidate.
    pub is_named: bool,
    /// Whether the labels in `options` are all that will be known about the container.
    pub identified: bool,
    /// See [`Endpoint::fingerprint`].
    pub fingerprint: u32,
    /// Whether the container that is the LAN's DHCP server is about to start, but cannot before this one has.
    pub precedes_dhcp_server: bool,
}

impl RuntimeEndpoint {
    /// Returns the IPv6 address, unless an endpoint sysctl disables IPv6. Docker then releases the address during the
    /// start, and may give it to the next container.
    fn kept_ipv6(&self) -> Option<Ipv6Net> {
        let is_released = Ipv6Sysctl::DisableIpv6.is_on(&link_sysctls::of_option(&self.sysctls));
        if is_released { None } else { self.addrv6 }
    }
}

/// A link that is ready to be moved into a sandbox, and the configuration that the runtime must apply to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinedLink {
    /// The link's name in the host's namespace.
    pub link: String,
    /// Interface name inside the sandbox, if one was requested.
    pub ifname: Option<LinkName>,
    /// Routes to add, in addition to the connected routes of the link's addresses.
    pub routes: Vec<Route>,
    /// Whether the runtime may provide its own default gateway if `routes` has no default route.
    pub allows_runtime_gateway: bool,
    /// The container's name, if it is known and the network can leave the default route to a bridge.
    pub may_use_bridge: Option<Name>,
}

pub(super) fn owner(endpoint: &str) -> Owner {
    Owner { runtime: Runtime::Docker, container: endpoint.into(), ifname: String::new() }
}

/// Creates an endpoint, and returns its addresses. `network` and `endpoint` are the runtime's IDs.
pub(crate) fn create_endpoint(
    cx: &Context,
    managers: &Managers,
    network: &str,
    endpoint: &str,
    request: &RuntimeEndpoint,
) -> Result<EndpointInterface, Error> {
    let owner = owner(endpoint);
    let _owner_guard = cx.locks.take([Lock::Owner(owner.clone())]);
    if let Some(existing) = find_by_owner(cx, &owner) {
        return match_existing(&existing, request);
    }

    let record = naming::resolved_network(cx, network)?;
    let mut workload = workload(cx, network, endpoint, request)?;
    let attached = attach_with_advance(cx, managers, &record, &mut workload);
    if let Some(address) = request.addr {
        dhcp_ipam::cancel(cx, managers, network, address.addr().into());
    }
    let attached = attached?;
    prepare_for_join(cx, managers, &owner)?;

    let mut interface = EndpointInterface { mac: attached.mac, ..EndpointInterface::default() };
    for address in attached.addresses {
        match address {
            IpNet::V4(address) => interface.addr = Some(address),
            IpNet::V6(address) => interface.addrv6 = Some(address),
        }
    }
    Ok(interface)
}

/// Creates a new endpoint's overlay namespace or its link on a parent interface, or deletes the endpoint if that fails.
///
/// The kernel may lack a module, a UDP port may be taken, or the parent may have a smaller MTU by now. Docker 29
/// survives such an error here, but if `Join` fails, it removes the network from the container.
fn prepare_for_join(cx: &Context, managers: &Managers, owner: &Owner) -> Result<(), Error> {
    let Some(id) = find_by_owner(cx, owner).map(|endpoint| endpoint.id) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);
    let Some((network, endpoint, _)) = persist::find_handoff(cx, &id) else { return Ok(()) };
    let prepared = if network.settings.driver.is_overlay() {
        managers.overlay.ensure_segment(cx, &network).map(drop)
    } else if endpoint.is_guarded(&network) {
        Ok(())
    } else {
        handoff_link::ensure_link(cx, &network, &endpoint, None).map(drop)
    };

    let Err(error) = prepared else { return Ok(()) };
    if let Err(undo) = detach::detach(cx, managers, &id) {
        tracing::warn!(endpoint = %endpoint.display_name(), error = %undo, "failed to remove an unusable endpoint");
    }
    Err(error)
}

/// Attaches `workload` with the DHCP lease that was obtained for it in advance, if any.
fn attach_with_advance(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    workload: &mut Workload,
) -> Result<EndpointView, Error> {
    dhcp_ipam::take_over_advance(cx, managers, network, workload)?;
    pipeline::attach(cx, managers, network.id.as_str(), workload).map_err(|error| dhcp_ipam::explain(workload, error))
}

/// Returns the address that a DHCP server leases to the next endpoint of the runtime's `network`.
pub(crate) fn lease_address(
    cx: &Context,
    managers: &Managers,
    network: &str,
    request: &RuntimeEndpoint,
) -> Result<Ipv4Net, Error> {
    // Nothing else identifies an unknown container, and it must not share a DHCP identity with the next one.
    let workload = workload(cx, network, EndpointId::from_entropy(system::entropy()?).as_str(), request)?;
    dhcp_ipam::advance_address(cx, managers, network, &naming::resolved_network(cx, network)?, &workload)
}

fn workload(cx: &Context, network: &str, endpoint: &str, request: &RuntimeEndpoint) -> Result<Workload, Error> {
    let name = Name::new(NameKind::Endpoint, &format!("docker-{}", endpoint.get(..12).unwrap_or(endpoint)))?;
    let assigned =
        EndpointInterface { addr: request.addr, addrv6: request.kept_ipv6(), ..EndpointInterface::default() };
    let container = if let [container] = &request.candidates[..] { container.clone() } else { Container::default() };

    Ok(Workload {
        request: EndpointRequest {
            owner: Some(owner(endpoint)),
            mac: request.mac,
            ifname: request.ifname.clone(),
            options: request.options.clone(),
            publish: request.published.clone(),
            aliases: container.name.iter().cloned().collect(),
            sysctls: link_sysctls::with_container(link_sysctls::of_option(&request.sysctls), &container),
            container,
            candidates: request.candidates.clone(),
            identified: request.identified,
            fingerprint: request.fingerprint,
            precedes_dhcp_server: request.precedes_dhcp_server,
            ..EndpointRequest::default()
        },
        namespace: host_attachment(cx),
        handoff: Some(HandoffRequest {
            network: network.into(),
            name,
            assigned,
            sysctls: request.sysctls.clone(),
            has_dns_servers: request.has_dns_servers,
            is_named: request.is_named,
            lease: None,
        }),
    })
}

/// Prepares an endpoint's link on the host, for the runtime to move into the namespace at `sandbox`.
pub(crate) fn join_endpoint(
    cx: &Context,
    managers: &Managers,
    endpoint: &str,
    sandbox: &Path,
) -> Result<JoinedLink, Error> {
    let owner = owner(endpoint);
    let _owner_guard = cx.locks.take([Lock::Owner(owner.clone())]);
    let missing = || Error::NotFound { object: ObjectKind::Endpoint, name: owner.to_string(), hint: "" };
    let existing = find_by_owner(cx, &owner).ok_or_else(missing)?;
    let record = cx.registry.lock().networks.get(&existing.network).cloned().ok_or_else(missing)?;

    // Lock order: the parent must be locked before the endpoint.
    parent::ensure_parent(cx, &record)?;
    let id = existing.id;
    let _guard = cx.locks.endpoint(&id);
    let (network, mut endpoint, handoff) = persist::find_handoff(cx, &id).ok_or_else(missing)?;

    if endpoint.attachment.path != Path::new(HOST) {
        // The endpoint left its previous sandbox without a `Leave` call.
        endpoint.attachment = host_attachment(cx);
        cx.registry.lock().endpoints.move_to(&id, endpoint.attachment.clone());
    }
    let staged = Handoff {
        stage: Stage::Staged,
        sandbox: Some(sandbox.into()),
        attachment: None,
        interface: None,
        ..handoff.clone()
    };
    adopt_sysctls(cx, managers, &network, &mut endpoint, &staged)?;
    persist::set_handoff(cx, staged)?;

    let link = match stage_for_sandbox(cx, managers, &network, &endpoint) {
        Ok(link) => link,
        Err(error) => {
            if let Err(undo) = driver_links::remove_endpoint_links(cx, managers, &network, &endpoint) {
                tracing::error!(
                    endpoint = %endpoint.display_name(), error = %undo,
                    "failed to remove partially created interfaces"
                );
            }
            persist::set_handoff(cx, Handoff { stage: Stage::Reserved, sandbox: None, attachment: None, ..handoff })?;
            return Err(error);
        }
    };

    managers.dns.redirect_on_join(cx, &id);
    let attributes = [("network", network.name.to_string()), ("sandbox", sandbox.display().to_string())];
    cx.events.emit(EventKind::ENDPOINT_CONNECT, id.as_str(), &endpoint.display_name(), &attributes);
    Ok(joined_link(cx, &network, &endpoint, sandbox, link))
}

/// Records the sysctls of the sandbox that `endpoint` joins. Before version 28, Docker creates that only later.
fn adopt_sysctls(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &mut Endpoint,
    handoff: &Handoff,
) -> Result<(), Error> {
    let Some(sandbox) = sandbox::candidate_sandboxes(cx, handoff).pop() else { return Ok(()) };
    let chosen = sysctls::for_new_link(cx, network, endpoint, &Netns::Sandbox(sandbox))
        .map_err(Error::kernel("read the sysctls of container", endpoint.display_name()))?;
    sysctls::record(cx, managers, endpoint, chosen.clone())?;
    endpoint.sysctls = chosen;
    Ok(())
}

fn stage_for_sandbox(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    endpoint: &Endpoint,
) -> Result<String, Error> {
    // The sandbox is known only now. Docker rejects an address whose subnet already contains a route.
    managers.dhcp.confine_siblings(cx, &endpoint.id)?;
    handoff_link::stage_link(cx, managers, network, endpoint)
}

/// Describes how the runtime must configure `link` in `sandbox`.
fn joined_link(cx: &Context, network: &Network, endpoint: &Endpoint, sandbox: &Path, link: String) -> JoinedLink {
    let mut routes = recreate_link::runtime_routes(network, endpoint);
    if !handoff_link::shared_routes(network, endpoint).is_empty() {
        let taken = handoff_link::routed_by_others(cx, &endpoint.id, sandbox);
        routes.retain(|route| !taken.contains(&route.destination) && !plan::multicast::is_in_local_table(route));
    }

    let allows_runtime_gateway = network.settings.driver.is_overlay() && !network.settings.internal;
    // A gateway container may be a VPN, which a bridge would bypass.
    let is_plain_lan = plan::ports::is_supported(network) && network.settings.via.is_empty();
    let may_use_bridge = endpoint.container.name.clone().filter(|_| is_plain_lan);
    JoinedLink { link, ifname: endpoint.ifname.clone(), routes, allows_runtime_gateway, may_use_bridge }
}

/// Configures the sandbox of an endpoint whose link the runtime may have moved. Ignores unknown endpoints.
pub(crate) fn sync_endpoint(cx: &Context, managers: &Managers, endpoint: &str) {
    if let Some(endpoint) = find_by_owner(cx, &owner(endpoint)) {
        handoff_link::follow_handoff(cx, managers, &endpoint.id);
    }
}

/// Records that the runtime is about to move an endpoint's link back to the host. Ignores unknown endpoints.
pub(crate) fn leave_endpoint(cx: &Context, endpoint: &str) -> Result<(), Error> {
    let owner = owner(endpoint);
    let _owner_guard = cx.locks.take([Lock::Owner(owner.clone())]);
    let Some(id) = find_by_owner(cx, &owner).map(|e| e.id) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);

    let Some((_, endpoint, handoff)) = persist::find_handoff(cx, &id) else { return Ok(()) };
    if handoff.stage != Stage::Reserved {
        persist::set_handoff(cx, Handoff { stage: Stage::Returned, ..handoff })?;
        cx.events.emit(EventKind::ENDPOINT_DISCONNECT, id.as_str(), &endpoint.display_name(), &[]);
    }
    Ok(())
}

/// Deletes a runtime's endpoint and its link, in whichever namespace the link is, even if it has no record.
pub(crate) fn delete_endpoint(cx: &Context, managers: &Managers, endpoint: &str) -> Result<(), Error> {
    let owner = owner(endpoint);
    let _owner_guard = cx.locks.take([Lock::Owner(owner.clone())]);
    let Some(id) = find_by_owner(cx, &owner).map(|e| e.id) else {
        orphans::release_returned_links(cx);
        return Ok(());
    };
    let _guard = cx.locks.endpoint(&id);

    let shared = persist::find_handoff(cx, &id)
        .filter(|(network, endpoint, _)| !handoff_link::shared_routes(network, endpoint).is_empty());
    offer::expect_release(cx, &id);
    detach::detach(cx, managers, &id)?;
    if let Some(sandbox) = shared.and_then(|(_, _, handoff)| handoff.sandbox) {
        handoff_link::restore_shared_routes(cx, &sandbox);
    }
    Ok(())
}

/// Returns the local handoff endpoint that belongs to `owner`.
pub(super) fn find_by_owner(cx: &Context, owner: &Owner) -> Option<Endpoint> {
    let registry = cx.registry.lock();
    registry
        .runtimes
        .handoffs
        .keys()
        .filter_map(|id| registry.endpoints.get(id))
        .find(|endpoint| endpoint.owner.as_ref() == Some(owner))
        .cloned()
}

/// Returns the attachment of an endpoint that is in the host's namespace instead of a sandbox.
pub(crate) fn host_attachment(cx: &Context) -> Attachment {
    Attachment { path: HOST.into(), namespace: cx.this_host.namespace.clone(), process: None, sandbox: None }
}

/// Handles a repeated create request: returns the existing endpoint's addresses, or fails if the request differs.
fn match_existing(existing: &Endpoint, request: &RuntimeEndpoint) -> Result<EndpointInterface, Error> {
    let current = &existing.ep_iface;
    let is_same_mac = request.mac.is_none_or(|mac| current.mac == Some(mac));
    let has_addresses = request.addr.is_some() || request.addrv6.is_some();
    if is_same_mac && (!has_addresses || (request.addr == current.addr && request.kept_ipv6() == current.addrv6)) {
        return Ok(current.clone());
    }

    Err(Error::Conflict(
        ErrorCode::EndpointExists,
        format!("container {} already exists with different IP addresses", existing.display_name()),
    ))
}
