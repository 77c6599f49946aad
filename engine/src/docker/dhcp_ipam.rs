//! Serves Docker's IPAM requests on DHCP networks.
//!
//! Docker asks for an address before it creates the endpoint, and accepts no other address afterward. The lease is
//! therefore obtained in *advance*, for the container that Docker named or that is most likely starting. The endpoint
//! then takes it over. An address from the `ip` option needs no such guess, so it is leased with the endpoint.

use std::net::IpAddr;
use std::time::Instant;

use ipnet::Ipv4Net;
use model::{ErrorCode, Name, Network};

use crate::Error;
use crate::context::Context;
use crate::context::locks::Lock;
use crate::docker::{binding, static_ipam};
use crate::endpoints::attach::{Workload, pipeline};
use crate::managers::dhcp::advance;
use crate::managers::dhcp::lease::Advance;
use crate::managers::set::Managers;

/// Returns the address for `workload`, which will be the next endpoint of Docker's network `id`.
pub(super) fn advance_address(
    cx: &Context,
    managers: &Managers,
    id: &str,
    network: &Network,
    workload: &Workload,
) -> Result<Ipv4Net, Error> {
    let _guard = cx.locks.take(workload.request.owner.clone().map(Lock::Owner));
    managers.dhcp.end_advances(cx, |other, _| other == id);
    static_ipam::forget(cx, id)?;

    let requested = workload.request.options.ip;
    let in_subnet = requested.and_then(|ip| Ipv4Net::new(ip, network.subnet_of(ip.into())?.prefix.prefix_len()).ok());
    let (address, lease) = match in_subnet {
        Some(address) => (address, None),
        None => {
            let (saved_as, held) = pipeline::lease_in_advance(cx, managers, network, workload)?;
            (held.lease.address, Some((saved_as, held)))
        }
    };

    let advance = Advance {
        network: network.clone(),
        address: address.addr(),
        is_requested: requested.is_some(),
        lease,
        since: Instant::now(),
    };
    managers.dhcp.put_advance(id, advance);
    Ok(address)
}

/// Returns the name of the stopped container that is the DHCP server of Docker's network `id`.
pub(crate) fn stopped_server(cx: &Context, managers: &Managers, id: &str) -> Option<Name> {
    let network = binding::bound_network(cx, id).ok()?;
    managers.dhcp.stopped_server(cx, &network)?.name
}

/// Gives up the lease for `address` if Docker's network `id` has not used it for an endpoint.
pub(crate) fn cancel(cx: &Context, managers: &Managers, id: &str, address: IpAddr) {
    managers.dhcp.end_advances(cx, |other, advance| other == id && advance.address == address);
}

/// Gives up the leases for which Docker did not create an endpoint within the grace period.
pub(crate) fn sweep_advances(cx: &Context, managers: &Managers) {
    managers.dhcp.end_advances(cx, |_, advance| advance.since.elapsed() > cx.config.runtime_grace_period);
}

/// Makes `workload` use the address that Docker has for it, if any, as a lease or a static address. Fails if its
/// settings ask for another lease, and would do so again at every start.
pub(super) fn take_over_advance(
    cx: &Context,
    managers: &Managers,
    network: &Network,
    workload: &mut Workload,
) -> Result<(), Error> {
    if !network.settings.dhcp {
        return Ok(());
    }
    let Some(handoff) = &mut workload.handoff else { return Ok(()) };
    let Some(address) = handoff.assigned.addr.map(|assigned| assigned.addr()) else { return Ok(()) };
    let request = &mut workload.request;

    if static_ipam::is_offered(cx, &handoff.network, address.into()) {
        request.ip = Some(address);
        // Before version 29, Docker can use the `ip` option only together with the same static address.
        if request.options.ip.is_some() {
            static_ipam::withdraw(cx, managers, &handoff.network, address.into())?;
        }
        return Ok(());
    }

    let advance = managers.dhcp.advance(&handoff.network).filter(|advance| advance.address == address);
    let (is_requested, lease) = match advance {
        Some(advance) => (advance.is_requested, advance.lease.map(|(_, lease)| lease)),
        None => {
            let kept = advance::lost_advance(cx, network, address);
            (kept.is_none() || request.options.ip.is_some(), kept)
        }
    };
    if let Some(ip) = request.options.ip.filter(|ip| !is_requested || *ip != address) {
        return Err(too_late(&format!("the option ip={ip}")));
    }

    if let Some(mac) = request.mac
        && lease.as_ref().is_some_and(|held| held.lease.client.id != mac)
    {
        // `docker network connect` saves the MAC address, so the next start will find it in time.
        if handoff.is_named || is_requested {
            cancel(cx, managers, &handoff.network, address.into());
            request.options.ip = Some(address);
            return Ok(());
        }
        // Tools that recreate a container copy the MAC address that it was given. It runs with any lease.
        if !advance::is_known_client(cx, network, mac) {
            return Err(too_late(&format!("the MAC address {mac}")));
        }
    }

    request.options.ip = is_requested.then_some(address);
    handoff.lease = lease;
    Ok(())
}

/// Explains an attach that failed because the server has another address for the container's vendor class.
pub(super) fn explain(workload: &Workload, error: Error) -> Error {
    let has_advance = workload.handoff.as_ref().is_some_and(|handoff| handoff.lease.is_some());
    if has_advance && workload.request.options.vendor_class.is_some() && error.code() == ErrorCode::DhcpNoLease {
        too_late("the vendor class")
    } else {
        error
    }
}

/// Returns the error for a `setting` that the lease would have needed.
fn too_late(setting: &str) -> Error {
    let message = format!(
        "Docker asked for an IP address without revealing {setting}, which the DHCP request needs; hint: give the \
         container a static address (ipv4_address or --ip), or give the network `ipam: {{driver: \"null\"}}` \
         (--ipam-driver null)"
    );
    Error::Invalid(ErrorCode::Unsupported, message)
}
