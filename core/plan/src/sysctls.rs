//! The IPv6 sysctls of an endpoint's interface. The container's own values outrank the network's.

use model::Ipv6Sysctl::{
    AcceptRa, AcceptRaRtInfoMaxPlen, AcceptRaRtInfoMinPlen, Autoconf, DisableIpv6, RaDefrtrMetric,
};
use model::{Endpoint, Ipv6Sysctls, Network};

use crate::{ADVERTISED_PREFIX_LEN, Sysctl};

/// Returns the sysctls to write on an endpoint's interface. The others keep the container's defaults.
pub fn planned(network: &Network, endpoint: &Endpoint) -> Ipv6Sysctls {
    let has_ipv6 = match endpoint.sysctls.get(&DisableIpv6) {
        Some(value) => *value == 0,
        None => wants_ipv6(network, endpoint),
    };

    let mut sysctls = Ipv6Sysctls::from([(DisableIpv6, i64::from(!has_ipv6))]);
    if has_ipv6 {
        sysctls.extend(for_advertisements(network, endpoint));
    }
    sysctls.extend(&endpoint.sysctls);
    sysctls
}

/// Converts `sysctls` to the form that link plans have.
pub fn to_writes(sysctls: &Ipv6Sysctls) -> Vec<Sysctl> {
    sysctls.iter().map(|(sysctl, value)| Sysctl::ipv6(sysctl.key(), &value.to_string())).collect()
}

/// Returns those of a namespace's `defaults` for new interfaces that the container has chosen.
pub fn chosen_defaults(network: &Network, mut defaults: Ipv6Sysctls) -> Ipv6Sysctls {
    defaults.retain(|sysctl, value| *value != sysctl.kernel_default());
    // A container that routes needs `accept_ra=2` on its LAN. That must not open its other networks to advertisements,
    // with which a neighbor could take its traffic past a `via` gateway.
    if !network.settings.accept_ra {
        defaults.remove(&AcceptRa);
    }
    defaults
}

/// Returns the `observed` sysctls of a fully configured interface that someone else has written since.
pub fn changed(network: &Network, endpoint: &Endpoint, mut observed: Ipv6Sysctls) -> Ipv6Sysctls {
    let planned = planned(network, endpoint);
    observed.retain(|sysctl, value| *value != planned.get(sysctl).copied().unwrap_or(sysctl.kernel_default()));
    observed
}

/// Returns whether to enable IPv6. It stays enabled on an interface without addresses, which the container configures.
fn wants_ipv6(network: &Network, endpoint: &Endpoint) -> bool {
    let interface = &endpoint.ep_iface;
    let has_ipv6_route = endpoint.routes.iter().flatten().any(|route| route.destination.addr().is_ipv6());
    interface.addrv6.is_some() || interface.addr.is_none() || network.settings.accept_ra || has_ipv6_route
}

/// Returns the network's settings for router advertisements.
fn for_advertisements(network: &Network, endpoint: &Endpoint) -> Ipv6Sysctls {
    let settings = &network.settings;
    // Docker's built-in drivers leave these to the container. However, an advertised router would bypass a `via`
    // gateway, and a container that was meant to have no address would get a public one.
    let keeps_defaults = endpoint.is_docker()
        && endpoint.ep_iface.addresses().next().is_some()
        && !network.options.contains_key("accept_ra")
        && settings.via.is_empty();

    let mut sysctls = Ipv6Sysctls::new();
    if settings.accept_ra {
        let length = i64::from(ADVERTISED_PREFIX_LEN);
        sysctls.extend([
            (AcceptRaRtInfoMinPlen, length),
            (AcceptRaRtInfoMaxPlen, length),
            (AcceptRa, 1),
            (Autoconf, 1),
        ]);
    } else if !keeps_defaults {
        sysctls.extend([(AcceptRa, 0), (Autoconf, 0)]);
    }

    // If an advertised default route had the usual metric, Docker could not add its own, and would fail to connect the
    // container to an IPv6 bridge.
    if endpoint.is_docker() && !settings.driver.is_overlay() {
        sysctls.insert(RaDefrtrMetric, RaDefrtrMetric.kernel_default() + 1);
    }
    sysctls
}
