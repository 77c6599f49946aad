//! Inspects and validates the parent interface of a new network.

use std::cell::RefCell;
use std::collections::BTreeMap;

use kernel::{HostAddress, Kernel};
use model::{ErrorCode, LinkName, Network, NetworkId, NetworkSpec, Parent, ProvisionedLink, Resolved, Subnet};
use plan::parent::{HostLinks, ParentChoice};
use plan::{LinkInfo, ObservedKind, parent};

use crate::context::Context;
use crate::interfaces::{host_ip, links};
use crate::managers::host_access::lan_sources;
use crate::managers::overlay_access::participation;
use crate::networks::draft::HostFacts;
use crate::networks::mistakes::ParentFacts;
use crate::networks::{mistakes, uplink};
use crate::{Error, system};

/// The default MTU of a dummy interface, in bytes (net/ethernet/eth.c, `ether_setup`).
const DUMMY_MTU: u32 = 1500;

/// The network label that retains an alternative name that is too long for the `parent` option.
pub(super) const ALTNAME_LABEL: &str = "trunkline.parent";

/// Returns `spec` with the parent's primary name in place of an alternative name longer than [`LinkName::MAX`]. VLAN
/// suffixes such as `.10` are preserved.
pub(crate) fn resolve_parent_altname(cx: &Context, spec: &NetworkSpec) -> Result<NetworkSpec, Error> {
    let mut spec = spec.clone();
    for key in ["parent", "link"] {
        let Some(given) = spec.options.get_mut(key).filter(|name| name.len() > LinkName::MAX) else { continue };
        let mut name_ends = vec![given.len()];
        name_ends.extend(given.match_indices('.').map(|(at, _)| at));
        for at in name_ends {
            let (name, rest) = given.split_at(at);
            let found = cx.kernel.alternative_name(name).map_err(Error::kernel("look up parent interface", name))?;
            if let Some(real) = found {
                if key == "parent" && rest.is_empty() {
                    spec.labels.insert(ALTNAME_LABEL.into(), name.into());
                }
                *given = format!("{real}{rest}");
                break;
            }
        }
    }
    Ok(spec)
}

/// Chooses and validates the parent, and gathers facts about the host. The caller must not hold the registry lock.
pub(super) fn inspect_host(
    cx: &Context,
    id: NetworkId,
    spec: &NetworkSpec,
    resolved: &Resolved,
) -> Result<HostFacts, Error> {
    let provisioned = cx.registry.lock().parents().clone();
    let host = HostLinkCache::new(cx.kernel.as_ref());
    let driver = resolved.settings.driver;
    let choice = parent::choose(&resolved.parent, driver.kind(), &id, &host, &provisioned);

    // Find the parent or, if it has yet to be created, the existing link below it.
    let lowest = choice.as_ref().ok().and_then(|choice| match choice.to_create.first() {
        Some(first) => host.link(first.lower()?),
        None => host.link(choice.name.as_ref()?),
    });
    if let Some(error) = host.error.into_inner() {
        return Err(Error::kernel("look up the parent interface of network", &spec.name)(error));
    }
    let choice = choice?;

    let own_dummy = choice.to_create.first().is_some_and(|first| first.lower().is_none());
    // Skip the check if a provisioned parent is currently missing.
    if lowest.is_some() || own_dummy {
        check_lower_link(cx, lowest.as_ref(), resolved)?;
    }

    let existing_parent = if choice.to_create.is_empty() { lowest.as_ref() } else { None };
    if resolved.settings.host_access && driver.is_overlay() {
        participation::check_routes(cx, &id, &resolved.subnets)?;
    } else if resolved.settings.host_access && resolved.settings.dhcp {
        lan_sources::check_parent(cx, existing_parent, &resolved.subnets)?;
    } else if resolved.settings.host_access {
        check_bridge_overlap(cx, &resolved.subnets, lowest.as_ref())?;
    }

    let mut facts = if let Some(name) = &choice.name
        && let Some(link) = existing_parent
    {
        inspect_parent(cx, name, link, resolved, &provisioned)?
    } else {
        ParentFacts::default()
    };
    if driver.is_routed()
        && !resolved.settings.internal
        && let Some(name) = &choice.name
        && let Some(lowest) = &lowest
        && !uplink::rests_on_dummy(cx, lowest)?
    {
        facts.uplinks = uplink::read(cx, name, existing_parent.map(|link| link.index))?;
    }
    if let Some(link) = lowest.filter(|link| !link.up) {
        let hint = links::bring_up_hint(cx, &link);
        facts.down = Some(format!("{} is down, so the network has no connectivity; hint: {hint}", link.name));
    }

    let needs_default_subnet = resolved.default_ipv4 || resolved.default_ipv6;
    let avoid = if needs_default_subnet || resolved.settings.driver.is_overlay() {
        host_ip::host_prefixes(cx)?
    } else {
        Vec::new()
    };
    Ok(HostFacts { id, choice, facts, avoid, ula: system::entropy()?, now: cx.config.clock.now() })
}

/// Checks that `parent` can carry the endpoints of an existing network, and returns the interface that it stands for.
pub(super) fn inspect_local_parent(cx: &Context, network: &Network, parent: &Parent) -> Result<ParentChoice, Error> {
    let spec = model::update::spec_of(network);
    let mut resolved = Resolved { parent: parent.clone(), ..spec.resolve()? };
    // Host access has its own checks at first use, and the host may not have its address yet.
    resolved.settings.host_access = false;
    Ok(inspect_host(cx, network.id.clone(), &spec, &resolved)?.choice)
}

/// Checks that this host's interfaces support the settings that differ between `old` and `new`.
pub(super) fn inspect_update(cx: &Context, old: &Network, new: &Network) -> Result<(), Error> {
    let parent = if let Some(name) = &new.parent
        && !new.has_own_dummy()
    {
        cx.kernel.host_link(name).map_err(Error::kernel("inspect parent interface", name))?
    } else {
        None
    };

    if new.settings.mtu != old.settings.mtu && (parent.is_some() || new.has_own_dummy()) {
        check_mtu(cx, parent.as_ref(), new.settings.mtu)?;
    }
    if new.settings.host_access && !old.settings.host_access {
        if new.settings.driver.is_overlay() {
            participation::check_routes(cx, &new.id, &new.subnets)?;
        } else if new.settings.dhcp {
            lan_sources::check_parent(cx, parent.as_ref(), &new.subnets)?;
        } else {
            check_bridge_overlap(cx, &new.subnets, parent.as_ref())?;
        }
    }
    Ok(())
}

/// Rejects host access to subnets that overlap a local bridge, such as Docker's. The host could take the address of a
/// container on the bridge, and would route traffic for the others to the parent.
fn check_bridge_overlap(cx: &Context, subnets: &[Subnet], parent: Option<&LinkInfo>) -> Result<(), Error> {
    let failed = Error::kernel("inspect", "the host's bridges");
    let links = cx.kernel.host_links().map_err(&failed)?;
    let addresses = cx.kernel.host_addresses(None).map_err(&failed)?;

    for HostAddress { link: index, address, .. } in addresses {
        let Some(bridge) = links.iter().find(|link| link.index == index && link.kind == ObservedKind::Bridge) else {
            continue;
        };
        // A bridge that contains a NIC is allowed, because it may be on the parent's LAN.
        let has_nic = links.iter().any(|port| port.master == Some(index) && port.is_nic());
        if has_nic || parent.is_some_and(|parent| parent.index == index) {
            continue;
        }

        let overlapping =
            subnets.iter().find(|subnet| subnet.prefix.contains(&address.trunc()) || address.contains(&subnet.prefix));
        if let Some(subnet) = overlapping {
            return Err(Error::Conflict(
                ErrorCode::SubnetOverlap,
                format!(
                    "subnet {} overlaps {} on {}, which host_access would make unreachable from this host; hint: \
                     choose another --subnet, or omit host_access",
                    subnet.prefix,
                    address.trunc(),
                    bridge.name
                ),
            ));
        }
    }
    Ok(())
}

/// Checks that the underlying link supports `mtu`. `lowest` is `None` for a dummy parent.
fn check_mtu(cx: &Context, lowest: Option<&LinkInfo>, mtu: Option<u32>) -> Result<(), Error> {
    let (max_mtu, detail) = match lowest {
        Some(link) => (
            max_parent_mtu(cx, link)?,
            format!("parent interface {0}; hint: lower the mtu option, or run: ip link set {0} mtu", link.name),
        ),
        None => (DUMMY_MTU, "a network without a parent interface; hint: set mtu to at most".to_owned()),
    };

    if let Some(mtu) = mtu.filter(|mtu| *mtu > max_mtu) {
        let suggested = if lowest.is_some() { mtu } else { max_mtu };
        return Err(Error::Invalid(
            ErrorCode::InvalidOption,
            format!("mtu {mtu} exceeds the MTU ({max_mtu}) of {detail} {suggested}"),
        ));
    }
    Ok(())
}

/// Checks that the underlying link supports the network's MTU and driver. `lowest` is `None` for a new dummy parent.
fn check_lower_link(cx: &Context, lowest: Option<&LinkInfo>, resolved: &Resolved) -> Result<(), Error> {
    check_mtu(cx, lowest, resolved.settings.mtu)?;
    let Some(link) = lowest else { return Ok(()) };
    if resolved.settings.driver.is_overlay() {
        return Ok(());
    }

    let nic = underlying_nic(cx, link)?;
    if !parent::may_be_nic(&nic.kind) {
        return Ok(());
    }

    let hardware = nic.name.parse().map(|name| cx.kernel.hardware(&name)).unwrap_or_default();
    Ok(parent::check_nic(&nic.name, resolved.settings.driver, &hardware)?)
}

/// Returns the largest MTU that a parent supports. A VLAN that Trunkline created can be raised to the MTU of its NIC.
fn max_parent_mtu(cx: &Context, link: &LinkInfo) -> Result<u32, Error> {
    let is_provisioned = link.name.parse().is_ok_and(|name: LinkName| cx.registry.lock().parents().contains_key(&name));
    Ok(if is_provisioned { underlying_nic(cx, link)?.mtu.max(link.mtu) } else { link.mtu })
}

/// Returns the link at the bottom of a VLAN stack, or `link` itself if it is not a VLAN.
fn underlying_nic(cx: &Context, link: &LinkInfo) -> Result<LinkInfo, Error> {
    if !matches!(link.kind, ObservedKind::Vlan(_)) {
        return Ok(link.clone());
    }

    let links = cx.kernel.host_links().map_err(Error::kernel("inspect the lower interfaces of", &link.name))?;
    Ok(parent::underlying_nic(link, &links).clone())
}

fn inspect_parent(
    cx: &Context,
    parent: &LinkName,
    link: &LinkInfo,
    resolved: &Resolved,
    provisioned: &BTreeMap<LinkName, ProvisionedLink>,
) -> Result<ParentFacts, Error> {
    let driver = resolved.settings.driver;
    let failed = Error::kernel("inspect parent interface", parent);
    if !provisioned.contains_key(parent) {
        // Avoid listing all host links unless the parent has a master to look up.
        let others = if link.master.is_some() { cx.kernel.host_links().map_err(&failed)? } else { Vec::new() };
        let master = others.iter().find(|other| Some(other.index) == link.master && !other.is_vrf());
        let mut uppers = cx.kernel.host_uppers(link.index).map_err(&failed)?;

        // Ignore host-access interfaces, because conflicts with their networks are checked separately.
        let registry = cx.registry.lock();
        uppers.retain(|upper| {
            !registry.ready_networks().any(|network| plan::host_access_tag(&network.id).0 == upper.group)
        });
        drop(registry);
        parent::check_link(link, driver, &uppers, master)?;
    }

    // An overlay's endpoints are not on its parent's LAN.
    if driver.is_overlay() { Ok(ParentFacts::default()) } else { mistakes::parent_facts(cx, link) }
}

/// Looks up host links by name and caches the results. The last lookup failure is saved in `error`.
pub(crate) struct HostLinkCache<'a> {
    kernel: &'a dyn Kernel,
    observed: RefCell<BTreeMap<LinkName, Option<LinkInfo>>>,
    pub(crate) error: RefCell<Option<kernel::Error>>,
}

impl<'a> HostLinkCache<'a> {
    pub(crate) fn new(kernel: &'a dyn Kernel) -> Self {
        Self { kernel, observed: RefCell::default(), error: RefCell::default() }
    }
}

impl HostLinks for HostLinkCache<'_> {
    fn link(&self, name: &LinkName) -> Option<LinkInfo> {
        if let Some(observed) = self.observed.borrow().get(name) {
            return observed.clone();
        }

        let found = match self.kernel.host_link(name) {
            Ok(found) => found,
            Err(error) => {
                self.error.replace(Some(error));
                None
            }
        };
        self.observed.borrow_mut().insert(name.clone(), found.clone());
        found
    }
}
