//! Moves an existing network to the interface that `--parent` names.

use api::{Client, ClientError, call};
use model::option::PARENT;
use model::view::NetworkView;
use model::{DriverKind, ErrorCode, Parent, Runtime};

use super::changes::Changes;
use super::report::Report;
use super::runtime::Installed;
use super::{Args, definition, remedy};
use crate::error::Error;
use crate::output::progress::with_progress;

/// Returns the parent that the arguments name, unless `network` already has it.
pub(super) fn requested_parent<'a>(args: &'a Args, network: &NetworkView) -> Option<&'a str> {
    let requested = args.parent.as_ref()?;
    let is_still_automatic = requested == Parent::AUTO && network.options.get(PARENT.key) == Some(requested);
    (*requested != network.parent && !is_still_automatic).then_some(requested)
}

/// Moves `network` if the arguments name another parent, and returns it as it is afterward.
pub(super) fn follow_arguments(
    args: &Args,
    daemon: &mut Client,
    network: NetworkView,
    runtimes: &[Installed],
    changes: &mut Changes,
    report: &mut Report,
) -> Result<NetworkView, Error> {
    let Some(requested) = requested_parent(args, &network) else { return Ok(network) };

    let id = network.id.as_str();
    let planned = match daemon.send(&call::move_network(id, requested, true)) {
        Ok(planned) => planned,
        Err(error) => return Err(explain_rejection(args, daemon, &network, runtimes, error)),
    };
    let Some(parent) = planned.changes.into_iter().find_map(|change| change.new) else { return Ok(network) };
    require_lan(args, daemon, &network, &parent)?;
    changes.check_signals()?;

    let name = &network.name;
    let old = network.parent.clone();
    if args.dry_run {
        report.notes.push(format!("Network {name} would move from {old} to {parent}."));
        return Ok(NetworkView { parent, ..network });
    }

    let moved = with_progress("Moving the network", || daemon.send(&call::move_network(id, requested, false)))?;
    changes.record_move(format!(
        "Network {name} stays on {parent}. To move it back, run `{}`.",
        model::setup::move_command(&args.name, &old)
    ));
    report.moved_from = Some(old.clone());
    report.warnings.extend(moved.warnings);
    report.notes.push(format!("Moved network {name} from {old} to {parent}."));

    let is_defined_elsewhere = [Runtime::Docker, Runtime::Podman, Runtime::Cni]
        .iter()
        .any(|runtime| network.labels.contains_key(&runtime.network_label()));
    if is_defined_elsewhere && !Parent::from_options(&network.options).is_auto() {
        report.notes.push(format!("If a Compose file or a script creates this network, change {old} there too."));
    }
    Ok(daemon.send(&call::network(id))?)
}

/// Fails if nothing shows that `parent` leads to a LAN on which the containers of a DHCP network can get addresses.
///
/// The host's own address in the network's subnet is enough, because the DHCP server may be one of those containers.
fn require_lan(args: &Args, daemon: &mut Client, network: &NetworkView, parent: &str) -> Result<(), Error> {
    let parents = daemon.send(&call::parents())?;
    let mut subnets = parents.iter().filter(|other| other.name == parent).flat_map(|other| &other.subnets);
    let is_same_lan = subnets.any(|subnet| network.subnets.iter().any(|used| used.subnet.prefix == *subnet));
    if is_same_lan || !network.settings.dhcp {
        return Ok(());
    }

    let plan = definition::plan_on_parent(args, daemon, network.driver)?;
    match plan.dhcp_problem {
        Some(problem) => Err(remedy::explain(args, daemon, parent, problem)),
        None => Ok(()),
    }
}

/// Adds the steps for recreating a macvlan network to `error`, if the new parent supports only ipvlan, as Wi-Fi does.
fn explain_rejection(
    args: &Args,
    daemon: &mut Client,
    network: &NetworkView,
    runtimes: &[Installed],
    error: ClientError,
) -> Error {
    let fits = |daemon: &mut Client, driver| {
        definition::plan_on_parent(args, daemon, driver).err().is_none_or(|it| !definition::is_driver_rejected(&it))
    };
    let needs_ipvlan = network.driver == DriverKind::Macvlan
        && definition::is_driver_rejected(&error)
        && !fits(daemon, DriverKind::Macvlan)
        && fits(daemon, DriverKind::Ipvlan);
    if !needs_ipvlan {
        return error.into();
    }

    let mut commands = Vec::new();
    if network.endpoints.iter().any(|endpoint| endpoint.exposed.is_some()) {
        commands.push("`trunkline expose --undo --all`".to_owned());
    }
    for installed in runtimes.iter().filter(|installed| installed.network.is_some()) {
        commands.push(format!("`{} network rm {}`", installed.runtime.kind(), args.name));
    }
    commands.push(format!("`trunkline network rm {}`", network.name));

    let message = format!(
        "{}; hint: a network cannot change its driver, so remove its containers, run {}, and then `{}`",
        model::split_hint(&error.to_string()).0,
        commands.join(", "),
        args.command()
    );
    super::failure(ErrorCode::InvalidParent, message)
}
