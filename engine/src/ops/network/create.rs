//! Networks: making and removing.

use crate::context::Context;
use crate::events::Notice;
use crate::intent::{Intent, Subject};
use crate::locks::Lock;
use crate::managers::dhcp::acquire::ask_what_is_offered;
use crate::managers::dhcp::subnet::learnt;
use crate::managers::host_access::link::{create_host_access_link, shim_plan};
use crate::managers::overlay::limits::current_mtu_warnings;
use crate::managers::overlay::links::sample_overlay;
use crate::managers::probe::addresses::{probe_next_anew, probe_soon};
use crate::managers::set::Managers;
use crate::ops::network::draft::{Draft, settle_on};
use crate::ops::network::inspect::{inspect_host, with_real_parent};
use crate::ops::network::parent::{make_parents, parent_locks, widen_parents};
use crate::ops::network::teardown::withdraw_network;
use crate::reference::words;
use crate::registry::Registry;
use crate::registry::allocate::claim;
use crate::registry::phase::Phase;
use crate::registry::request::EndpointRequest;
use crate::system::entropy;
use crate::{Error, schema};
use model::view::{DryRun, NetworkCreated};
use model::{Endpoint, EndpointId, ErrorCode, Lease, Network, NetworkId, NetworkSpec, Resolved};
use plan::LinkPlan;
use std::net::Ipv4Addr;
use std::time::Duration;

/// How often a creation that lost a race on a shared store is tried, and the pause before the next try.
const TRIES: u32 = 64;
const RACE: Duration = Duration::from_millis(10);

/// Makes a network, and the parent that it asks for.
pub(crate) fn create_network(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
    let mut tries = 0;
    loop {
        match try_create(cx, managers, spec) {
            Err(error) if tries < TRIES && lost_network_race(cx, &error) => {
                tries += 1;
                std::thread::sleep(RACE);
                await_refused(cx);
            }
            done => return done.map_err(|error| cx.records.map_store_error(&spec.name, error)),
        }
    }
}

/// Waits for the network that was quicker: ours stood in its way here, and would again.
fn await_refused(cx: &Context) {
    for _ in 0..TRIES {
        if !cx.registry.lock().sync.has_postponed_networks() || cx.threads.is_stopping() {
            return;
        }
        std::thread::sleep(RACE);
    }
}

/// Whether another host was quicker with a subnet or a VNI: its network is known in a moment.
fn lost_network_race(cx: &Context, error: &Error) -> bool {
    let raced = |key: &str| key == schema::ADDRESS_SPACE || key.starts_with(schema::VNIS);
    cx.records.contended_key(error).is_some_and(raced)
}

fn try_create(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<NetworkCreated, Error> {
    let spec = &with_real_parent(cx, spec)?;
    let mut resolved = spec.resolve()?;
    if let Some(reason) = cx.records.outage() {
        return Err(Error::Away { network: spec.name.clone(), reason });
    }
    if resolved.learns_ipv4()
        && let Some(offer) = ask_what_is_offered(cx, &resolved)?
    {
        learn(cx, &mut resolved, &offer);
    }
    let id = NetworkId::from_entropy(entropy()?);
    let _guard = cx.locks.take(parent_locks(cx, &resolved.parent).into_iter().chain([Lock::Network(id.clone())]));
    let mut draft = draft_network(cx, id, spec, resolved)?;
    if let Err(error) = carry_out_creation(cx, managers, &mut draft) {
        if let Err(undo) = withdraw_network(cx, managers, &draft.network, &draft.make) {
            tracing::error!(network = %draft.network.name, error = %undo, "failed to roll back network creation");
        }
        return Err(name_is_taken(&draft.network, error));
    }
    let network = &draft.network;
    cx.registry.lock().networks.enter(&network.id, Phase::Ready);
    let attributes =
        [("driver", network.settings.driver.kind().to_string()), ("parent", words(network.parent.as_ref()))];
    cx.events.emit(Notice::NetworkCreate, network.id.as_str(), network.name.as_str(), &attributes);
    probe_soon(&managers.probe, cx, network);
    let warnings = [draft.warnings.clone(), current_mtu_warnings(cx, network)].concat();
    Ok(NetworkCreated { id: network.id.clone(), warnings })
}

/// A conflict on the name, in words.
fn name_is_taken(network: &Network, error: Error) -> Error {
    match error.conflicting_key() {
        Some(key) if key.starts_with("network-name/") => {
            Error::Conflict(ErrorCode::NetworkExists, format!("network {} already exists", network.name))
        }
        _ => error,
    }
}

/// What `create_network` would do.
pub(crate) fn plan_network(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<DryRun, Error> {
    let spec = &with_real_parent(cx, spec)?;
    let mut resolved = spec.resolve()?;
    let offer = ask_what_is_offered(cx, &resolved)?;
    if let Some(offer) = offer.as_ref().filter(|_| resolved.learns_ipv4()) {
        learn(cx, &mut resolved, offer);
    }
    let looked = inspect_host(cx, NetworkId::from_entropy(entropy()?), spec, &resolved)?;
    let mut rehearsal = cx.registry.lock().clone();
    let mut draft = settle_on(&mut rehearsal, &*cx.records, looked, resolved, spec)?;
    if managers.host_access.allocates_at_creation(&draft.network) {
        rehearsal.claim_shim(&mut draft.network)?;
    }
    let show = |plan: LinkPlan| plan::commands(&plan::delta(&plan, None), &plan.link, None);
    let mut commands: Vec<String> = draft.make.iter().map(plan::provisioned).flat_map(show).collect();
    commands.extend(shim_plan(&managers.host_access, cx, &draft.network).into_iter().flat_map(show));
    commands.extend(sample_endpoint(
        cx,
        managers,
        &mut rehearsal,
        &draft.network,
        offer.map(|offer| offer.address.addr()),
    )?);
    let warnings = [draft.warnings, current_mtu_warnings(cx, &draft.network)].concat();
    Ok(DryRun { commands, subnets: draft.network.subnets, warnings })
}

pub(crate) fn draft_network(
    cx: &Context,
    id: NetworkId,
    spec: &NetworkSpec,
    resolved: Resolved,
) -> Result<Draft, Error> {
    let looked = inspect_host(cx, id, spec, &resolved)?;
    let mut registry = cx.registry.lock();
    let draft = settle_on(&mut registry, &*cx.records, looked, resolved, spec)?;
    registry.add_parents(&draft.make);
    Ok(draft)
}

fn carry_out_creation(cx: &Context, managers: &Managers, draft: &mut Draft) -> Result<(), Error> {
    cx.intents.write(&Intent::network(&draft.network, &draft.make))?;
    let has_shim = managers.host_access.allocates_at_creation(&draft.network);
    if has_shim {
        // The parents come before the record, because the host's addresses are probed there.
        provide_parents(cx, draft)?;
        probe_next_anew(&managers.probe, cx, &draft.network);
        cx.registry.lock().claim_shim(&mut draft.network)?;
        cx.intents.write(&Intent::network(&draft.network, &draft.make))?;
    }
    let failed = || Error::store("record network", &draft.network.name);
    let pending = cx.records.submit_network(&draft.network, &draft.make, draft.space)?;
    let made = if has_shim {
        create_host_access_link(&managers.host_access, cx, &draft.network)
    } else {
        provide_parents(cx, draft)
    };
    let committed = pending.wait();
    if let Err(error) = &committed {
        cx.records.report_failure(error);
    }
    made?;
    let revision = committed.map_err(failed())?.revision;
    cx.records.confirm_network(&draft.network, revision);
    cx.intents.settle(Subject::Network(draft.network.id.clone()))
}

fn provide_parents(cx: &Context, draft: &Draft) -> Result<(), Error> {
    make_parents(cx, &draft.network, &draft.make)?;
    widen_parents(cx, &draft.network)
}

/// What the network's first endpoint would be, in a sandbox of that name.
fn sample_endpoint(
    cx: &Context,
    managers: &Managers,
    rehearsal: &mut Registry,
    network: &Network,
    ip: Option<Ipv4Addr>,
) -> Result<Vec<String>, Error> {
    const SANDBOX: &str = "SANDBOX";
    let ep_iface = claim(rehearsal, network, &EndpointRequest { ip, ..EndpointRequest::default() }, entropy()?)?;
    let namespace = model::NamespaceId { device: 0, inode: 0, boot: String::new() };
    let attachment = model::Attachment { path: SANDBOX.into(), namespace, process: None, sandbox: None };
    let (id, name) = (EndpointId::from_entropy(entropy()?), network.name.clone());
    let endpoint = EndpointRequest::default().into_endpoint(id, name, network, &cx.this_host, ep_iface, attachment);
    let mut commands = vec![format!("# for each endpoint (the first one is shown, in namespace {SANDBOX}):")];
    if network.settings.driver.is_overlay() {
        commands = sample_overlay(&managers.overlay, cx, network, &endpoint, SANDBOX)?;
    } else {
        let plan = plan::endpoint(network, &endpoint);
        commands.extend(plan::commands(&plan::delta(&plan, None), &plan.link, Some(SANDBOX)));
    }
    if let Some(plan) = plan::dns::link(network, &cx.this_host.id, &[&endpoint], None) {
        let place = plan::overlay::namespace_name(network);
        commands.extend(["# for the DNS server:".to_owned(), format!("ip netns add {place}")]);
        commands.extend(plan::commands(&plan::delta(&plan, None), &plan.link, Some(place)));
    }
    Ok(commands)
}

/// Gives a network to come the subnet in which a DHCP server offers addresses.
fn learn(cx: &Context, resolved: &mut Resolved, offer: &Lease) {
    let mut subnet = learnt(offer);
    let registry = cx.registry.lock();
    let has = |e: &Endpoint| e.ep_iface.addresses().any(|address| Some(address.addr()) == subnet.gateway);
    if registry.endpoints.values().chain(registry.remote.values()).any(has) {
        // Its address is no network's to keep free: each lease names it.
        subnet.gateway = None;
    }
    resolved.warnings.push(format!("using subnet {} from DHCP server {}", subnet.prefix, offer.server));
    resolved.subnets.insert(0, subnet);
}
