//! Creates networks, and plans their creation for dry runs.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use dhcp::Outcome;
use model::view::{DryRun, NetworkCreated};
use model::{EndpointId, ErrorCode, Network, NetworkId, NetworkSpec, Resolved};
use plan::LinkPlan;

use crate::addresses::allocate;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::interfaces::{guards, lan};
use crate::managers::dhcp::acquire::Discovery;
use crate::managers::dhcp::{acquire, subnet};
use crate::managers::host_access;
use crate::managers::host_access::own_address;
use crate::managers::overlay::limits;
use crate::managers::set::Managers;
use crate::networks::draft::Draft;
use crate::networks::{bridge_vlan, default_subnet, dismantle, draft, inspect, local_parent, parent};
use crate::records::intent::{Intent, Subject};
use crate::registry::phase::Phase;
use crate::registry::{Registry, reference};
use crate::request::EndpointRequest;
use crate::{Error, addresses, schema, system};

/// The maximum number of retries after a write conflict on the shared store.
const MAX_RETRIES: u32 = 64;
const RETRY_DELAY: Duration = Duration::from_millis(10);
/// How many times to wait [`RETRY_DELAY`] for the removal of a network that has the requested name.
const MAX_REMOVAL_WAITS: u32 = 300;

/// Creates a network and any parent interfaces that it needs.
pub(crate) fn create_network(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
    model::option::reject_runtime_options(&spec.options)?;
    await_removal(cx, &spec.name);

    let mut retries = 0;
    loop {
        match try_create(cx, managers, spec) {
            Err(error) if retries < MAX_RETRIES && lost_network_race(cx, &error) => {
                retries += 1;
                std::thread::sleep(RETRY_DELAY);
                await_postponed_networks(cx);
            }
            result => return result.map_err(|error| cx.records.map_store_error(&spec.name, error)),
        }
    }
}

/// Waits while a network called `name` is being removed. After `network rm` has returned on another host, this one may
/// still be deleting its own interfaces and rules.
fn await_removal(cx: &Context, name: &str) {
    for _ in 0..MAX_REMOVAL_WAITS {
        if !cx.registry.lock().networks.is_leaving(name) {
            return;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Waits until the registry has loaded the remote networks that conflicted with the failed attempt. Retrying sooner
/// would block them again.
fn await_postponed_networks(cx: &Context) {
    for _ in 0..MAX_RETRIES {
        if cx.registry.lock().sync.postponed_networks.is_empty() || cx.threads.is_stopping() {
            return;
        }
        std::thread::sleep(RETRY_DELAY);
    }
}

/// Returns whether `error` means that another host allocated a subnet or VNI concurrently.
fn lost_network_race(cx: &Context, error: &Error) -> bool {
    cx.records.contended_key(error).is_some_and(|key| key == schema::ADDRESS_SPACE || key.starts_with(schema::VNIS))
}

fn try_create(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
    let (mut spec, mut resolved) = default_subnet::resolve_on_host(cx, spec)?;
    managers.wireguard.resolve_encryption(cx, &mut spec, &mut resolved)?;
    cx.records.require_store(&spec.name)?;
    let discovered = if resolved.learns_ipv4() { discover(cx, &mut resolved)? } else { None };
    let discovered = discovered.map(|discovery| discovery.outcome);

    let id = resolved.settings.network_id(system::entropy()?);
    let _guard =
        cx.locks.take(parent::parent_locks(cx, &resolved.parent).into_iter().chain([Lock::Network(id.clone())]));
    let draft = draft_network(cx, id, &spec, resolved)?;
    if let Err(error) = apply_draft(cx, managers, &draft) {
        if let Err(undo) = dismantle::teardown_network(cx, managers, &draft.network, &draft.new_parents) {
            tracing::error!(network = %draft.network.name, error = %undo, "failed to roll back network creation");
        }
        return Err(map_name_conflict(&draft.network, error));
    }

    let network = &draft.network;
    cx.registry.lock().networks.enter(&network.id, Phase::Ready);
    let attributes = [
        ("driver", network.settings.driver.kind().to_string()),
        ("parent", reference::display_or_empty(network.parent.as_ref())),
    ];
    cx.events.emit(EventKind::NETWORK_CREATE, network.id.as_str(), network.name.as_str(), &attributes);

    managers.probe.schedule_probes(cx, network);
    if let Some(Outcome::Lease(offer)) = &discovered {
        managers.dhcp.remember_offer(cx, &network.id, offer);
    }
    if let Some(Outcome::TimedOut(None)) = discovered
        && let Some(lan) = lan::lan_interface(cx, network)
    {
        managers.dhcp.report_silence(cx, network, &lan);
    }
    let mut warnings = [draft.warnings.clone(), limits::current_mtu_warnings(cx, network)].concat();
    warnings.extend(managers.overlay_access.join_new_network(cx, network));
    Ok(NetworkCreated { id: network.id.clone(), warnings })
}

/// Converts a store conflict on the network's name into an "already exists" error.
fn map_name_conflict(network: &Network, error: Error) -> Error {
    match error.conflicting_key() {
        Some(key) if key == schema::network_name_key(network) => {
            Error::Conflict(ErrorCode::NetworkExists, format!("network {} already exists", network.name))
        }
        _ => error,
    }
}

/// Returns the commands, subnets and warnings that [`create_network`] would produce, without creating anything.
pub(crate) fn plan_network(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<DryRun, Error> {
    let (mut spec, mut resolved) = default_subnet::resolve_on_host(cx, spec)?;
    managers.wireguard.resolve_encryption(cx, &mut spec, &mut resolved)?;
    if resolved.settings.dhcp {
        // A parent that does not support the driver cannot carry its DHCP request either.
        scratch_draft(cx, &spec, resolved.clone())?;
    }
    let (offered_ip, silence) = match discover(cx, &mut resolved)? {
        Some(Discovery { outcome: Outcome::Lease(offer), .. }) => (Some(offer.address.addr()), None),
        Some(Discovery { silence, .. }) => (None, silence),
        None => (None, None),
    };

    let (mut scratch, draft) = scratch_draft(cx, &spec, resolved)?;
    managers.overlay.require_usable_mtu(cx, &draft.network)?;
    let mut own = Vec::new();
    if host_access::joins_at_creation(cx, &draft.network) {
        let families = own_address::needed_families(cx, &draft.network)?;
        let named = own_address::named(cx, &draft.network);
        own = host_access::addresses::choose(&mut scratch, &draft.network, &families, &named, &[])?;
        for &address in &own {
            addresses::host_claims::acquire(&mut scratch, &draft.network, address);
        }
    }

    let mut commands = Vec::new();
    for parent in &draft.new_parents {
        commands.extend(creation_commands(&plan::provisioned(parent), None));
        commands.extend(bridge_vlan::missing_command(cx, parent)?);
    }
    if let Some(plan) = host_access::link::plan_new_link(cx, &draft.network, &own)? {
        commands.push("# while the network has containers:".to_owned());
        commands.extend(creation_commands(&plan, None));
    }
    commands.extend(sample_endpoint(cx, managers, &mut scratch, &draft.network, &own, offered_ip)?);

    let warnings = [draft.warnings, limits::current_mtu_warnings(cx, &draft.network)].concat();
    let parent = reference::display_or_empty(draft.network.parent.as_ref());
    let dhcp_problem = silence.map(|problem| problem.into_finding(model::Subject::Network, &draft.network.name));
    Ok(DryRun { commands, subnets: draft.network.subnets, parent, dhcp_problem, warnings })
}

/// Drafts a network in a copy of the registry, and returns both.
fn scratch_draft(cx: &Context, spec: &NetworkSpec, resolved: Resolved) -> Result<(Registry, Draft), Error> {
    let host = inspect::inspect_host(cx, NetworkId::from_entropy(system::entropy()?), spec, &resolved)?;
    let mut scratch = cx.registry.lock().clone();
    let draft = draft::build_draft(&mut scratch, &*cx.records, host, resolved, spec)?;
    Ok((scratch, draft))
}

/// Returns the commands that create a link in the namespace `netns`, or on the host.
fn creation_commands(plan: &LinkPlan, netns: Option<&str>) -> Vec<String> {
    plan::commands(&plan::delta(plan, None), &plan.link, netns)
}

pub(crate) fn draft_network(
    cx: &Context,
    id: NetworkId,
    spec: &NetworkSpec,
    resolved: Resolved,
) -> Result<Draft, Error> {
    let host = inspect::inspect_host(cx, id, spec, &resolved)?;
    let mut registry = cx.registry.lock();
    let draft = draft::build_draft(&mut registry, &*cx.records, host, resolved, spec)?;
    registry.add_parents(&draft.new_parents);
    Ok(draft)
}

fn apply_draft(cx: &Context, managers: &Managers, draft: &Draft) -> Result<(), Error> {
    managers.overlay.require_usable_mtu(cx, &draft.network)?;
    managers.policy.on_network_created();
    cx.intents.write(&Intent::network(&draft.network, &draft.new_parents))?;
    if draft.network.requested_parent().is_auto() {
        local_parent::remember(cx, &draft.network, draft.parent.clone())?;
    }

    let pending = cx.records.submit_network(&draft.network, &draft.new_parents, draft.space_revision)?;
    let created = provision_parents(cx, draft);
    let committed = pending.wait();
    if let Err(error) = &committed {
        cx.records.report_failure(error);
    }
    created?;

    let revision = committed.map_err(Error::store("record network", &draft.network.name))?.revision;
    cx.records.confirm_network(&draft.network, revision);
    managers.host_access.join_new_network(cx, &draft.network)?;
    cx.intents.clear(Subject::Network(draft.network.id.clone()))
}

fn provision_parents(cx: &Context, draft: &Draft) -> Result<(), Error> {
    parent::create_parents(cx, &draft.network, &draft.new_parents)?;
    parent::raise_parent_mtus(cx, &draft.network)
}

/// Returns the commands that would attach the network's first endpoint to a placeholder sandbox.
fn sample_endpoint(
    cx: &Context,
    managers: &Managers,
    scratch: &mut Registry,
    network: &Network,
    host_addresses: &[IpAddr],
    ip: Option<Ipv4Addr>,
) -> Result<Vec<String>, Error> {
    const SANDBOX: &str = "SANDBOX";
    const GUARD: &str = "GUARD";

    let request = EndpointRequest { ip, ..EndpointRequest::default() };
    let ep_iface = allocate::claim(scratch, network, &request, None, system::entropy()?)?;
    let namespace = model::NamespaceId::default();
    let attachment = model::Attachment { path: SANDBOX.into(), namespace, process: None, sandbox: None };
    let id = EndpointId::from_entropy(system::entropy()?);
    let name = network.name.clone();
    let endpoint = EndpointRequest::default().into_endpoint(id, name, network, cx, ep_iface, attachment);

    let mut commands = vec![format!("# for each container (the first one is shown, in namespace {SANDBOX}):")];
    if network.settings.driver.is_overlay() {
        commands = managers.overlay.dry_run_commands(cx, network, &endpoint, host_addresses, SANDBOX)?;
    } else if let Some([uplink, port]) = guards::guard_links(cx, network, &endpoint) {
        let interface = plan::guard::endpoint(network, &endpoint, (GUARD.into(), Default::default()), uplink.link.mtu);
        commands.push(format!("ip netns add {GUARD}"));
        commands.extend(creation_commands(&uplink, Some(GUARD)));
        commands.extend(creation_commands(&interface, Some(SANDBOX)));
        commands.extend(creation_commands(&port, Some(GUARD)));
        commands.push("# a BPF filter forwards frames between the two interfaces of the guard".to_owned());
    } else {
        commands.extend(creation_commands(&plan::endpoint(network, &endpoint), Some(SANDBOX)));
    }

    if let Some(plan) = plan::dns::link(network, &cx.this_host.id, &[&endpoint], None) {
        let netns = plan::overlay::namespace_name(network);
        commands.extend(["# for the DNS server:".to_owned(), format!("ip netns add {netns}")]);
        commands.extend(creation_commands(&plan, Some(netns)));
    }
    Ok(commands)
}

/// Looks for a new network's DHCP server, and adds its subnet if none was given. Otherwise, the first lease adds it.
fn discover(cx: &Context, resolved: &mut Resolved) -> Result<Option<Discovery>, Error> {
    let discovery = acquire::discover_offer(cx, resolved)?;
    if let Some(Discovery { outcome: Outcome::Lease(offer), .. }) = &discovery
        && resolved.learns_ipv4()
    {
        let subnet = subnet::subnet_from_offer(&cx.registry.lock(), offer);
        resolved.warnings.push(format!("using subnet {} from DHCP server {}", subnet.prefix, offer.server));
        resolved.subnets.insert(0, subnet);
    }
    Ok(discovery)
}
