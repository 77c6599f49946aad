//! The IPv6 sysctls of an endpoint's interface. The container's own values outrank the network's.

use model::Ipv6Sysctl::{
    AcceptRa, AcceptRaRtInfoMaxPlen, AcceptRaRtInfoMinPlen, Autoconf, DisableIpv6, RaDefrtrMetric,
};
use model::{Endpoint, Ipv6Sysctl, Ipv6Sysctls, Network, Runtime, option};

use crate::{ADVERTISED_PREFIX_LEN, ObservedLink, Op, Route, Sysctl, guard, is_link_local};

/// Returns the sysctls to write on an endpoint's interface. The others keep the container's defaults.
pub fn planned(network: &Network, endpoint: &Endpoint) -> Ipv6Sysctls {
    let has_ipv6 = match endpoint.sysctls.get(&DisableIpv6) {
        Some(value) => *value == 0,
        None => wants_ipv6(network, endpoint),
    };

    let mut sysctls = Ipv6Sysctls::from([(DisableIpv6, i64::from(!has_ipv6))]);
    sysctls.extend(refusal(network, endpoint, has_ipv6).iter().copied());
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

/// Returns whether `sysctls` keep an interface from taking an address from the router.
pub fn refuses_addresses(sysctls: &Ipv6Sysctls) -> bool {
    [AcceptRa, Autoconf].iter().any(|sysctl| sysctls.get(sysctl) == Some(&0))
}

/// Returns the operations that remove what an interface has taken from the router although its `sysctls` refuse it.
/// The sysctls affect only later advertisements, so the kernel would keep it until it expires, which can take weeks.
pub fn remove_refused(endpoint: &Endpoint, sysctls: &Ipv6Sysctls, link: &ObservedLink) -> Vec<Op> {
    let mut taken = link.advertised.clone();
    // Before Linux 5.18, only its interface identifier shows that an address is from the router.
    for address in link.addresses.iter().filter(|address| guard::is_autoconfigured(endpoint, address.addr())) {
        if !is_link_local(address) && endpoint.addresses().all(|own| own != *address) {
            taken.addresses.push(*address);
            taken.routes.push(Route::new(address.trunc(), None));
        }
    }

    let mut ops = Vec::new();
    if refuses_addresses(sysctls) {
        ops.extend(taken.addresses.iter().copied().map(Op::DelAddress));
    }
    // The route of an address that someone is adding right now can look like an advertised one.
    let has_met_router = taken.has_router || !taken.addresses.is_empty();
    taken.routes.retain(|route| endpoint.addresses().all(|own| own.trunc() != route.destination));
    if has_met_router && sysctls.get(&AcceptRa) == Some(&0) {
        ops.extend(taken.routes.into_iter().map(Op::DelRoute));
    }
    ops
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
    // An older version wrote nothing else on an interface without IPv6, so a difference need not be the container's.
    if endpoint.sysctls.is_empty() && DisableIpv6.is_on(&planned) && DisableIpv6.is_on(&observed) {
        return Ipv6Sysctls::new();
    }

    observed.retain(|sysctl, value| *value != planned.get(sysctl).copied().unwrap_or(sysctl.kernel_default()));
    observed
}

/// Returns whether to enable IPv6. It stays enabled on an interface without addresses, which the container configures.
fn wants_ipv6(network: &Network, endpoint: &Endpoint) -> bool {
    let interface = &endpoint.ep_iface;
    let has_ipv6_route = endpoint.routes.iter().flatten().any(|route| route.destination.addr().is_ipv6());
    interface.addrv6.is_some() || interface.addr.is_none() || network.settings.accept_ra || has_ipv6_route
}

/// Returns the settings that keep an interface from taking an address from the router.
///
/// These also apply while IPv6 is off, because the container can enable it at any time. In that state, they go no
/// further than the user or the runtime's own macvlan driver does, since the container may be counting on an address.
fn refusal(network: &Network, endpoint: &Endpoint, has_ipv6: bool) -> &'static [(Ipv6Sysctl, i64)] {
    let settings = &network.settings;
    if settings.accept_ra {
        return &[];
    }

    // An advertised router would bypass a `via` gateway.
    let is_refused_by_user = network.options.contains_key(option::ACCEPT_RA.key) || !settings.via.is_empty();
    if is_refused_by_user || (has_ipv6 && !endpoint.is_docker()) {
        return &[(AcceptRa, 0), (Autoconf, 0)];
    }

    // Docker's own driver turns IPv6 off on an interface without addresses, whereas `wants_ipv6` leaves it on.
    let has_no_address = endpoint.ep_iface.addresses().next().is_none();
    let has_asked_for_ipv6 = endpoint.sysctls.get(&DisableIpv6) == Some(&0);
    match endpoint.owner.as_ref().map(|owner| owner.runtime) {
        Some(Runtime::Docker) if has_no_address && !has_asked_for_ipv6 => &[(AcceptRa, 0)],
        Some(Runtime::Podman) => &[(Autoconf, 0)],
        _ => &[],
    }
}

/// Returns the network's settings for the router advertisements that an interface accepts.
fn for_advertisements(network: &Network, endpoint: &Endpoint) -> Ipv6Sysctls {
    let settings = &network.settings;
    let mut sysctls = Ipv6Sysctls::new();
    if settings.accept_ra {
        let length = i64::from(ADVERTISED_PREFIX_LEN);
        sysctls.extend([
            (AcceptRaRtInfoMinPlen, length),
            (AcceptRaRtInfoMaxPlen, length),
            (AcceptRa, 1),
            (Autoconf, 1),
        ]);
    }

    // If an advertised default route had the usual metric, Docker could not add its own, and would fail to connect the
    // container to an IPv6 bridge.
    if endpoint.is_docker() && !settings.driver.is_overlay() {
        sysctls.insert(RaDefrtrMetric, RaDefrtrMetric.kernel_default() + 1);
    }
    sysctls
}
