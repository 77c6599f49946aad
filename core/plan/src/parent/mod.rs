//! Resolves parent interfaces, plans missing ones and rejects incompatible configurations.

mod vlan_8021q;

use std::collections::{BTreeMap, BTreeSet};

use model::{
    Driver, DriverKind, LinkName, MacvlanMode, Network, NetworkId, Parent, ProvisionedKind, ProvisionedLink, VlanStep,
};

use self::vlan_8021q::{Verify, plan_vlans, verify_record};
use crate::error::Error;
use crate::macvlan_ipvlan::conflicts;
pub use crate::macvlan_ipvlan::{Tenant, check_sharing};
use crate::observed::{Hardware, LinkInfo, ObservedKind};

/// Read access to the host's interfaces.
pub trait HostLinks {
    /// Returns the interface with the given name, if it exists.
    fn link(&self, name: &LinkName) -> Option<LinkInfo>;
}

/// The resolved parent interface for a new network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentChoice {
    /// The interface name, or `None` for an overlay without a parent.
    pub name: Option<LinkName>,
    /// The interfaces to create, in dependency order. Empty if the parent already exists.
    pub to_create: Vec<ProvisionedLink>,
}

/// Resolves the parent for network `id`, verifying an existing interface or planning a new one.
///
/// # Errors
/// Fails if the underlying interface is missing or an existing interface does not match the request.
pub fn choose(
    requested: &Parent,
    driver: DriverKind,
    id: &NetworkId,
    host: &dyn HostLinks,
    provisioned: &BTreeMap<LinkName, ProvisionedLink>,
) -> Result<ParentChoice, Error> {
    match requested {
        Parent::None => {
            let Some(name) = Network::dummy_name(driver, id) else {
                return Ok(ParentChoice { name: None, to_create: Vec::new() });
            };
            let name: LinkName = name.parse().map_err(Error::Model)?;
            let to_create = vec![record(name.clone(), ProvisionedKind::Dummy, id, 0)];
            Ok(ParentChoice { name: Some(name), to_create })
        }
        Parent::Named { name, steps } => choose_by_name(name, &with_primary_names(steps, host), id, host, provisioned),
        Parent::Vlan(step) => {
            let expected = with_primary_names(std::slice::from_ref(step), host);
            plan_vlans(&expected, Verify::Always, id, host, provisioned)
        }
    }
}

/// Returns a link's primary name, so that networks that refer to it by different altnames are known to share it.
fn primary_name(link: &LinkInfo, requested: &LinkName) -> LinkName {
    link.name.parse().unwrap_or_else(|_| requested.clone())
}

/// Replaces each step's lower link name with its primary name.
fn with_primary_names(expected: &[VlanStep], host: &dyn HostLinks) -> Vec<VlanStep> {
    let mut steps = expected.to_vec();
    for step in &mut steps {
        if let Some(link) = host.link(&step.lower) {
            step.lower = primary_name(&link, &step.lower);
        }
    }
    steps
}

fn choose_by_name(
    name: &LinkName,
    expected: &[VlanStep],
    id: &NetworkId,
    host: &dyn HostLinks,
    provisioned: &BTreeMap<LinkName, ProvisionedLink>,
) -> Result<ParentChoice, Error> {
    if let Some(record) = provisioned.get(name) {
        // Reuse a parent that was created for another network, even if the interface is currently missing.
        if let Some(step) = expected.last() {
            verify_record(step, record)?;
        }
        return Ok(ParentChoice { name: Some(name.clone()), to_create: Vec::new() });
    }

    if expected.is_empty() {
        return match host.link(name) {
            Some(link) => Ok(ParentChoice { name: Some(primary_name(&link, name)), to_create: Vec::new() }),
            None => Err(Error::ParentMissing { name: name.clone() }),
        };
    }
    plan_vlans(expected, Verify::IfLowerExists, id, host, provisioned)
}

fn is_stacked_on(upper: &LinkInfo, lower: &LinkInfo) -> bool {
    upper.lower == Some(lower.index) && !upper.lower_elsewhere
}

fn record(name: LinkName, kind: ProvisionedKind, id: &NetworkId, depth: usize) -> ProvisionedLink {
    // Use a part of the ID that the endpoint and host-access tags do not use.
    let start = 16 + 8 * depth;
    let group = crate::LinkTag::of(&id.as_str()[start..]).0;
    let alias = format!("trunkline parent {name}");
    ProvisionedLink { name, kind, group, alias }
}

/// Changes the tags of the planned `links` that a `provisioned` parent already has.
///
/// A tag derives from the ID of the network that needed the link first. If that network moves to another NIC while
/// others still use its old VLAN interface, the new one would get the same tag, and could be mistaken for the old one.
pub fn avoid_tags(links: &mut [ProvisionedLink], provisioned: &BTreeMap<LinkName, ProvisionedLink>) {
    for link in links {
        while provisioned.values().any(|other| other.group == link.group) {
            // Tags are odd, and have 31 bits.
            link.group = (link.group + 2) % (1 << 31);
        }
    }
}

/// Checks that `parent` supports `driver`, given the links stacked on it (`uppers`) and its bridge or bond (`master`).
///
/// # Errors
/// Returns [`Error::ParentUnfit`] if the interface has the wrong type or a conflicting use.
pub fn check_link(
    parent: &LinkInfo,
    driver: Driver,
    uppers: &[LinkInfo],
    master: Option<&LinkInfo>,
) -> Result<(), Error> {
    let reject = |reason, hint| Err(unfit(&parent.name, driver, reason, hint));
    if parent.kind == ObservedKind::Loopback {
        return reject("it is the loopback interface".into(), "use an Ethernet interface, such as eth0");
    }
    if driver.is_overlay() {
        return Ok(());
    }

    // A link has only one `rx_handler` (net/core/dev.c), and macvlan, ipvlan, bridge, bond and team each need it.
    if let Some(master) = master {
        return reject(
            format!("it is a port of {}", master.name),
            "use that bridge or bond as the parent, or choose a different interface",
        );
    }

    let is_same_type = matches!(
        (driver, &parent.kind),
        (Driver::Macvlan { .. }, ObservedKind::Macvlan(_)) | (Driver::Ipvlan { .. }, ObservedKind::Ipvlan(..))
    );
    if is_same_type {
        return reject(
            format!("it is itself an interface of type {}", driver.kind()),
            "use its underlying interface as the parent",
        );
    }

    for upper in uppers {
        if is_stacked_on(upper, parent) && conflicts(driver, &upper.kind) {
            return reject(
                format!("it is in use by {}, which has an incompatible driver or mode", upper.name),
                "remove that interface, or use the same driver and mode",
            );
        }
    }
    Ok(())
}

fn unfit(parent: &str, driver: Driver, reason: String, hint: &'static str) -> Error {
    Error::ParentUnfit { parent: parent.to_owned(), driver: driver.to_string(), reason, hint }
}

/// Returns the interface at the bottom of a VLAN stack, or `parent` itself if it is not a VLAN.
pub fn underlying_nic<'a>(parent: &'a LinkInfo, links: &'a [LinkInfo]) -> &'a LinkInfo {
    let mut nic = parent;
    // Bound the loop in case the kernel reports a cycle.
    for _ in links {
        if !matches!(nic.kind, ObservedKind::Vlan(_)) {
            break;
        }
        let Some(lower) = links.iter().find(|link| is_stacked_on(nic, link)) else { break };
        nic = lower;
    }
    nic
}

/// Returns the indexes of `parent`, the links stacked on it, and any bridge or bond that they belong to.
pub fn dependent_links(links: &[LinkInfo], parent: &str) -> BTreeSet<u32> {
    let mut affected: BTreeSet<u32> = links.iter().filter(|link| link.name == parent).map(|link| link.index).collect();
    loop {
        let above = links
            .iter()
            .filter(|link| !link.lower_elsewhere && link.lower.is_some_and(|lower| affected.contains(&lower)))
            .map(|link| link.index);
        let masters = links.iter().filter(|link| affected.contains(&link.index)).filter_map(|link| link.master);
        let more: Vec<u32> = above.chain(masters).filter(|index| !affected.contains(index)).collect();
        if more.is_empty() {
            return affected;
        }
        affected.extend(more);
    }
}

/// Returns whether a link type may have hardware restrictions. This includes unknown types such as `virt_wifi`.
pub fn may_be_nic(kind: &ObservedKind) -> bool {
    matches!(kind, ObservedKind::Physical | ObservedKind::Other(_))
}

/// Checks that the NIC underlying a parent interface supports `driver`.
///
/// # Errors
/// Returns [`Error::ParentUnfit`] for macvlan on Wi-Fi.
pub fn check_nic(nic: &str, driver: Driver, hardware: &Hardware) -> Result<(), Error> {
    if hardware.wireless && driver.kind() == DriverKind::Macvlan {
        let reason = "Wi-Fi access points drop frames from additional MAC addresses";
        return Err(unfit(nic, driver, reason.into(), "use -d ipvlan, which shares the parent's MAC address"));
    }
    Ok(())
}

/// Returns the known limitations of a parent interface, with hints, for `trunkline parent ls`.
///
/// `tenants` are the networks that use it, and `uppers` are the links stacked on it in the host namespace.
pub fn caveats(link: &LinkInfo, tenants: &[Tenant], uppers: &[LinkInfo], hardware: &Hardware) -> Vec<String> {
    let mut found = Vec::new();
    if hardware.wireless {
        found.push("Wi-Fi access points drop frames from additional MAC addresses; hint: use ipvlan".into());
    }

    let machine = hardware.machine.as_deref().unwrap_or_default();
    if machine.contains("VirtualBox") {
        found.push(
            "VirtualBox drops frames for additional MAC addresses by default; hint: use ipvlan, or set the adapter's \
             promiscuous mode to Allow All"
                .into(),
        );
    }
    if machine.contains("VMware") {
        found.push(
            "VMware drops frames for additional MAC addresses by default; hint: use ipvlan, or allow forged \
             transmits and promiscuous mode on the port group"
                .into(),
        );
    }

    if let Some(caveat) = tenants.iter().find_map(tenant_caveat) {
        found.push(caveat);
    }

    let stacked: Vec<&LinkInfo> = uppers.iter().filter(|upper| is_stacked_on(upper, link)).collect();
    if let Some(upper) = stacked.iter().find(|upper| matches!(upper.kind, ObservedKind::Ipvlan(..))) {
        found.push(format!(
            "ipvlan interface {} uses this parent, so macvlan is unavailable; hint: use ipvlan in the same mode",
            upper.name
        ));
    }
    if let Some(upper) = stacked.iter().find(|upper| matches!(upper.kind, ObservedKind::Macvlan(_))) {
        found.push(format!(
            "macvlan interface {} uses this parent, so ipvlan is unavailable; hint: use macvlan",
            upper.name
        ));
    }
    found
}

/// Describes how a network restricts other uses of its parent, if it does.
fn tenant_caveat(Tenant { network, driver }: &Tenant) -> Option<String> {
    let restriction = match driver {
        Driver::Macvlan { mode: MacvlanMode::Passthru } => {
            "has exclusive use of this interface; hint: use another parent".to_owned()
        }
        Driver::Ipvlan { .. } => format!("uses this interface, so macvlan is unavailable; hint: use {driver}"),
        Driver::Macvlan { .. } | Driver::Overlay { .. } => return None,
    };
    Some(format!("network {network} ({driver}) {restriction}"))
}
