//! Decides whether a network from the shared store may reroute this host's traffic.

use ipam::Family;
use ipnet::IpNet;
use model::{ErrorCode, LinkName, Network};

use crate::Error;
use crate::context::Context;
use crate::interfaces::host_ip;
use crate::managers::host_access::{lan_sources, uses_macvlan};
use crate::managers::probe::ProbeManager;
use crate::schema::origin;

/// Returns whether root created, defined or updated the network on this host.
pub(crate) fn is_created_locally(cx: &Context, network: &Network) -> Result<bool, Error> {
    if cx.records.is_standalone() {
        return Ok(true);
    }

    let key = origin::origin_marker_key(&network.id);
    Ok(cx.local.get(&key).map_err(Error::store("read", &key))?.is_some())
}

/// Returns whether an update from another host may have enabled host access to a LAN, after the checks that precede a
/// network's first use.
pub(super) fn is_enabled_elsewhere(cx: &Context, network: &Network) -> Result<bool, Error> {
    Ok(uses_macvlan(network) && network.history.generation > 0 && !is_created_locally(cx, network)?)
}

/// Checks the subnets of a network on which another host enabled host access, and probes its next addresses.
pub(super) fn authorize_host_access(probe: &ProbeManager, cx: &Context, network: &Network) -> Result<(), Error> {
    check_subnets(cx, network)?;
    probe_untrusted(probe, cx, network)
}

/// Probes the addresses that will be allocated next. Host access reroutes the host's traffic to them, so none may
/// belong to a LAN neighbor.
pub(crate) fn probe_untrusted(probe: &ProbeManager, cx: &Context, network: &Network) -> Result<(), Error> {
    host_ip::refresh_host_addresses(cx)?;

    // Probe even if the record disables probing, because the record is untrusted.
    let mut probing = network.clone();
    probing.settings.probe = true;
    probe.reprobe_next(cx, &probing)
}

/// Fails unless every subnet is on the parent's LAN or allowed by `--host-access`, because host access reroutes the
/// host's traffic for these subnets. Leases need no check, because they get routes only on the parent's LAN.
pub(crate) fn check_subnets(cx: &Context, network: &Network) -> Result<(), Error> {
    let mut allowed = match &network.parent {
        Some(parent) => prefixes_on(cx, parent)?,
        None => Vec::new(),
    };
    allowed.extend(&cx.config.host_access);

    let configured = lan_sources::configured_subnets(network, Family::Ipv4)
        .chain(lan_sources::configured_subnets(network, Family::Ipv6));
    let mut subnets = configured.map(|subnet| subnet.prefix);
    let Some(subnet) = subnets.find(|subnet| !allowed.iter().any(|prefix| prefix.contains(subnet))) else {
        return Ok(());
    };

    let parent = network.parent.as_ref().map_or("the parent interface", LinkName::as_str);
    Err(Error::Conflict(
        ErrorCode::PermissionDenied,
        format!(
            "network {} has a host_access option that was set on another host and would route this host's traffic \
             for {subnet} to containers; hint: to allow this, assign an address in {subnet} to {parent}, or start \
             the daemon with --host-access {subnet}",
            network.name
        ),
    ))
}

/// Returns the prefixes that are directly connected to `parent`.
fn prefixes_on(cx: &Context, parent: &LinkName) -> Result<Vec<IpNet>, Error> {
    let failed = Error::kernel("inspect parent interface", parent);
    let Some(link) = cx.kernel.host_link(parent).map_err(&failed)? else { return Ok(Vec::new()) };
    let addresses = cx.kernel.host_addresses(Some(link.index)).map_err(&failed)?;
    Ok(addresses.into_iter().map(|observed| observed.address.trunc()).collect())
}
