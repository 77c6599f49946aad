//! Compares a network with a definition, ignoring values that the definition leaves to be chosen automatically.

use model::update::{Definition, changes};
use model::{LinkName, Network, Resolved, Subnet, option};

use crate::context::Context;
use crate::networks::local_parent;
use crate::registry::reference;

/// Describes a difference between the subnets of `network` and `definition`.
pub(super) fn subnet_difference(network: &Network, definition: &Resolved) -> Option<String> {
    let given = network.subnets.iter().filter(|subnet| !is_automatic(subnet, definition)).count();
    let all_exist =
        definition.subnets.iter().all(|subnet| network.subnets.iter().any(|actual| actual.prefix == subnet.prefix));
    if given == definition.subnets.len() && all_exist {
        return None;
    }
    Some(format!("its subnets are {}, not {}", list_prefixes(&network.subnets), list_prefixes(&definition.subnets)))
}

/// Returns whether `subnet` was chosen automatically, in which case it does not appear in the definition.
fn is_automatic(subnet: &Subnet, definition: &Resolved) -> bool {
    if subnet.is_ipv6() { definition.default_ipv6 } else { definition.default_ipv4 || definition.learns_ipv4() }
}

fn list_prefixes(subnets: &[Subnet]) -> String {
    subnets.iter().map(|subnet| subnet.prefix.to_string()).collect::<Vec<_>>().join(", ")
}

/// Describes the first difference that an update cannot resolve.
pub(super) fn fixed_difference(cx: &Context, network: &Network, definition: &Resolved) -> Option<String> {
    let actual = &network.settings;
    let requested = &definition.settings;
    if actual.driver != requested.driver {
        return Some(format!("its driver is {}, not {}", actual.driver, requested.driver));
    }
    if actual.internal != requested.internal {
        return Some(format!("it is {}internal", if actual.internal { "" } else { "not " }));
    }

    // Without the option, a definition leaves the choice to the cluster's default, which may have changed since.
    if definition.encrypted.is_some_and(|encrypted| encrypted != actual.encrypted) {
        return Some(format!("it is {}encrypted", if actual.encrypted { "" } else { "not " }));
    }
    // Any client of a managed cluster can create a network, and must not make that choice for the other hosts.
    if definition.encrypted.is_none() && network.opts_out_of_encryption() && cx.config.is_managed {
        return Some("it has the option encrypted=false, which this definition lacks".into());
    }

    if actual.dhcp != requested.dhcp {
        return Some(format!("its dhcp option is {}, not {}", actual.dhcp, requested.dhcp));
    }

    if !local_parent::accepts(cx, network, &definition.parent) {
        let actual = network.parent.as_ref().map_or("none", LinkName::as_str);
        let requested = definition.parent.name().map_or("none", LinkName::as_str);
        return Some(format!("its parent interface is {actual}, not {requested}"));
    }

    if let Some(vni) = definition.vni.filter(|vni| network.vni != Some(*vni)) {
        return Some(format!("its VNI is {}, not {vni}", reference::display_or_empty(network.vni.as_ref())));
    }
    for subnet in definition.subnets.iter().filter(|subnet| subnet.no_gateway) {
        if let Some(gateway) = network.subnet_of(subnet.prefix.addr()).and_then(|actual| actual.gateway) {
            return Some(format!("its gateway is {gateway}, which this definition does not want"));
        }
    }
    subnet_difference(network, definition)
}

/// Describes a protection that `definition` asks for and `network` lacks. Such a definition must not count as outdated.
pub(super) fn missing_protection(network: &Network, definition: &Resolved) -> Option<String> {
    let missing = option::missing_protections(&network.settings, &definition.settings);
    missing.first().map(|option| format!("it lacks the option {}", option.key))
}

/// Returns the settings of `network` as a base for comparison. It omits the labels and reserved addresses that
/// `definition` does not mention, because they do not conflict with it.
fn implied_definition(network: &Network, definition: &Definition) -> Definition {
    let mut implied = Definition::new(&network.subnets, &network.labels, &network.options);
    let in_subnets = network.subnets.iter().flat_map(|s| s.aux.values().chain(&s.gateway));
    let reserved: Vec<_> = in_subnets.chain(&network.settings.floating_ips).collect();
    implied.aux = definition.aux.clone();
    implied.aux.retain(|_, address| reserved.contains(&&*address));

    // An ignored option makes no difference. `onlink` only permits a gateway, which is compared separately.
    for option in option::TABLE.iter().filter(|it| it.is_ignored_by(&network.settings) || **it == option::ONLINK) {
        implied.options.remove(option.key);
        if let Some(value) = definition.options.get(option.key) {
            implied.options.insert(option.key.to_owned(), value.clone());
        }
    }

    implied.labels.clone_from(&definition.labels);
    implied
}

/// Describes the first updatable setting in which `network` differs from `definition`.
pub(super) fn updatable_difference(network: &Network, definition: &Definition) -> Option<String> {
    let update = definition.changes_since(&implied_definition(network, definition));
    if update == Default::default() {
        return None;
    }

    let updated = match update.apply(network) {
        Ok((updated, _)) => updated,
        Err(error) => return Some(error.to_string()),
    };
    let change = changes(network, &updated).into_iter().next()?;
    let old = change.old.as_deref().unwrap_or("unset");
    let new = change.new.as_deref().unwrap_or("unset");
    Some(format!("its {} is {old}, not {new}", change.setting))
}
