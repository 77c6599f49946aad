//! The sysctls of an interface that Docker moves into a container and configures itself.
//!
//! The kernel resets an interface's IPv6 sysctls when it changes namespaces, so they cannot be set in advance.

use std::time::Duration;

use kernel::Netns;
use model::Ipv6Sysctl::DisableIpv6;
use model::{Container, Endpoint, Ipv6Sysctl, Ipv6Sysctls, Network, Stage};
use plan::{LinkInfo, LinkTag, Op, Sysctl, SysctlFamily};

use crate::context::Context;
use crate::interfaces::namespaces;
use crate::{Error, persist};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The maximum number of times to check whether Docker has brought the interface up.
const MAX_POLLS: usize = 500;

/// Parses the endpoint sysctls that Docker sets itself. See [`model::Handoff::sysctls`].
pub(super) fn parse(option: &str) -> Vec<Sysctl> {
    option.split(',').filter_map(parse_one).collect()
}

fn parse_one(setting: &str) -> Option<Sysctl> {
    let (name, value) = setting.split_once('=')?;
    let (family, key) = match name.split('.').collect::<Vec<_>>()[..] {
        ["net", "ipv4", "conf", _, key] => (SysctlFamily::Ipv4, key),
        ["net", "ipv6", "conf", _, key] => (SysctlFamily::Ipv6, key),
        _ => return None,
    };
    (!key.contains('/')).then(|| Sysctl { family, key: key.into(), value: value.into() })
}

/// Returns those endpoint sysctls in `option` that Trunkline would otherwise write.
pub(super) fn of_option(option: &str) -> Ipv6Sysctls {
    let mut sysctls = Ipv6Sysctls::new();
    for setting in parse(option).iter().filter(|setting| setting.family == SysctlFamily::Ipv6) {
        if let Some(sysctl) = Ipv6Sysctl::ALL.into_iter().find(|sysctl| sysctl.key() == setting.key)
            && let Ok(value) = setting.value.trim().parse()
        {
            sysctls.insert(sysctl, value);
        }
    }
    sysctls
}

/// Adds what is configured for the whole `container` to the `sysctls` of one interface, which take precedence.
pub(super) fn with_container(mut sysctls: Ipv6Sysctls, container: &Container) -> Ipv6Sysctls {
    if container.disables_ipv6 == Some(true) {
        sysctls.entry(DisableIpv6).or_insert(1);
    }
    sysctls
}

/// Writes the planned sysctls of the endpoint's `link`, which Docker has just moved into the sandbox `at`.
pub(super) fn apply(
    cx: &Context,
    network: &Network,
    endpoint: &Endpoint,
    at: &Netns,
    link: &LinkInfo,
) -> Result<(), Error> {
    // Before version 28, Docker applies the container's own sysctls at about this time. Writing a value that the
    // interface gets anyway could undo one of them.
    let mut sysctls = plan::sysctls::planned(network, endpoint);
    sysctls.retain(|sysctl, value| *value != initial_value(endpoint, *sysctl));
    if sysctls.is_empty() {
        return Ok(());
    }

    let tag = LinkTag::of(endpoint.id.as_str());
    let failed = Error::kernel("set the sysctls of container", endpoint.display_name());
    write_after_docker(cx, at, link, &sysctls).map_err(&failed)?;

    // Docker does not wait for us, so an advertisement may have reached the interface before the sysctls did.
    if plan::sysctls::refuses_addresses(&sysctls)
        && let Some(link) = cx.kernel.observe(at, Some(&[tag])).map_err(&failed)?.pop()
    {
        let ops = plan::sysctls::remove_refused(endpoint, &sysctls, &link);
        if !ops.is_empty() {
            cx.kernel.apply(at, tag, &ops).map_err(&failed)?;
        }
    }
    Ok(())
}

/// Writes `sysctls` at the first moment at which Docker will not overwrite them.
fn write_after_docker(cx: &Context, at: &Netns, link: &LinkInfo, sysctls: &Ipv6Sysctls) -> Result<(), kernel::Error> {
    let tag = LinkTag(link.group);
    // Docker writes `disable_ipv6` just before it brings the interface up. The first attempt can also fail, because
    // Docker is renaming the interface.
    if (link.up || !sysctls.contains_key(&DisableIpv6)) && write(cx, at, tag, sysctls).is_ok() {
        return Ok(());
    }

    for _ in 0..MAX_POLLS {
        let is_down = cx.kernel.observe(at, Some(&[tag])).is_ok_and(|links| links.iter().any(|link| !link.info.up));
        if !is_down {
            break;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    write(cx, at, tag, sysctls)
}

/// Returns the value with which Docker brings an interface up, unless the user has chosen another.
fn initial_value(endpoint: &Endpoint, sysctl: Ipv6Sysctl) -> i64 {
    if sysctl == DisableIpv6 { i64::from(endpoint.ep_iface.addrv6.is_none()) } else { sysctl.kernel_default() }
}

/// Disables IPv6 on the interfaces of a container whose configuration has become known only after they were set up.
pub(super) fn disable_ipv6(cx: &Context, endpoint: &Endpoint) -> Result<(), Error> {
    if persist::handoff_stage(cx, &endpoint.id) != Some(Stage::Live) {
        return Ok(());
    }

    let at = namespaces::netns_of(&endpoint.attachment);
    let failed = Error::kernel("disable IPv6 in container", endpoint.display_name());
    let tags = [LinkTag::of(endpoint.id.as_str()), plan::overlay::egress_tag(endpoint)];
    let links = match cx.kernel.observe(&at, Some(&tags)) {
        Err(error) if error.is_namespace_gone() => return Ok(()),
        links => links.map_err(&failed)?,
    };
    for link in links {
        write(cx, &at, LinkTag(link.info.group), &[(DisableIpv6, 1)].into()).map_err(&failed)?;
    }
    Ok(())
}

fn write(cx: &Context, at: &Netns, tag: LinkTag, sysctls: &Ipv6Sysctls) -> Result<(), kernel::Error> {
    let ops: Vec<Op> = plan::sysctls::to_writes(sysctls).into_iter().map(Op::SetSysctl).collect();
    cx.kernel.apply(at, tag, &ops).map(drop)
}
