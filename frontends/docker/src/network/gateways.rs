//! Removes the gateways that Docker invents for an overlay with `remote` or `group`.
//!
//! Docker reserves a gateway in every subnet. No host has that address on these overlays, where a gateway means a real
//! router behind the tunnel. An invented one would therefore replace egress and published ports with a dead route.

use std::net::IpAddr;

use engine::Engine;
use ipnet::IpNet;

use crate::Error;
use crate::wire::CreateNetwork;

/// The number of addresses in the smallest useful `--ip-range`.
const MIN_RANGE: u8 = 4;

/// Clears each gateway of an overlay's `request` that the user did not name, if its options name the peers.
pub(super) fn keep_only_named(engine: &Engine, request: &mut CreateNetwork) -> Result<(), Error> {
    if !model::option::names_peers(&super::driver_options(&request.options)?) {
        return Ok(());
    }

    for data in request.ipv4.iter_mut().chain(&mut request.ipv6) {
        let Ok(gateway) = data.gateway.parse::<IpNet>() else { continue };
        let is_automatic =
            if super::is_foreign(data) { may_be_dockers_choice(gateway) } else { engine.has_chosen_gateway(gateway) };
        if is_automatic {
            data.gateway.clear();
        }
    }
    Ok(())
}

/// Returns whether `gateway` is the first address of its subnet or of a range, which Docker's own IPAM driver takes by
/// default. That driver reveals neither the range nor whether the user named the address.
fn may_be_dockers_choice(gateway: IpNet) -> bool {
    let last_byte = match gateway.addr() {
        IpAddr::V4(address) => address.octets()[3],
        IpAddr::V6(address) => address.octets()[15],
    };
    last_byte.is_multiple_of(MIN_RANGE)
        || model::Subnet::bare(gateway.trunc()).presumed_router() == Some(gateway.addr())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_chooses_only_the_start_of_a_subnet_or_range() {
        for gateway in ["10.9.0.1/24", "10.9.0.128/24", "10.9.1.0/16", "fd00:9::1/64"] {
            assert!(may_be_dockers_choice(gateway.parse().unwrap()), "{gateway}");
        }
        for gateway in ["10.9.0.254/24", "10.9.1.1/16", "fd00:9::2/64"] {
            assert!(!may_be_dockers_choice(gateway.parse().unwrap()), "{gateway}");
        }
    }
}
