//! Suggests the interface that has probably replaced an unusable parent, as when the cable has moved to a new NIC.
//!
//! The daemon only suggests the move. A host with both a cable and Wi-Fi has another default route whenever its switch
//! restarts, and following that route would interrupt every container twice.

use model::{LinkName, Network, Parent, Problem};
use plan::{LinkInfo, parent};

use crate::Error;
use crate::context::Context;
use crate::interfaces::auto_parent;

/// The most networks whose commands one hint lists.
const MAX_COMMANDS: usize = 4;

/// The host's interfaces and their addresses, read once for any number of parents.
pub(crate) struct Replacements {
    links: Vec<LinkInfo>,
    /// The interfaces that have a carrier and a default route, best first.
    uplinks: Vec<LinkInfo>,
    addresses: Vec<kernel::HostAddress>,
}

impl Replacements {
    pub(crate) fn read(cx: &Context) -> Result<Self, Error> {
        let links = cx.kernel.host_links().map_err(Error::kernel("list", "host interfaces"))?;
        let uplinks = auto_parent::with_default_route(cx, &links)?;
        let addresses = cx.kernel.host_addresses(None).map_err(Error::kernel("inspect", "the host's addresses"))?;
        Ok(Self { links, uplinks, addresses })
    }

    /// Adds the advice from [`Self::advice`] to the hint of a `problem` with `parent`.
    pub(crate) fn extend(&self, cx: &Context, parent: &LinkName, problem: Problem) -> Problem {
        let Some(advice) = self.advice(cx, parent) else { return problem };
        let hint = match problem.hint {
            Some(hint) => format!("{hint}; {advice}"),
            None => advice,
        };
        Problem { hint: Some(hint), ..problem }
    }

    /// Returns how to move the networks on the unusable `parent` to the interface that has the default route. Returns
    /// `None` if there is no such interface, or if it probably leads to another LAN.
    pub(crate) fn advice(&self, cx: &Context, parent: &LinkName) -> Option<String> {
        let networks = movable_networks(cx, parent);
        let (first, _) = networks.first()?;
        let uplink = self.uplinks.iter().find(|link| self.is_in_subnet(link, first)).or(self.uplinks.first())?;
        // A second NIC for a separate LAN never had the default route. Moving its containers would put them on the
        // host's own LAN, from which their owner wanted to keep them.
        if !networks.iter().any(|(network, current)| self.may_be_same_lan(uplink, network, current)) {
            return None;
        }

        let mut commands = Vec::new();
        for (network, current) in networks.iter().take(MAX_COMMANDS) {
            let base = if current.tags().is_empty() { uplink } else { parent::underlying_nic(uplink, &self.links) };
            let new = current.with_base(base.name.parse().ok()?).ok()?;
            if new.base() == current.base() {
                return None;
            }
            commands.push(format!("`{}`", model::setup::move_command(network.name.as_str(), &dotted_name(&new))));
        }

        let name = &uplink.name;
        let commands = commands.join(" and ");
        let hardware = name.parse().map(|name| cx.kernel.hardware(&name)).unwrap_or_default();
        if parent::check_nic(name, first.settings.driver, &hardware).is_err() {
            return Some(format!("{name} has the default route, but needs another driver, as {commands} explains"));
        }
        Some(format!("if the LAN is now on {name}, run {commands}"))
    }

    fn is_in_subnet(&self, link: &LinkInfo, network: &Network) -> bool {
        self.addresses.iter().any(|own| own.link == link.index && auto_parent::is_in(own.address, &network.subnets))
    }

    /// Returns whether `network`, which has the parent `current`, may belong on `uplink`. A VLAN keeps its tag there.
    fn may_be_same_lan(&self, uplink: &LinkInfo, network: &Network, current: &Parent) -> bool {
        self.is_in_subnet(uplink, network)
            || network.requested_parent().is_auto()
            || network.name.as_str() == expose::DEFAULT_NETWORK
            || !current.tags().is_empty()
    }
}

/// Adds the advice for replacing `parent` to the hint of `problem`, if there is any.
pub(crate) fn extend(cx: &Context, parent: &LinkName, problem: Problem) -> Problem {
    match Replacements::read(cx) {
        Ok(replacements) => replacements.extend(cx, parent, problem),
        Err(_) => problem,
    }
}

/// Returns the networks on `parent` that `trunkline setup` accepts, each with the definition of that parent.
fn movable_networks(cx: &Context, parent: &LinkName) -> Vec<(Network, Parent)> {
    let registry = cx.registry.lock();
    let mut found = Vec::new();
    for network in registry.ready_networks().filter(|network| network.parent.as_ref() == Some(parent)) {
        let driver = network.settings.driver;
        // In passthru mode, the container would take the new interface away from the host.
        if driver.is_overlay() || driver.traits().takes_parent || network.settings.internal || network.has_own_dummy() {
            continue;
        }
        found.push((network.clone(), registry.current_parent(network)));
    }
    found.sort_by_key(|(network, _)| (network.name.as_str() != expose::DEFAULT_NETWORK, network.name.clone()));
    found
}

/// Returns a name such as `eth1.20` for `parent`, even if its VLAN interface has a custom name.
fn dotted_name(parent: &Parent) -> String {
    let mut name = parent.base().map(ToString::to_string).unwrap_or_default();
    for tag in parent.tags() {
        name = format!("{name}.{}", tag.id);
    }
    name
}
