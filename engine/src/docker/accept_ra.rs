//! Applies the `accept_ra` option to an interface that Docker has moved into a container.
//!
//! The kernel resets an interface's IPv6 sysctls when it changes namespaces, so they cannot be set in advance. If the
//! network does not set the option, the container's defaults apply, as they do with Docker's built-in drivers.

use std::time::Duration;

use kernel::Netns;
use model::{Endpoint, Network};
use plan::{LinkInfo, LinkTag, Op, Sysctl, SysctlFamily};

use crate::Error;
use crate::context::Context;

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of times to check whether Docker has brought the interface up.
const MAX_POLLS: usize = 100;

/// Returns whether the network overrides the container's defaults. An advertised router would bypass a `via` gateway.
pub(super) fn decides_accept_ra(network: &Network) -> bool {
    network.options.contains_key("accept_ra") || !network.settings.via.is_empty()
}

/// Returns the setting that gives an advertised default route another metric than Docker's, if the endpoint can get
/// such a route. Docker could otherwise not add its own, and would fail to connect the container to an IPv6 bridge.
pub(super) fn router_metric(network: &Network, endpoint: &Endpoint) -> Option<Sysctl> {
    let has_ipv6 = network.settings.accept_ra || endpoint.ep_iface.addrv6.is_some();
    let sysctl = Sysctl { family: SysctlFamily::Ipv6, key: "ra_defrtr_metric".into(), value: "1025".into() };
    (has_ipv6 && !network.settings.driver.is_overlay()).then_some(sysctl)
}

/// Writes the IPv6 sysctls of the endpoint's `link` in the sandbox `at`, as far as the network decides them.
pub(super) fn apply_accept_ra(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    at: &Netns,
    link: &LinkInfo,
) -> Result<(), Error> {
    let mut sysctls = Vec::from_iter(router_metric(network, endpoint));
    if decides_accept_ra(network) {
        sysctls.extend(plan::endpoint(network, endpoint).sysctls);
    }
    if sysctls.is_empty() {
        return Ok(());
    }

    let tag = LinkTag::of(endpoint.id.as_str());
    let ops: Vec<Op> = sysctls.into_iter().map(Op::SetSysctl).collect();
    let apply = || cx.kernel.apply(at, tag, &ops).map(drop);

    // Docker disables IPv6 on an interface without an IPv6 address just before it brings the interface up.
    let is_overwritten = network.settings.accept_ra && endpoint.ep_iface.addrv6.is_none();
    // The first attempt can also fail, because Docker is renaming the interface.
    if (link.up || !is_overwritten) && apply().is_ok() {
        return Ok(());
    }

    for _ in 0..MAX_POLLS {
        let is_down = cx.kernel.observe(at, Some(&[tag])).is_ok_and(|links| links.iter().any(|link| !link.info.up));
        if !is_down {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    apply().map_err(Error::kernel("apply option accept_ra to container", endpoint.display_name()))
}
