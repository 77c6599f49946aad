//! Applies the name of a Docker network, which decides which Trunkline network it uses.
//!
//! A provisional network takes the name if it is free, and otherwise gives way to the network that has it. The store
//! admits one owner of a name, so hosts that create a network concurrently agree on one of their provisional networks.

use ipnet::IpNet;
use model::view::Finding;
use model::{AddressRange, Container, ErrorCode, FindingCode, Name, Network, NetworkSpec, Runtime, Subject};

use crate::Error;
use crate::context::Context;
use crate::context::events::EventKind;
use crate::context::locks::Lock;
use crate::docker::definition::Definition;
use crate::docker::{binding, create_network, pool_owners, remove_network, runtime_names};
use crate::managers::Manager;
use crate::managers::set::Managers;
use crate::networks::{create, define, local_parent};
use crate::registry::addresses::address_space;
use crate::registry::runtime_networks::DOCKER_PROVISIONAL_LABEL;
use crate::registry::runtimes::{Binding, BindingState, DOCKER_NAME_LABEL};
use crate::registry::{Registry, in_use, reference, runtime_networks};

/// The result of resolving a Docker network's name.
enum Outcome {
    /// The Docker network stays on its current network, which keeps its name.
    Keep,
    Rename(Name),
    /// The Docker network moves to this network, which matches the definition.
    Join(Box<(Network, NetworkSpec)>),
    /// The Docker network leaves its current network for this one, whose creation was postponed.
    Create(Box<NetworkSpec>),
    /// The outcome depends on an operation that is in progress.
    Wait,
}

/// Records the name of the runtime's network `id`, and renames or joins the Trunkline network accordingly. Ignores
/// unknown networks. Fails with `NetworkMismatch` if the name and the definition belong to different networks.
///
/// Returns the network if it was renamed. It must then be reconciled, because interface aliases contain its name.
pub(crate) fn name_network(cx: &Context, managers: &Managers, id: &str, name: &Name) -> Result<Option<Network>, Error> {
    let _runtime_guard = cx.locks.take([Lock::DockerNetwork(id.to_owned())]);
    let Ok(before) = binding::bound_network(cx, id) else { return Ok(None) };
    let was_postponed = binding::find_binding(cx, id).is_some_and(|binding| binding.postponed.is_some());

    create_network::retry_while_busy(|| match try_name(cx, managers, id, name) {
        Err(error) if error.conflicting_key().is_some() => Ok(None),
        result => result.map(|is_done| is_done.then_some(())),
    })?;

    let is_renamed = |after: &Network| (after.id == before.id || was_postponed) && after.name != before.name;
    Ok(binding::bound_network(cx, id).ok().filter(is_renamed))
}

/// Makes one attempt to apply `name`. Returns `false` if it must be repeated.
fn try_name(cx: &Context, managers: &Managers, id: &str, name: &Name) -> Result<bool, Error> {
    let Ok(network) = binding::bound_network(cx, id) else { return Ok(true) };
    let outcome = decide(cx, id, &network, name);

    if let Some(known) = binding::find_binding(cx, id) {
        let is_confirmed = matches!(outcome, Ok(Outcome::Keep)) && known.state == BindingState::Tentative;
        let state = if is_confirmed { BindingState::Confirmed } else { known.state };
        let postponed = known.postponed.clone().filter(|_| !is_confirmed);
        let binding = Binding { name: Some(name.clone()), state, postponed, ..known.clone() };
        if binding != known {
            binding::write(cx, binding.clone())?;
        }
        return match outcome? {
            // The next attempt names the new network.
            Outcome::Create(spec) => create_postponed(cx, managers, binding, &spec).map(|()| false),
            Outcome::Wait => Ok(false),
            _ => Ok(true),
        };
    }

    match outcome {
        Ok(Outcome::Keep) => rename(cx, managers, &network, name, None),
        Ok(Outcome::Rename(to)) => rename(cx, managers, &network, name, Some(to)),
        Ok(Outcome::Join(joined)) => {
            let (target, spec) = *joined;
            define::adopt_definition(cx, &target, &spec)?;
            let placeholders = Definition::of_provisional(&network).placeholders(&target);
            let binding =
                Binding { name: Some(name.clone()), placeholders, ..Binding::new(Runtime::Docker, id, &target.id) };
            let has_joined = binding::join_network(cx, &target, &binding)?;
            if has_joined && let Err(error) = remove_network::release_created(cx, managers, &network) {
                tracing::warn!(network = %network.name, %error, "failed to remove a provisional network; will retry");
            }
            Ok(has_joined)
        }
        Ok(Outcome::Wait | Outcome::Create(_)) => Ok(false),
        // Record the name, so that `check` can report the conflict.
        Err(conflict) => {
            rename(cx, managers, &network, name, None)?;
            Err(conflict)
        }
    }
}

/// Creates the provisional network that a tentative `binding` has stood in for, and ends that binding.
fn create_postponed(cx: &Context, managers: &Managers, binding: Binding, spec: &NetworkSpec) -> Result<(), Error> {
    // An earlier attempt may have been interrupted between the two steps.
    let exists = runtime_networks::created_for(&cx.registry.lock(), &binding.id).is_some();
    let created = if exists { Ok(()) } else { create::create_network(cx, managers, spec).map(drop) };
    match created {
        Ok(()) => remove_network::leave_binding(cx, managers, &binding),
        Err(error) if error.is_store_outage() || is_contended(&error) => Err(error),
        // Another attempt would fail too. The user is told to create the network again, and then sees this error.
        Err(error) => {
            tracing::warn!(network = spec.name, %error, "failed to create a Docker network after a store outage");
            binding::write(cx, Binding { postponed: None, ..binding })
        }
    }
}

/// Returns whether a creation failed only because of another operation that is in progress.
fn is_contended(error: &Error) -> bool {
    error.conflicting_key().is_some() || matches!(error.code(), ErrorCode::Busy | ErrorCode::NetworkExists)
}

/// Decides what happens to `network`, which the runtime's network `id` uses so far.
fn decide(cx: &Context, id: &str, network: &Network, name: &Name) -> Result<Outcome, Error> {
    if let Some(binding) = binding::find_binding(cx, id) {
        if binding.state == BindingState::Tentative
            && network.name != *name
            && let Some(spec) = binding.postponed
            && pool_owners::is_only_borrowed_by(cx, id, network)
        {
            return Ok(Outcome::Create(spec));
        }
        return match binding.state {
            BindingState::Tentative if runtime_networks::is_provisional(network) => Ok(Outcome::Wait),
            BindingState::Tentative if network.name != *name => Err(wrong_name(cx, id, network, name)),
            _ => Ok(Outcome::Keep),
        };
    }

    let registry = cx.registry.lock();
    if !runtime_names::can_rename(&registry, id, network) {
        return Ok(Outcome::Keep);
    }
    if runtime_networks::is_provisional(network)
        && let Some(owner) = registry.networks.named(name.as_str()).cloned()
        && !is_other_lan(cx, &registry, network, &owner)
    {
        if !registry.networks.is_ready(&owner.id) || owner.in_delete {
            return Ok(Outcome::Wait);
        }
        drop(registry);
        let spec = Definition::of_provisional(network).check_join(cx, &owner)?;
        return Ok(Outcome::Join(Box::new((owner, spec))));
    }

    if is_shared_overlay(cx, network) && runtime_networks::is_provisional(network) {
        reference::reject_id_as_name("network", name)?;
    }

    let suffixed = [cx.this_host.name.as_str(), network.id.short()].map(|suffix| format!("{name}-{suffix}"));
    let mut choices = std::iter::once(name.clone()).chain(suffixed.iter().filter_map(|text| Container::field(text)));
    let free = choices.find(|choice| {
        registry.networks.named(choice.as_str()).is_none() && reference::reject_id_as_name("network", choice).is_ok()
    });
    Ok(free.map_or(Outcome::Keep, Outcome::Rename))
}

/// Returns whether two macvlan or ipvlan networks describe different attachments to a LAN.
///
/// Hosts can be on different LANs, and it is the LAN that connects their containers. Such networks therefore coexist
/// even if Docker has the same name for them.
fn is_other_lan(cx: &Context, registry: &Registry, new: &Network, owner: &Network) -> bool {
    if new.settings.driver.is_overlay() || owner.settings.driver.is_overlay() {
        return false;
    }
    // After an update of its ranges, a network keeps the pools of its original definition.
    if !given_pools(new).eq(given_pools(owner)) && !pool_owners::have_same_pools(new, owner) {
        return true;
    }
    if new.parent == owner.parent {
        return false;
    }

    let has_other_subnet = !owner.subnets.is_empty()
        && new.subnets.iter().any(|subnet| owner.subnets.iter().all(|other| other.prefix != subnet.prefix));
    has_other_subnet
        || new.settings.driver != owner.settings.driver
        || !local_parent::can_move(cx, registry, owner, &new.requested_parent())
}

fn given_pools(network: &Network) -> impl Iterator<Item = (IpNet, &[AddressRange])> {
    network.subnets.iter().filter(|subnet| !subnet.learned).map(|subnet| (subnet.prefix, subnet.ranges.as_slice()))
}

fn is_shared_overlay(cx: &Context, network: &Network) -> bool {
    network.settings.driver.has_stored_peers() && !cx.records.is_standalone()
}

/// Returns whether a provisional network is likely to be meant as another host's.
fn must_wait_for_name(cx: &Context, network: &Network) -> bool {
    is_shared_overlay(cx, network) || pool_owners::sharing_a_pool(&cx.registry.lock(), network).next().is_some()
}

fn wrong_name(cx: &Context, id: &str, network: &Network, name: &Name) -> Error {
    let other = &network.name;
    if pool_owners::is_only_borrowed_by(cx, id, network) {
        let message = format!(
            "Docker network {name} could not be created completely, as happens while the store is unreachable; hint: \
             run `docker compose down` and `docker compose up -d`, or without Compose, run `docker network rm {name}` \
             and create the network again with the same settings"
        );
        return Error::Conflict(ErrorCode::NetworkMismatch, message);
    }

    let message = format!(
        "Docker network {name} has the subnet or VNI of network {other}, but networks join only by name; hint: run \
         `docker network rm {name}`, then create it with other settings, or with -o name={other} to join that network"
    );
    Error::Conflict(ErrorCode::NetworkMismatch, message)
}

/// Records the runtime's `name` for `network`, and renames the network if `to` is set.
fn rename(cx: &Context, managers: &Managers, network: &Network, name: &Name, to: Option<Name>) -> Result<bool, Error> {
    let renamed = binding::rewrite_network(cx, network, |record| {
        record.labels.insert(DOCKER_NAME_LABEL.into(), name.to_string());
        if let Some(to) = to {
            record.name = to;
            record.labels.remove(DOCKER_PROVISIONAL_LABEL);
        }
    })?;

    if let Some(renamed) = &renamed {
        // Policies refer to a network by either of its names.
        managers.policy.update_network(cx, network, renamed)?;
    }
    if let Some(renamed) = renamed.filter(|renamed| renamed.name != network.name) {
        let attributes = [("previous", network.name.to_string())];
        cx.events.emit(EventKind::NETWORK_RENAME, renamed.id.as_str(), renamed.name.as_str(), &attributes);
        managers.host_access.reconcile(cx);
    }
    Ok(true)
}

/// Returns the network on which to create endpoints for the runtime's network `id`. Fails if that could still change,
/// because the containers would end up on the wrong network.
pub(super) fn resolved_network(cx: &Context, id: &str) -> Result<Network, Error> {
    let network = binding::bound_network(cx, id)?;
    let is_pending = match binding::find_binding(cx, id) {
        Some(binding) => binding.state == BindingState::Tentative,
        None => runtime_networks::is_provisional(&network) && must_wait_for_name(cx, &network),
    };
    if !is_pending || cx.registry.lock().runtimes.handoffs.values().any(|handoff| handoff.network == id) {
        return Ok(network);
    }

    cx.records.require_store(&network.name)?;
    let name = runtime_networks::name_in_docker(&cx.registry.lock(), id, &network);
    if let Some(name) = name {
        decide(cx, id, &network, &name)?;
        return Err(unsettled(cx, &network, &name));
    }
    let message = "the network cannot join other hosts yet, because its name could not be read from Docker's socket; \
                   hint: try again, check the docker_socket setting, or recreate the network with -o name=NAME";
    Err(Error::Conflict(ErrorCode::Busy, message.into()))
}

/// Returns the error for a Docker network whose `name` is known, but has yet to decide whether it stays on `network`.
fn unsettled(cx: &Context, network: &Network, name: &Name) -> Error {
    let creator = address_space::origin_of(network).filter(|host| *host != cx.this_host.id);
    let creator = creator.and_then(|host| in_use::host_name(&cx.registry.lock(), &host));
    let message = match creator {
        // That host's network can stay provisional indefinitely, as after a conflict with an earlier definition.
        Some(host) if runtime_networks::is_provisional(network) => format!(
            "Docker network {name} has the subnet or VNI of a network that {host} has not finished creating; hint: \
             start a container on that network on {host}, and then try again"
        ),
        _ => format!("network {name} is still being created or removed; hint: try again"),
    };
    Error::Conflict(ErrorCode::Busy, message)
}

/// Reports the Docker networks on which containers cannot start, because they conflict with another network.
pub(crate) fn check_conflicts(cx: &Context) -> Vec<Finding> {
    let mut findings = Vec::new();
    for pending in runtime_names::bound_networks(cx).iter().filter(|network| network.needs_name) {
        let Some(name) = &pending.name else { continue };
        let Ok(network) = binding::bound_network(cx, &pending.id) else { continue };
        if let Err(error) = decide(cx, &pending.id, &network, name) {
            findings.push(Finding::new(FindingCode::NetworkDefinitionRejected, Subject::Network, name, error));
        }
    }
    findings
}
