//! Tells the gateways that the user has named from those that exist only because Docker wants one in every subnet.
//!
//! On an overlay with `remote` or `group`, a gateway means a real router behind the tunnel. Using an invented one would
//! replace egress and published ports with a dead route, and ignoring a named one would bypass the user's firewall.

use std::collections::BTreeMap;

use engine::Engine;
use ipnet::IpNet;
use model::{DriverKind, Family, Subnet};

use super::{GATEWAY, INTERNAL, NETWORK};
use crate::wire::CreateNetwork;
use crate::{Error, Session};

/// Returns whether the network must have no gateway unless the user names one.
pub(super) fn must_be_named(kind: DriverKind, request: &CreateNetwork) -> Result<bool, Error> {
    let options = super::driver_options(&request.options)?;
    Ok(kind == DriverKind::Overlay && model::option::names_peers(&options) && !options.contains_key(NETWORK))
}

/// Returns whether `-o gateway` names a gateway in `family`.
pub(super) fn is_named_by_option(options: &BTreeMap<String, String>, family: Family) -> bool {
    let gateway = options.get(GATEWAY).and_then(|text| text.parse().ok());
    gateway.is_some_and(|address| Family::of(address) == family)
}

/// Clears each gateway of `request` that the user did not name. Fails if that cannot be known.
pub(super) fn keep_only_named(engine: &Engine, session: &Session, request: &mut CreateNetwork) -> Result<(), Error> {
    let options = super::driver_options(&request.options)?;
    let has_declined = session.take_declined_gateway(&options);
    let is_internal = super::flag(&request.options, INTERNAL);
    let creation = request.creation();
    for data in request.ipv4.iter_mut().chain(&mut request.ipv6) {
        let Ok(gateway) = data.gateway.parse::<IpNet>() else { continue };
        let has_option = is_named_by_option(&options, Family::of(gateway.addr()));
        if has_declined && !has_option {
            continue;
        }

        let is_settled = has_option || is_internal;
        if super::is_foreign(data) && !is_settled {
            let address = gateway.addr();
            return Err(super::invalid_option(&format!(
                "Docker's default IPAM driver does not reveal whether you named the gateway {address}; hint: add \
                 --ipam-driver trunkline, which is `ipam: {{driver: trunkline}}` in Compose, or add -o \
                 gateway={address} if that is a router behind the tunnel"
            )));
        }
        if super::is_foreign(data) || engine.runtimes().has_chosen_gateway(creation, gateway) {
            data.gateway.clear();
        }
    }
    Ok(())
}

/// Clears each gateway at its subnet's own address with which Trunkline's IPAM driver leaves the choice to the network.
/// One that the user has named stays, and gives a network on a LAN no gateway.
pub(super) fn clear_placeholders(engine: &Engine, kind: DriverKind, request: &mut CreateNetwork) {
    let creation = request.creation();
    for data in request.ipv4.iter_mut().chain(&mut request.ipv6) {
        let Ok(gateway) = data.gateway.parse::<IpNet>() else { continue };
        // On a point-to-point link, that address is usable (RFC 3021).
        if gateway != gateway.trunc() || gateway.prefix_len() + 1 == gateway.max_prefix_len() {
            continue;
        }
        let is_chosen = engine.runtimes().has_chosen_gateway(creation, gateway);
        if kind == DriverKind::Overlay || Subnet::bare(gateway).is_tiny() || is_chosen {
            data.gateway.clear();
        }
    }
}
