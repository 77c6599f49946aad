//! Chooses the settings of a new network, and compares an existing one with them.

use std::collections::BTreeMap;

use api::{Client, ClientError, call};
use ipnet::IpNet;
use model::option::{ACCEPT_RA, DHCP, HOST_ACCESS, MDNS, PARENT};
use model::view::{DryRun, NetworkView};
use model::{DriverKind, ErrorCode, FindingCode, NetworkSpec, Parent};

use super::changes::Changes;
use super::report::Report;
use super::{Args, remedy};
use crate::error::Error;
use crate::output::progress::with_progress;

/// The number of times to ask for a DHCP offer. Each takes up to five seconds.
const DISCOVERY_ATTEMPTS: usize = 2;

/// Returns the definition of a network that this host supports and that a DHCP server responds on. Changes nothing.
pub(super) fn choose(
    args: &Args,
    daemon: &mut Client,
    changes: &Changes,
    report: &mut Report,
) -> Result<(NetworkSpec, DryRun), Error> {
    let (spec, mut plan) = choose_driver(args, daemon, report)?;
    for _ in 1..DISCOVERY_ATTEMPTS {
        changes.check_signals()?;
        if plan.dhcp_problem.as_ref().is_some_and(|problem| problem.code == FindingCode::DhcpServerUnreachable) {
            plan = request_plan(daemon, &spec)?;
        }
    }
    changes.check_signals()?;

    if let Some(problem) = plan.dhcp_problem.take() {
        return Err(remedy::explain(args, daemon, &plan.parent, problem));
    }
    if args.parent.is_none() {
        check_private(&plan)?;
    }
    if !has_ipv6() {
        report.notes.push("IPv6 is disabled on this host, so the network does not use it.".into());
    }
    Ok((spec, plan))
}

/// Fails unless the LAN has private addresses (RFC 1918). A router's or a rented server's default route leads to its
/// provider instead.
fn check_private(plan: &DryRun) -> Result<(), Error> {
    let mut prefixes = plan.subnets.iter().map(|subnet| subnet.prefix);
    let Some(public) = prefixes.find(|it| matches!(it, IpNet::V4(prefix) if !prefix.addr().is_private())) else {
        return Ok(());
    };
    let parent = &plan.parent;
    let message = format!(
        "{parent} has the default route, but its subnet {public} is not private, so containers there may be open to \
         the internet; hint: choose your LAN from `trunkline parent ls`, and run `trunkline setup --parent INTERFACE`. \
         To use {parent} anyway, name it there"
    );
    Err(super::failure(ErrorCode::ParentRequired, message))
}

/// Prefers macvlan, and falls back to ipvlan if the daemon rejects that for the parent, as it does on Wi-Fi.
fn choose_driver(args: &Args, daemon: &mut Client, report: &mut Report) -> Result<(NetworkSpec, DryRun), Error> {
    let preferred = spec(args, args.driver().unwrap_or(DriverKind::Macvlan));
    let rejection = match request_plan(daemon, &preferred) {
        Ok(plan) => return Ok((preferred, plan)),
        Err(error) => error,
    };

    if rejection.code() == ErrorCode::ParentRequired {
        let message = "failed to find the LAN: no Ethernet or Wi-Fi interface has a default route; hint: choose one \
                       from `trunkline parent ls`, and run `trunkline setup --parent INTERFACE`";
        return Err(super::failure(ErrorCode::ParentRequired, message));
    }
    if args.driver.is_none() && is_driver_rejected(&rejection) {
        let fallback = spec(args, DriverKind::Ipvlan);
        match request_plan(daemon, &fallback) {
            Ok(plan) => {
                report.notes.push(format!("Using ipvlan: {}.", model::split_hint(&rejection.to_string()).0));
                return Ok((fallback, plan));
            }
            Err(error) if !is_driver_rejected(&error) => return Err(error.into()),
            Err(_) => {}
        }
    }
    Err(rejection.into())
}

/// Returns whether `error` may mean that the parent interface needs the other driver.
pub(super) fn is_driver_rejected(error: &ClientError) -> bool {
    matches!(error.code(), ErrorCode::InvalidParent | ErrorCode::ParentInUse)
}

/// Plans a network with `driver` on the parent that the arguments name, which shows whether a DHCP server responds
/// there.
pub(super) fn plan_on_parent(args: &Args, daemon: &mut Client, driver: DriverKind) -> Result<DryRun, ClientError> {
    let mut spec = spec(args, driver);
    spec.name = "trunkline-setup-plan".into();
    // The host need not have an address on that interface.
    spec.options.retain(|key, _| [PARENT.key, DHCP.key].contains(&key.as_str()));
    request_plan(daemon, &spec)
}

fn request_plan(daemon: &mut Client, spec: &NetworkSpec) -> Result<DryRun, ClientError> {
    with_progress("Looking for a DHCP server", || daemon.send(&call::plan_network(spec)))
}

/// Builds the definition. It has no subnet, so that the network follows a new router.
fn spec(args: &Args, driver: DriverKind) -> NetworkSpec {
    let parent = args.parent.as_deref().unwrap_or(Parent::AUTO);
    let mut options = BTreeMap::from([(PARENT.key.to_owned(), parent.to_owned())]);
    for key in enabled_options(driver) {
        options.insert(key.to_owned(), "true".to_owned());
    }
    NetworkSpec { name: args.name.clone(), driver: driver.to_string(), options, ..NetworkSpec::default() }
}

fn enabled_options(driver: DriverKind) -> Vec<&'static str> {
    let mut keys = vec![DHCP.key, MDNS.key];
    if driver == DriverKind::Macvlan {
        keys.push(HOST_ACCESS.key);
    }
    if has_ipv6() {
        keys.push(ACCEPT_RA.key);
    }
    keys
}

/// Returns `false` if the kernel lacks IPv6, or the administrator has turned it off.
fn has_ipv6() -> bool {
    std::fs::read_to_string("/proc/sys/net/ipv6/conf/all/disable_ipv6").is_ok_and(|value| value.trim() == "0")
}

/// Fails if `network` is not on a LAN or contradicts the arguments. Otherwise, reports the features that it lacks.
pub(super) fn check_existing(args: &Args, network: &NetworkView, report: &mut Report) -> Result<(), Error> {
    let NetworkView { name, driver, settings, .. } = network;
    let conflict = |difference: String| Err(super::name_taken(&format!("network {name} already exists, {difference}")));
    let requested_parent = Parent::from_options(&network.options);
    if *driver == DriverKind::Overlay || network.internal || requested_parent == Parent::None {
        return conflict("and does not connect containers to a LAN".into());
    }
    if args.driver().is_some_and(|requested| requested != *driver) {
        return conflict(format!("and uses the {driver} driver"));
    }

    let wanted = enabled_options(*driver);
    for (key, is_set) in [(MDNS.key, settings.mdns), (HOST_ACCESS.key, settings.host_access)] {
        if !is_set && wanted.contains(&key) {
            report.warnings.push(format!(
                "network {name} does not have the option {key}, and was left as it is; hint: to add it, run `trunkline \
                 network update -o {key}=true {name}`"
            ));
        }
    }
    // Everything works without IPv6, so this is no reason to interrupt running containers.
    if !settings.accept_ra && wanted.contains(&ACCEPT_RA.key) {
        report.notes.push(format!(
            "Network {name} takes no IPv6 addresses from the router. While it is unused, you can change that with \
             `trunkline network update -o accept_ra=true {name}`."
        ));
    }
    if !settings.dhcp {
        report.notes.push(format!("Network {name} assigns its own addresses instead of using DHCP."));
    }
    Ok(())
}
