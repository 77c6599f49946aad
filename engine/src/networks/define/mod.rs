//! Creates and updates networks from the definitions that CNI and Podman send with their requests.
//!
//! The first request creates the network. If a later definition from the same runtime differs, the network is updated
//! (see [`history`]). If an update cannot make the change, an unused network is replaced, which is safe because the
//! next request for the old network recreates it. A CNI configuration with other subnets gets its own network.

mod compare;
mod history;

use std::collections::BTreeMap;
use std::time::Duration;

use model::update::Definition;
use model::view::NetworkCreated;
use model::{ErrorCode, Name, Network, NetworkSpec, Resolved, Runtime};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::managers::set::Managers;
use crate::networks::define::history::Age;
use crate::networks::{create, default_subnet, first_use, inspect, local_parent, parent, remove, update};
use crate::registry::runtime_networks;

/// The maximum number of checks for a network that is being created or removed concurrently.
const MAX_ATTEMPTS: u32 = 200;
const RETRY_DELAY: Duration = Duration::from_millis(10);

/// The action that is required before a container can attach with a definition.
pub(crate) enum Action {
    Use(Network),
    /// Use the network as it is, although it has been updated since the definition was written.
    UseOutdated(Network),
    Update(Network, Box<Definition>),
    /// Remove an unused network, and create it again.
    Replace(Network, Box<NetworkSpec>),
    Create(NetworkSpec),
}

/// Returns `spec` with the label that allows `runtime` to change the network later.
pub(crate) fn labeled(spec: &NetworkSpec, runtime: Option<Runtime>) -> NetworkSpec {
    let mut spec = spec.clone();
    if let Some(runtime) = runtime
        && runtime != Runtime::Docker
    {
        spec.labels.insert(runtime.network_label(), spec.name.clone());
    }
    spec
}

/// Creates, updates or replaces the network that `spec` defines.
pub(crate) fn ensure_network(
    cx: &Context,
    managers: &Managers,
    reference: &str,
    spec: &NetworkSpec,
) -> Result<NetworkCreated, Error> {
    if reference != spec.name {
        return Err(Error::Invalid(
            ErrorCode::InvalidArgument,
            format!(
                "the request is for network {reference}, but its definition is named {}; hint: use the same name \
                 in both places",
                spec.name
            ),
        ));
    }

    let (spec, resolved) = resolve(cx, spec)?;
    let mut guard = None;
    for _ in 0..MAX_ATTEMPTS {
        let action = choose_action(cx, &spec, &resolved)?;
        // Serialize concurrent requests, and decide again, so that only one changes the network.
        if guard.is_none() && !matches!(action, Action::Use(_) | Action::UseOutdated(_)) {
            guard = Some(cx.locks.take([Lock::Definition(spec.name.clone())]));
            continue;
        }

        let (network, warnings) = match action {
            Action::Use(network) => (network, Vec::new()),
            Action::UseOutdated(network) => outdated(network, &resolved, "the network has been updated since")?,
            Action::Update(network, definition) => update(cx, managers, network, &definition, &resolved)?,
            Action::Replace(network, _) => {
                remove_for_replacement(cx, managers, &network, &resolved)?;
                continue;
            }
            Action::Create(spec) => match create(cx, managers, &spec)? {
                Some(created) => return Ok(created),
                None => continue,
            },
        };

        local_parent::adopt(cx, &network, &resolved.parent)?;
        first_use::trust_local_definition(cx, &network, &resolved)?;
        return Ok(NetworkCreated { id: network.id, warnings });
    }

    Err(Error::Conflict(ErrorCode::Busy, format!("network {} is being created or removed; hint: try again", spec.name)))
}

/// Removes a network that `resolved` replaces. Also succeeds if it is gone or in use, so that the caller decides again.
fn remove_for_replacement(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    resolved: &Resolved,
) -> Result<(), Error> {
    match remove::remove_network(cx, managers, network.id.as_str()) {
        Ok(_) | Err(Error::NotFound { .. }) => Ok(()),
        Err(Error::Conflict(..)) if !is_idle(cx, network) => Ok(()),
        Err(Error::Conflict(..)) => {
            let difference = compare::fixed_difference(cx, network, resolved).unwrap_or_default();
            Err(fixed_mismatch(network, resolved, difference))
        }
        Err(error) => Err(error),
    }
}

/// Returns what [`ensure_network`] would do. Fails if a different network has the name and cannot be changed.
pub(crate) fn plan_definition(cx: &Context, spec: &NetworkSpec) -> Result<Action, Error> {
    let (spec, resolved) = resolve(cx, spec)?;
    choose_action(cx, &spec, &resolved)
}

/// Checks that a Docker network, which never changes an existing network, can join `network` with the definition
/// `spec`. Fails with the first difference.
pub(crate) fn check_joinable(cx: &Context, network: &Network, spec: &NetworkSpec) -> Result<(), Error> {
    let (spec, resolved) = resolve(cx, spec)?;
    let definition = Definition::new(&resolved.subnets, &BTreeMap::new(), &spec.options);
    if let Some(difference) = compare::fixed_difference(cx, network, &resolved) {
        return Err(fixed_mismatch(network, &resolved, difference));
    }
    if let Some(difference) = compare::missing_protection(network, &resolved) {
        return Err(updatable_mismatch(network, &resolved, difference));
    }

    // After an update, definitions are expected to differ.
    if !network.history.is_updated()
        && let Some(difference) = compare::updatable_difference(network, &definition)
    {
        return Err(updatable_mismatch(network, &resolved, difference));
    }
    Ok(())
}

/// Marks `network` as trusted, and gives it the parent of the local definition `spec`, which it matches.
pub(crate) fn adopt_definition(cx: &Context, network: &Network, spec: &NetworkSpec) -> Result<(), Error> {
    let (_, resolved) = resolve(cx, spec)?;
    local_parent::adopt(cx, network, &resolved.parent)?;
    first_use::trust_local_definition(cx, network, &resolved)
}

/// Returns `network` as it would be after applying `definition`. Fails if the update would be rejected.
pub(crate) fn preview_definition(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    definition: &Definition,
) -> Result<Network, Error> {
    let edit = |network: &Network| history::apply_definition(network, definition, cx.records.origin());
    match update::edit_network(cx, managers, network, &edit, true) {
        Ok(_) => Ok(edit(network)?.0),
        Err(error) if can_proceed_without_update(network, definition, &error) => Ok(network.clone()),
        Err(error) => Err(error),
    }
}

fn resolve(cx: &Context, spec: &NetworkSpec) -> Result<(NetworkSpec, Resolved), Error> {
    let spec = default_subnet::without_parent_subnet(inspect::resolve_parent_altname(cx, spec)?);
    let resolved = spec.resolve()?;
    Ok((spec, resolved))
}

fn choose_action(cx: &Context, spec: &NetworkSpec, resolved: &Resolved) -> Result<Action, Error> {
    let runtime = [Runtime::Cni, Runtime::Podman].into_iter().find(|r| spec.labels.contains_key(&r.network_label()));
    let Some(network) = find_network(cx, runtime, resolved) else { return Ok(Action::Create(spec.clone())) };
    let network = parent::track_parent_altname(cx, network);
    let is_owned = runtime.is_some_and(|runtime| network.labels.contains_key(&runtime.network_label()));

    if let Some(difference) = compare::fixed_difference(cx, &network, resolved) {
        let is_cni = runtime == Some(Runtime::Cni);
        let has_other_subnets = compare::subnet_difference(&network, resolved).is_some();
        // Hosts may use one name for different subnets, and a Podman network may be idle but still exist elsewhere.
        let may_replace = history::is_author(&network.history, cx.records.origin()) || is_cni && !has_other_subnets;
        return if is_owned && may_replace && is_idle(cx, &network) {
            Ok(Action::Replace(network, Box::new(spec.clone())))
        } else if is_owned && is_cni && has_other_subnets {
            Ok(Action::Create(NetworkSpec { name: sibling_name(resolved), ..spec.clone() }))
        } else {
            Err(fixed_mismatch(&network, resolved, difference))
        };
    }

    // Podman does not report removals, so the subnet of its earlier definition would otherwise outlive it.
    let has_chosen_ipv4 = network.subnets.iter().any(|subnet| !subnet.is_ipv6() && !subnet.learned);
    let is_own_podman_network = is_owned && runtime == Some(Runtime::Podman);
    if is_own_podman_network
        && has_chosen_ipv4
        && resolved.learns_ipv4()
        && history::is_author(&network.history, cx.records.origin())
        && is_idle(cx, &network)
    {
        return Ok(Action::Replace(network, Box::new(spec.clone())));
    }

    let mut definition = Definition::new(&resolved.subnets, &spec.labels, &spec.options);
    if is_owned {
        if let Some(applied) = &network.history.definition {
            definition.inherit_fixed_options(applied);
        }
        return Ok(match history::age(&network, &definition, cx.records.origin()) {
            Age::Current => Action::Use(network),
            Age::Stale => Action::UseOutdated(network),
            Age::Changed => Action::Update(network, Box::new(definition)),
        });
    }

    definition.labels.clear();
    match compare::updatable_difference(&network, &definition) {
        None => Ok(Action::Use(network)),
        Some(_) if network.history.is_updated() => Ok(Action::UseOutdated(network)),
        Some(difference) => Err(updatable_mismatch(&network, resolved, difference)),
    }
}

/// Returns the network with the definition's name or, for CNI, the sibling that has the definition's subnets.
fn find_network(cx: &Context, runtime: Option<Runtime>, resolved: &Resolved) -> Option<Network> {
    let registry = cx.registry.lock();
    let name = resolved.name.as_str();
    let named = registry.networks.named(name).filter(|network| registry.networks.is_ready(&network.id));
    let has_subnets = |network: &&Network| compare::subnet_difference(network, resolved).is_none();
    if runtime != Some(Runtime::Cni) || named.filter(has_subnets).is_some() {
        return named.cloned();
    }

    let siblings = runtime_networks::with_cni_siblings(&registry, name).unwrap_or_default();
    siblings
        .into_iter()
        .filter(|network| network.labels.contains_key(&Runtime::Cni.network_label()))
        .find(has_subnets)
        .or(named)
        .cloned()
}

/// Derives a network name from the definition's name and subnets, so that all hosts choose the same one.
fn sibling_name(resolved: &Resolved) -> String {
    let mut subnets: Vec<String> = resolved.subnets.iter().map(|subnet| subnet.prefix.to_string()).collect();
    subnets.sort();
    let digest = history::digest(format!("{} {}", subnets.join(" "), resolved.settings.dhcp).as_bytes());
    format!("{:.width$}-{digest:.8}", resolved.name.as_str(), width = Name::MAX - 9)
}

fn fixed_mismatch(network: &Network, resolved: &Resolved, difference: String) -> Error {
    let lacks_protection = compare::missing_protection(network, resolved).is_some();
    Error::NetworkMismatch { network: network.name.to_string(), difference, is_updatable: false, lacks_protection }
}

fn updatable_mismatch(network: &Network, resolved: &Resolved, difference: String) -> Error {
    let lacks_protection = compare::missing_protection(network, resolved).is_some();
    Error::NetworkMismatch { network: network.name.to_string(), difference, is_updatable: true, lacks_protection }
}

fn outdated(network: Network, resolved: &Resolved, reason: &str) -> Result<(Network, Vec<String>), Error> {
    if let Some(difference) = compare::missing_protection(&network, resolved) {
        return Err(updatable_mismatch(&network, resolved, difference));
    }

    let warning =
        format!("using the current settings of network {} instead of this definition: {reason}", network.name);
    tracing::warn!("{warning}");
    Ok((network, vec![warning]))
}

/// Returns whether a container can attach although its definition could not be applied: it worked before, or the
/// update can be made after the outage or by a member of the managed cluster.
fn can_proceed_without_update(network: &Network, definition: &Definition, error: &Error) -> bool {
    matches!(error, Error::StoreUnreachable { .. })
        || error.code() == ErrorCode::PermissionDenied
        || error.code() == ErrorCode::UpdateRejected && history::is_superseded(&network.history, definition)
}

fn update(
    cx: &Context,
    managers: &Managers,
    network: Network,
    definition: &Definition,
    resolved: &Resolved,
) -> Result<(Network, Vec<String>), Error> {
    let edit = |network: &Network| history::apply_definition(network, definition, cx.records.origin());
    match update::edit_network(cx, managers, &network, &edit, false) {
        Ok(updated) => Ok((cx.registry.lock().network(updated.id.as_str())?.clone(), updated.warnings)),
        Err(error) if can_proceed_without_update(&network, definition, &error) => {
            outdated(network, resolved, &error.to_string())
        }
        Err(error) => Err(error),
    }
}

/// Creates a network. Returns `None` if the caller should decide again.
fn create(cx: &Context, managers: &Managers, spec: &NetworkSpec) -> Result<Option<NetworkCreated>, Error> {
    match create::create_network(cx, managers, spec) {
        Err(Error::Plan(error)) => {
            if free_parent(cx, managers, &error) {
                Ok(None)
            } else {
                Err(Error::Plan(error))
            }
        }
        // Another host or a user created the network concurrently.
        Err(Error::Conflict(..)) if network_exists(cx, &spec.name) => {
            std::thread::sleep(RETRY_DELAY);
            Ok(None)
        }
        created => created.map(Some),
    }
}

fn network_exists(cx: &Context, name: &str) -> bool {
    cx.registry.lock().networks.named(name).is_some()
}

/// Returns whether a network has no endpoints on any host.
fn is_idle(cx: &Context, network: &Network) -> bool {
    if has_endpoints(cx, network) {
        return false;
    }

    // Watch the network and check again, because another host may have endpoints on it.
    let is_watched = cx.records.watch_network(network).is_ok();
    is_watched && !has_endpoints(cx, network)
}

fn has_endpoints(cx: &Context, network: &Network) -> bool {
    let registry = cx.registry.lock();
    registry.endpoints.count_on(&network.id) > 0 || !registry.remote.on(&network.id).is_empty()
}

/// Returns an unused network from a CNI configuration that is on the parent interface that `error` is about.
fn idle_tenant(cx: &Context, error: &plan::Error) -> Option<Network> {
    let plan::Error::ParentTaken { parent, .. } = error else { return None };
    let label = Runtime::Cni.network_label();
    let tenants: Vec<Network> = cx
        .registry
        .lock()
        .ready_networks()
        .filter(|network| network.parent.as_ref() == Some(parent) && network.labels.contains_key(&label))
        .cloned()
        .collect();
    tenants.into_iter().find(|network| is_idle(cx, network))
}

/// Returns whether `error` is a conflict on a parent interface that removing an unused network would resolve.
pub(crate) fn can_free_parent(cx: &Context, error: &plan::Error) -> bool {
    idle_tenant(cx, error).is_some()
}

fn free_parent(cx: &Context, managers: &Managers, error: &plan::Error) -> bool {
    let Some(tenant) = idle_tenant(cx, error) else { return false };
    if let Err(error) = remove::remove_network(cx, managers, tenant.id.as_str()) {
        tracing::info!(%error, "failed to remove an unused network from its parent");
        return false;
    }
    true
}

#[cfg(test)]
mod tests;
