//! Serves Docker's IPAM requests for static addresses on DHCP networks.
//!
//! `CreateEndpoint` does not say whether its address is static or leased, and the daemon may restart between the two
//! requests. A file in the runtime directory therefore has the address if a network's latest request was a static one.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

use ipnet::IpNet;

use crate::Error;
use crate::context::Context;
use crate::docker::offer::AddressRequest;
use crate::docker::{binding, naming, offer};
use crate::managers::set::Managers;

/// Sets `address` aside for the next endpoint of Docker's network `id`, and returns it with its prefix length.
pub(crate) fn offer(cx: &Context, managers: &Managers, id: &str, address: Ipv4Addr) -> Result<IpNet, Error> {
    let network = naming::resolved_network(cx, id)?;
    managers.dhcp.end_advances(cx, |other, _| other == id);
    let network = managers.dhcp.prepare_static(cx, &network, address)?;

    let path = path(cx, id);
    fs::write(&path, address.to_string()).map_err(Error::file("write", &path))?;
    let offered = offer::offer(cx, managers, &network.id, AddressRequest::Address(address.into()), &[]);
    if offered.is_err() {
        forget(cx, id)?;
    }
    offered
}

/// Returns whether the latest request on Docker's network `id` was for the static `address`.
pub(super) fn is_offered(cx: &Context, id: &str, address: IpAddr) -> bool {
    fs::read_to_string(path(cx, id)).is_ok_and(|text| text == address.to_string())
}

/// Ends the offer of `address` on Docker's network `id`, if there is one. An endpoint that uses it is unaffected.
pub(crate) fn withdraw(cx: &Context, managers: &Managers, id: &str, address: IpAddr) -> Result<(), Error> {
    if !is_offered(cx, id, address) {
        return Ok(());
    }

    forget(cx, id)?;
    offer::withdraw(cx, managers, &binding::bound_network(cx, id)?, address)
}

/// Records that the latest request on Docker's network `id` is not for a static address.
pub(super) fn forget(cx: &Context, id: &str) -> Result<(), Error> {
    let path = path(cx, id);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Error::file("remove", &path)(error)),
        _ => Ok(()),
    }
}

fn path(cx: &Context, id: &str) -> PathBuf {
    cx.intents.path().join(format!("docker-static-{}", id.replace('/', "_")))
}
