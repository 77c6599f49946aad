//! What this host says about the parent that a network asks for.

use crate::Error;
use crate::context::Context;
use crate::host::addresses::host_prefixes;
use crate::ops::network::draft::{HostFacts, ParentFacts};
use crate::system::entropy;
use ipnet::IpNet;
use kernel::{HostAddress, Kernel};
use model::{ErrorCode, LinkName, NetworkId, NetworkSpec, ProvisionedLink, Resolved, Subnet};
use plan::parent::HostLinks;
use plan::{LinkInfo, ObservedKind, parent};
use std::cell::RefCell;
use std::collections::BTreeMap;

/// The MTU of a fresh dummy (net/ethernet/eth.c, `ether_setup`).
const DUMMY_MTU: u32 = 1500;

/// The request with its parent's real name, if it has an alternative one that is longer than names may be: one
/// configuration then fits hosts whose cards have different names. Behind a dot may stand VLANs.
pub(crate) fn with_real_parent(cx: &Context, spec: &NetworkSpec) -> Result<NetworkSpec, Error> {
    let mut spec = spec.clone();
    for key in ["parent", "link"] {
        let Some(given) = spec.options.get_mut(key).filter(|name| name.len() > LinkName::MAX) else { continue };
        let vlans = given.char_indices().filter(|(_, c)| *c == '.').map(|(at, _)| at);
        for at in [given.len()].into_iter().chain(vlans).collect::<Vec<_>>() {
            let (name, rest) = given.split_at(at);
            let found = cx.kernel.alternative_name(name).map_err(Error::kernel("look up parent interface", name))?;
            if let Some(real) = found {
                *given = format!("{real}{rest}");
                break;
            }
        }
    }
    Ok(spec)
}

/// Looks at the host for the parent, without the state's lock.
pub(super) fn inspect_host(
    cx: &Context,
    id: NetworkId,
    spec: &NetworkSpec,
    resolved: &Resolved,
) -> Result<HostFacts, Error> {
    let provisioned = cx.registry.lock().parents().clone();
    let host = HostNow::new(cx.kernel.as_ref());
    let driver = resolved.settings.driver;
    let choice = parent::choose(&resolved.parent, driver.kind(), &id, &host, &provisioned);
    // The parent, or what is there of it: the link below those to be made.
    let lowest = choice.as_ref().ok().and_then(|choice| match choice.to_create.first() {
        Some(first) => host.link(first.lower()?),
        None => host.link(choice.name.as_ref()?),
    });
    if let Some(error) = host.error.into_inner() {
        return Err(Error::kernel("look up the parent interface of network", &spec.name)(error));
    }
    let choice = choice?;
    let own_dummy = choice.to_create.first().is_some_and(|first| first.lower().is_none());
    // A parent of ours that is away is not looked at.
    if lowest.is_some() || own_dummy {
        look_below(cx, lowest.as_ref(), resolved)?;
    }
    if resolved.settings.host_access {
        refuse_bridged(cx, &resolved.subnets, lowest.as_ref())?;
    }
    let down = lowest.as_ref().filter(|link| !link.up).map(|link| link.name.clone());
    let mut facts = match (&choice.name, lowest.filter(|_| choice.to_create.is_empty())) {
        (Some(name), Some(link)) => look_at_parent(cx, name, &link, resolved, &provisioned)?,
        _ => ParentFacts::default(),
    };
    facts.down = down;
    let chooses = resolved.default_ipv4 || resolved.default_ipv6;
    let avoid = match chooses || resolved.settings.driver.is_overlay() {
        true => host_prefixes(cx)?,
        false => Vec::new(),
    };
    Ok(HostFacts { id, choice, facts, avoid, ula: entropy()? })
}

/// Refuses host access to subnets that are behind a bridge of this host, such as Docker's: the host would take an
/// address there that one of its containers has, and look for others on the parent.
fn refuse_bridged(cx: &Context, subnets: &[Subnet], parent: Option<&LinkInfo>) -> Result<(), Error> {
    let failed = || Error::kernel("inspect", "the host's bridges");
    let links = cx.kernel.host_links().map_err(failed())?;
    let addresses = cx.kernel.host_addresses(None).map_err(failed())?;
    // One with a network card in it is on a LAN, which may be the parent's.
    let is_inner = |link: &&LinkInfo| {
        link.kind == ObservedKind::Bridge
            && parent.is_none_or(|parent| parent.index != link.index)
            && !links.iter().any(|port| port.master == Some(link.index) && port.is_nic())
    };
    for HostAddress { link: index, address, .. } in addresses {
        let bridge = links.iter().filter(is_inner).find(|link| link.index == index);
        let meets = |prefix: &IpNet| prefix.contains(&address.trunc()) || address.contains(prefix);
        if let (Some(bridge), Some(subnet)) = (bridge, subnets.iter().find(|subnet| meets(&subnet.prefix))) {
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

/// Whether the link at the bottom of a parent can carry the network; none: the network's own dummy.
fn look_below(cx: &Context, lowest: Option<&LinkInfo>, resolved: &Resolved) -> Result<(), Error> {
    let (carries, whose) = match lowest {
        Some(link) => (
            mtu_below(cx, link)?,
            format!("parent interface {0}; hint: lower the mtu option, or run: ip link set {0} mtu", link.name),
        ),
        None => (DUMMY_MTU, "a network without a parent interface; hint: set mtu to at most".to_owned()),
    };
    if let Some(mtu) = resolved.settings.mtu.filter(|mtu| *mtu > carries) {
        let most = if lowest.is_some() { mtu } else { carries };
        return Err(Error::Invalid(
            ErrorCode::InvalidOption,
            format!("mtu {mtu} exceeds the MTU ({carries}) of {whose} {most}"),
        ));
    }
    let Some(link) = lowest.filter(|_| !resolved.settings.driver.is_overlay()) else { return Ok(()) };
    let card = card_below(cx, link)?;
    if !parent::may_be_nic(&card.kind) {
        return Ok(());
    }
    let hardware = card.name.parse().map(|name| cx.kernel.hardware(&name)).unwrap_or_default();
    Ok(parent::check_nic(&card.name, resolved.settings.driver, &hardware)?)
}

/// What a parent can carry. A VLAN that was made here has the MTU that its lower link had then, and gets a larger
/// one with the first network that asks for it.
fn mtu_below(cx: &Context, link: &LinkInfo) -> Result<u32, Error> {
    let own = link.name.parse().is_ok_and(|name: LinkName| cx.registry.lock().parents().contains_key(&name));
    Ok(if own { card_below(cx, link)?.mtu.max(link.mtu) } else { link.mtu })
}

/// What VLANs lie on in the end.
fn card_below(cx: &Context, link: &LinkInfo) -> Result<LinkInfo, Error> {
    if !matches!(link.kind, ObservedKind::Vlan(_)) {
        return Ok(link.clone());
    }
    let links = cx.kernel.host_links().map_err(Error::kernel("inspect the lower interfaces of", &link.name))?;
    Ok(parent::underlying_nic(link, &links).clone())
}

fn look_at_parent(
    cx: &Context,
    parent: &LinkName,
    link: &LinkInfo,
    resolved: &Resolved,
    provisioned: &BTreeMap<LinkName, ProvisionedLink>,
) -> Result<ParentFacts, Error> {
    let driver = resolved.settings.driver;
    let failed = || Error::kernel("inspect parent interface", parent);
    if !provisioned.contains_key(parent) {
        // Everything else would have to be described to us too: only for a link that has a master.
        let others = link.master.map(|_| cx.kernel.host_links().map_err(failed())).transpose()?;
        let master = others.iter().flatten().find(|l| Some(l.index) == link.master && !is_vrf(l));
        let mut uppers = cx.kernel.host_uppers(link.index).map_err(failed())?;
        // The shims of networks on it are those networks' affair.
        let registry = cx.registry.lock();
        let is_shim =
            |upper: &LinkInfo| registry.ready_networks().any(|n| plan::host_access_tag(&n.id).0 == upper.group);
        uppers.retain(|upper| !is_shim(upper));
        drop(registry);
        parent::check_link(link, driver, &uppers, master)?;
    }
    // An overlay's endpoints are not on its parent's LAN.
    if driver.is_overlay() { Ok(ParentFacts::default()) } else { parent_facts(cx, link) }
}

fn parent_facts(cx: &Context, link: &LinkInfo) -> Result<ParentFacts, Error> {
    let failed = || Error::kernel("inspect parent interface", &link.name);
    let addresses = cx.kernel.host_addresses(Some(link.index)).map_err(failed())?;
    let leased = addresses.iter().filter(|seen| seen.leased).map(|seen| seen.address.addr()).collect();
    let addresses: Vec<IpNet> = addresses.into_iter().map(|seen| seen.address).collect();
    // Without an address of its own on the LAN the host has no gateway there.
    let on_lan = |a: &IpNet| matches!(a, IpNet::V4(_)) || !plan::is_link_local(a);
    let routes = match addresses.iter().any(on_lan) {
        true => cx.kernel.host_routes(Some(link.index)).map_err(failed())?,
        false => Vec::new(),
    };
    let default = |r: &kernel::HostRoute| r.route.destination.prefix_len() == 0;
    let leads_out = || -> Result<bool, Error> {
        let links = cx.kernel.host_links().map_err(failed())?;
        Ok(links.iter().any(|port| port.master == Some(link.index) && port.is_nic()))
    };
    Ok(ParentFacts {
        is_inner: link.kind == ObservedKind::Bridge && !leads_out()?,
        addresses,
        leased,
        gateways: routes.iter().filter(|r| default(r)).filter_map(|r| r.route.via).collect(),
        down: None,
    })
}

/// A VRF is a master too, but a routing table, not a switch: its ports can be parents.
fn is_vrf(link: &LinkInfo) -> bool {
    matches!(&link.kind, ObservedKind::Other(kind) if kind == "vrf")
}

/// The host's links, each looked at once.
pub(crate) struct HostNow<'a> {
    kernel: &'a dyn Kernel,
    seen: RefCell<BTreeMap<LinkName, Option<LinkInfo>>>,
    pub(crate) error: RefCell<Option<kernel::Error>>,
}

impl<'a> HostNow<'a> {
    pub(crate) fn new(kernel: &'a dyn Kernel) -> Self {
        Self { kernel, seen: RefCell::default(), error: RefCell::default() }
    }
}

impl HostLinks for HostNow<'_> {
    fn link(&self, name: &LinkName) -> Option<LinkInfo> {
        if let Some(seen) = self.seen.borrow().get(name) {
            return seen.clone();
        }
        let found = self.kernel.host_link(name).unwrap_or_else(|error| {
            self.error.replace(Some(error));
            None
        });
        self.seen.borrow_mut().insert(name.clone(), found.clone());
        found
    }
}
