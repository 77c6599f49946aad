//! Runs the stages of an attach in order: prepare, acquire addresses, reserve, commit and publish.

use std::time::{Duration, Instant, SystemTime};

use kernel::LinkRef;
use model::request::{ConnectRequest, Target};
use model::view::EndpointView;
use model::{EndpointId, ErrorCode, Network, Runtime};

use crate::addresses::repeated;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::endpoints::attach::reserve::{Attempt, Reservation};
use crate::endpoints::attach::retry::{AttachFailure, Retry};
use crate::endpoints::attach::shortage::Shortage;
use crate::endpoints::attach::{Workload, commit, prepare, reserve, retry};
use crate::endpoints::failed_starts::FailedStarts;
use crate::endpoints::permission::Caller;
use crate::endpoints::{permission, reloads, target};
use crate::managers::dhcp::lease::HeldLease;
use crate::managers::set::Managers;
use crate::networks::{arrival, define};
use crate::registry::phase::Phase;
use crate::views::objects;
use crate::{Error, ObjectKind, schema, system};

/// The highest route priority value to try when a sandbox already has unmanaged default routes.
const MAX_ROUTE_PRIORITY: u32 = 8;
/// The maximum number of retries after a store or address conflict.
const MAX_RETRIES: u32 = 32;
/// How long to keep retrying after the first address conflict. A device on the LAN can forge a conflict every time.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);
/// The step by which the delay grows after each store conflict.
const BACKOFF_STEP: Duration = Duration::from_millis(5);

/// Attaches a namespace to a network.
pub(crate) fn connect_for(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    network: &str,
    request: &ConnectRequest,
) -> Result<EndpointView, Error> {
    let began = SystemTime::now();
    let result = connect(cx, managers, caller, network, request);

    if let Ok(endpoint) = &result {
        cx.restarts.record(endpoint, &request.endpoint, Instant::now());
    }
    if let Err(error) = &result
        && let Some(owner) = &request.endpoint.owner
        && owner.runtime == Runtime::Podman
        && caller.is_root()
        && !reloads::has_detached(cx, owner)
        && let Target::Path(namespace) = &request.target
    {
        let failed = FailedStarts::new(cx.intents.path(), Runtime::Podman);
        let error = error.code().annotate(&error.to_string());
        failed.insert_for_podman(&request.endpoint.container, namespace, began, &error);
    }
    result
}

fn connect(
    cx: &Context,
    managers: &Managers,
    caller: Caller,
    network: &str,
    request: &ConnectRequest,
) -> Result<EndpointView, Error> {
    if request.define.is_none() {
        // Resolve the network first, so that a user who swaps the arguments gets an error about the first one.
        arrival::await_network(cx, network);
        cx.registry.lock().network(network)?;
    }

    let attachment = target::locate(cx, &request.target)?;
    permission::authorize_target(cx, caller, &attachment)?;
    let attach_to = |network: &str| {
        let mut workload = Workload::direct(cx, &request.endpoint, attachment.clone())?;
        repeated::recognize(cx, network, &mut workload.request)?;
        attach(cx, managers, network, &workload)
    };
    let Some(definition) = &request.define else {
        return attach_to(network);
    };

    let definition = define::labeled(definition, request.endpoint.owner.as_ref().map(|owner| owner.runtime));
    let mut retries = 0;
    loop {
        // Attach by ID, because another definition can replace the network as long as it has no endpoints.
        let id = define::ensure_network(cx, managers, network, &definition)?.id;
        match attach_to(id.as_str()) {
            Err(Error::NotFound { object: ObjectKind::Network, .. }) if retries < MAX_RETRIES => retries += 1,
            result => return result,
        }
    }
}

/// Attaches `workload` to `network`, and returns the endpoint's addresses, routes and DNS settings.
pub(crate) fn attach(
    cx: &Context,
    managers: &Managers,
    network: &str,
    workload: &Workload,
) -> Result<EndpointView, Error> {
    let mut priority = 0;
    let mut retries = 0;
    let mut first_conflict = None;
    let mut shortage = Shortage::new();
    loop {
        let AttachFailure { error, retry } = match try_attach(cx, managers, network, workload, priority, &shortage) {
            Ok(view) => return Ok(view),
            Err(failed) => failed,
        };

        match retry {
            Retry::RoutePriority(next) if next <= MAX_ROUTE_PRIORITY => {
                priority = next;
                continue;
            }
            Retry::StoreConflict if retries < MAX_RETRIES => std::thread::sleep(BACKOFF_STEP * (retries + 1).min(10)),
            Retry::AddressConflict
                if retries < MAX_RETRIES
                    && first_conflict.get_or_insert_with(Instant::now).elapsed() < CONFLICT_TIMEOUT => {}
            _ => {
                shortage.relieve(cx, managers, network, error)?;
                continue;
            }
        }
        retries += 1;
    }
}

/// Runs only the stages that obtain a DHCP lease. Returns it with the ID that it is saved under, which no endpoint has.
pub(crate) fn lease_in_advance(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    workload: &Workload,
) -> Result<(EndpointId, HeldLease), Error> {
    let id = EndpointId::from_entropy(system::entropy()?);
    let mut shortage = Shortage::new();
    loop {
        let prepared = prepare::prepare(cx, managers, network.id.as_str(), workload);
        match prepared.and_then(|network| prepare::acquire_addresses(cx, managers, &network, &id, workload, &shortage))
        {
            Ok((_, Some(lease))) => return Ok((id, lease)),
            Ok((_, None)) => {
                let message = format!("network {} does not use DHCP", network.name);
                return Err(Error::Invalid(ErrorCode::Unsupported, message));
            }
            Err(error) => shortage.relieve(cx, managers, network.id.as_str(), error)?,
        }
    }
}

/// Runs every stage once. `priority` is the lowest route priority to try.
fn try_attach(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    workload: &Workload,
    priority: u32,
    shortage: &Shortage,
) -> Result<EndpointView, AttachFailure> {
    let network = prepare::prepare(cx, managers, reference, workload)?;

    // Replicas with one identity must not choose the same DHCP client identifier concurrently.
    let identity = if network.settings.dhcp { workload.request.holder().identity() } else { None };
    let _identity_guard = identity.map(|identity| cx.locks.take([Lock::Identity(network.id.clone(), identity)]));
    let id = EndpointId::on(&cx.this_host.id, system::entropy()?);
    let _guard = cx.locks.endpoint(&id);

    let (request, lease) = prepare::acquire_addresses(cx, managers, &network, &id, workload, shortage)?;
    let reservation =
        match reserve::reserve(cx, managers, &network.id, &id, workload, request, Attempt { priority, shortage }) {
            Ok(reservation) => reservation,
            Err(error) => {
                managers.dhcp.end_unused_lease(cx, &network, &id);
                return Err(error.into());
            }
        };
    if let Some(lease) = lease {
        managers.dhcp.schedule_renewal(cx, &id, lease);
    }

    match commit::commit_reservation(cx, managers, workload, &reservation) {
        Ok(link) => Ok(publish(cx, managers, workload, &reservation, link)?),
        Err(error) => Err(abort_attach(cx, managers, workload, &reservation, error)),
    }
}

/// Rolls back a commit that failed with `error`, and decides whether to retry.
fn abort_attach(
    cx: &Context,
    managers: &Managers,
    workload: &Workload,
    reservation: &Reservation,
    error: Error,
) -> AttachFailure {
    if let Err(rollback_error) = commit::roll_back(cx, managers, workload, reservation) {
        tracing::error!(
            endpoint = %reservation.endpoint.display_name(), error = %rollback_error,
            "failed to roll back an incomplete attach"
        );
        return AttachFailure { error, retry: Retry::Never };
    }

    // The network was updated after this attempt read its settings.
    if cx.records.contended_key(&error) == Some(&schema::network_key(&reservation.network.id)) {
        return AttachFailure { error, retry: Retry::StoreConflict };
    }

    // A handoff has no interface yet, so only a changed claim is worth another attempt.
    if workload.handoff.is_some() && error.conflicting_key().and_then(schema::parse_claim).is_none() {
        return error.into();
    }
    retry::classify_failure(cx, &workload.request, reservation, error)
}

/// Marks the endpoint as ready and notifies managers and event subscribers.
fn publish(
    cx: &Context,
    managers: &Managers,
    workload: &Workload,
    reservation: &Reservation,
    link: Option<LinkRef>,
) -> Result<EndpointView, Error> {
    let Reservation { network, endpoint, .. } = reservation;
    let mut registry = cx.registry.lock();
    let is_stored =
        registry.endpoints.written(&endpoint.id).is_some() || registry.endpoints.deferred().contains(&endpoint.id);
    debug_assert!(is_stored, "endpoint {:?} would be acknowledged without a record", endpoint.id);
    registry.endpoints.enter(&endpoint.id, Phase::Ready);
    if let Some(link) = link {
        registry.endpoints.set_link(&endpoint.id, link);
    }
    drop(registry);

    if let Some(owner) = &endpoint.owner {
        reloads::end(cx, owner);
    }
    for manager in managers.iter() {
        manager.on_attached(cx, network, endpoint);
    }

    let addresses: Vec<_> = endpoint.addresses().map(|address| address.to_string()).collect();
    let attributes = [("network", network.name.to_string()), ("addresses", addresses.join(" "))];
    let kind = if workload.handoff.is_some() { EventKind::ENDPOINT_RESERVE } else { EventKind::ENDPOINT_CONNECT };
    cx.events.emit(kind, endpoint.id.as_str(), &endpoint.display_name(), &attributes);
    objects::endpoint_view(cx, managers, &endpoint.id)
}
