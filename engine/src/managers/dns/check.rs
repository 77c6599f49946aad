//! What is wrong with names: nobody answers for them, or two endpoints of one network have one, and who asks for it
//! gets either of them. Aliases may be shared, as those of Docker's services are; a name of an endpoint's own is meant
//! to be one machine's.

use crate::Error;
use crate::context::Context;
use crate::managers::dns::DnsManager;
use crate::managers::dns::names::list_names;
use model::view::{Finding, NameView};
use model::{FindingCode, Network};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the name server may take to start, or to come back.
const TO_START: Duration = Duration::from_secs(10);

/// Finds networks whose containers ask for names while no name server runs, and endpoints with an alias that is
/// another endpoint's name.
pub(crate) fn check_names(manager: &DnsManager, cx: &Context) -> Result<Vec<Finding>, Error> {
    let named: Vec<String> = {
        let registry = cx.registry.lock();
        registry.ready_networks().filter(|network| network.settings.names).map(|n| n.name.to_string()).collect()
    };
    if named.is_empty() {
        return Ok(Vec::new());
    }
    let mut found = shared(list_names(cx).into_iter().filter(|name| named.contains(&name.network)).collect());
    if manager.is_unsubscribed_for(TO_START) {
        let registry = cx.registry.lock();
        let asks = |n: &&Network| n.settings.names && !registry.endpoints.on(&n.id).is_empty();
        let problem = "DNS is enabled, but trunkline-dns is not running; hint: run `systemctl enable --now \
                       trunkline-dns`, or `trunkline dns` without systemd";
        found.extend(
            registry
                .ready_networks()
                .filter(asks)
                .map(|n| Finding::new(FindingCode::DnsNotRunning, "network", &n.name, problem)),
        );
    }
    Ok(found)
}

fn shared(all: Vec<NameView>) -> Vec<Finding> {
    let key = |network: &str, name: &str| (network.to_owned(), name.to_ascii_lowercase());
    let owners: BTreeMap<_, &NameView> = all.iter().map(|view| (key(&view.network, &view.name), view)).collect();
    let clash = |view: &NameView, alias: &String| {
        let owner = owners.get(&key(&view.network, alias)).filter(|owner| owner.name != view.name)?;
        let at = |view: &NameView| view.host.as_ref().map_or_else(String::new, |host| format!(" on host {host}"));
        let problem = format!(
            "alias {alias} on network {} is also the name of another endpoint{}, so it may resolve to either; hint: \
             change the alias or rename the other container",
            view.network,
            at(owner)
        );
        Some(Finding::new(FindingCode::DnsNameConflict, "endpoint", &view.name, problem))
    };
    all.iter().flat_map(|view| view.aliases.iter().filter_map(|alias| clash(view, alias))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alias_that_is_another_ones_name() {
        let view = |name: &str, network: &str, aliases: &[&str]| NameView {
            name: name.into(),
            aliases: aliases.iter().map(ToString::to_string).collect(),
            network: network.into(),
            host: Some("h".into()),
            addresses: Vec::new(),
        };
        let of = |all: Vec<NameView>| shared(all).into_iter().map(|found| found.name).collect::<Vec<_>>();
        let web = || view("web", "lan", &["web", "www"]);
        assert_eq!(of(vec![web(), view("a", "lan", &["www"]), view("b", "back", &["web"])]), [""; 0]);
        assert_eq!(of(vec![web(), view("a", "lan", &["www", "Web"])]), ["a"]);
    }
}
