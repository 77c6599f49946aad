//! Chooses the subnet of a macvlan or ipvlan network that has a parent interface but specifies no subnet.
//!
//! A subnet from a default pool would not match the LAN, so such a network takes the parent's subnet or is rejected.

use ipnet::IpNet;
use model::{ErrorCode, LinkName, NetworkSpec, Parent, Resolved, Subnet, join_hint, option};

use crate::Error;
use crate::context::Context;
use crate::interfaces::{auto_parent, host_ip};
use crate::networks::{inspect, mistakes};
use crate::registry::addresses::pools::PendingPool;
use crate::registry::runtime_networks::DOCKER_IPAM_LABEL;

/// Resolves the options of `spec`, if it describes a network on a LAN that does not use DHCP.
fn on_lan(spec: &NetworkSpec) -> Option<Resolved> {
    let mut options = spec.options.clone();
    // The `dns` option is invalid without a subnet.
    options.retain(|key, _| option::canonical_key(key) != "dns");
    let bare = NetworkSpec { name: spec.name.clone(), driver: spec.driver.clone(), options, ..NetworkSpec::default() };
    let resolved = bare.resolve().ok()?;
    if resolved.settings.driver.is_overlay() || resolved.settings.dhcp || resolved.parent == Parent::None {
        return None;
    }
    Some(resolved)
}

/// Returns the subnets that this host is in on `parent`, with room for other devices.
fn parent_subnets(cx: &Context, parent: &LinkName) -> Result<Vec<IpNet>, Error> {
    let failed = Error::kernel("inspect parent interface", parent);
    let Some(link) = cx.kernel.host_link(parent).map_err(&failed)? else { return Ok(Vec::new()) };
    let addresses = cx.kernel.host_addresses(Some(link.index)).map_err(&failed)?;
    Ok(addresses
        .into_iter()
        .map(|own| own.address)
        .filter(|address| !plan::is_link_local(address) && address.prefix_len() + 1 < address.max_prefix_len())
        .map(|address| address.trunc())
        .collect())
}

/// Completes `spec` with the parent's primary name and, if it has no subnet, the parent's subnets. Then resolves it.
pub(super) fn resolve_on_host(cx: &Context, spec: &NetworkSpec) -> Result<(NetworkSpec, Resolved), Error> {
    let mut spec = inspect::resolve_parent_altname(cx, spec)?;
    let mut warnings = Vec::new();
    if spec.subnets.is_empty()
        && !spec.no_subnet
        && let Some(Resolved { parent, settings, .. }) = on_lan(&spec)
        && !settings.driver.is_routed()
        && let Some(parent) = auto_parent::resolve(cx, &parent, &[])?.name()
    {
        let subnets = parent_subnets(cx, parent)?;
        let ipv4 = subnets.iter().find(|subnet| subnet.addr().is_ipv4());
        let ipv6 = subnets.iter().find(|subnet| subnet.addr().is_ipv6());

        // With `accept_ra`, IPv6 addresses come from router advertisements.
        let needs_ipv6 = !settings.accept_ra && (spec.ipv6 || ipv4.is_none());
        if needs_ipv6 && ipv4.is_some() && ipv6.is_none() {
            let message = format!("--ipv6 is set, but {parent} has no IPv6 subnet; hint: specify both with --subnet");
            return Err(Error::Invalid(ErrorCode::InvalidSubnet, message));
        }

        if let Some(subnet) = ipv4 {
            spec.subnets.push(subnet.to_string());
        }
        if needs_ipv6 && let Some(subnet) = ipv6 {
            spec.subnets.push(subnet.to_string());
        }
        warnings.extend(spec.subnets.iter().map(|subnet| format!("using subnet {subnet} from {parent}")));
    }

    let mut resolved = spec.resolve()?;
    resolved.parent = auto_parent::resolve(cx, &resolved.parent, &resolved.subnets)?;
    if let Some(problem) = mistakes::overlay_on_lan(cx, &resolved.settings, &resolved.subnets)? {
        return Err(Error::Conflict(ErrorCode::SubnetOverlap, join_hint(&problem.reason, problem.hint.as_deref())));
    }
    resolved.warnings.extend(warnings);
    Ok((spec, resolved))
}

/// Marks a container runtime's definition as complete. A runtime omits the subnet only if it wants no addresses.
pub(crate) fn without_parent_subnet(spec: NetworkSpec) -> NetworkSpec {
    NetworkSpec { no_subnet: spec.subnets.is_empty() && on_lan(&spec).is_some(), ..spec }
}

/// Rejects a Docker network on a LAN whose IPv4 subnet came from a default pool.
///
/// Docker requests the pool without naming the parent, so the subnet cannot be corrected, only rejected.
pub(crate) fn reject_default_pool(cx: &Context, spec: &NetworkSpec, pools: &[PendingPool]) -> Result<(), Error> {
    let Some(Resolved { parent, .. }) = on_lan(spec) else { return Ok(()) };
    let Ok(resolved) = spec.resolve() else { return Ok(()) };
    let Some(subnet) = resolved.subnets.iter().find(|subnet| !subnet.is_ipv6()) else { return Ok(()) };

    let is_from_default_pool = |prefix| pools.iter().any(|pool| pool.is_default && pool.id.subnet == prefix);
    // Docker before 28 cannot disable IPv4, so it adds a default pool to a network that is meant for IPv6 only.
    if resolved.subnets.iter().any(|subnet| subnet.is_ipv6() && !is_from_default_pool(subnet.prefix)) {
        return Ok(());
    }

    let parent = auto_parent::resolve(cx, &parent, &resolved.subnets)?;
    let Some(parent) = parent.name() else { return Ok(()) };
    let lans: Vec<IpNet> = parent_subnets(cx, parent)?.into_iter().filter(|lan| lan.addr().is_ipv4()).collect();
    let is_default = if spec.labels.contains_key(DOCKER_IPAM_LABEL) {
        is_chosen_by_docker(cx, subnet, &lans)?
    } else {
        is_from_default_pool(subnet.prefix)
    };
    if !is_default {
        return Ok(());
    }

    let lan = lans.first().map_or_else(|| "CIDR".to_owned(), ToString::to_string);
    Err(Error::Invalid(
        ErrorCode::InvalidSubnet,
        format!(
            "subnet {} comes from a default address pool, so containers could not reach the LAN on {parent}; hint: use \
             --ipam-driver trunkline with --subnet {lan} or with -o dhcp=true",
            subnet.prefix
        ),
    ))
}

/// Returns whether Docker's IPAM driver appears to have chosen `subnet`. Its requests do not say so.
fn is_chosen_by_docker(cx: &Context, subnet: &Subnet, lans: &[IpNet]) -> Result<bool, Error> {
    let is_block = ipam::local_default_pools().iter().any(|pool| pool.has_block(&subnet.prefix));
    let has_defaults =
        subnet.aux.is_empty() && (subnet.gateway.is_none() || subnet.gateway == subnet.presumed_router());
    let is_on_lan = lans.iter().any(|lan| lan.contains(&subnet.prefix) || subnet.prefix.contains(lan));
    if !is_block || !has_defaults || is_on_lan {
        return Ok(false);
    }
    if subnet.gateway.is_none() || !lans.is_empty() {
        return Ok(true);
    }

    // The LAN is unknown, so reject only the subnet that Docker would choose first.
    let avoid = host_ip::host_prefixes(cx)?;
    Ok(cx.registry.lock().addresses.allocator.next_default_v4(&avoid).is_ok_and(|next| next == subnet.prefix))
}
