//! Reports a stopped DNS server and ambiguous names.
//!
//! Endpoints may share an alias, as the replicas of a Docker service do, but an endpoint's name should be unique.

use std::collections::BTreeMap;

use model::view::{Finding, NameView};
use model::{FindingCode, Network, Subject};

use crate::context::Context;
use crate::managers::dns::{DnsManager, names};
use crate::registry::Registry;

/// Reports aliases that match another endpoint's name.
pub(crate) fn check_names(cx: &Context) -> Vec<Finding> {
    let dns_networks: Vec<String> = {
        let registry = cx.registry.lock();
        registry
            .ready_networks()
            .filter(|network| network.settings.dns)
            .map(|network| network.name.to_string())
            .collect()
    };
    if dns_networks.is_empty() {
        return Vec::new();
    }

    let mut names = names::list(cx);
    names.retain(|name| dns_networks.contains(&name.network));
    let mut found = alias_conflicts(names);
    for finding in &mut found {
        let registry = cx.registry.lock();
        let mut endpoints = registry.endpoints.values().chain(registry.remote.values());
        if let Some(endpoint) = endpoints.find(|endpoint| endpoint.name.as_str() == finding.name) {
            finding.name = endpoint.display_name();
        }
    }
    found
}

impl DnsManager {
    /// Reports that the DNS server is not running, if any container needs it.
    pub(crate) fn check_server(&self, cx: &Context) -> Option<Finding> {
        if !self.is_stopped() {
            return None;
        }
        let registry = cx.registry.lock();
        let has_clients = registry.ready_networks().any(|network| self.has_clients_on(&registry, network));
        drop(registry);
        if !has_clients && !self.has_closed_resolver(cx) {
            return None;
        }

        let start = model::Installation::detect(std::path::Path::exists).restart_command("trunkline-dns");
        let problem = format!("containers use trunkline-dns, but it is not running; hint: run `{start}`");
        Some(Finding::new(FindingCode::DnsNotRunning, Subject::Dns, "trunkline-dns", problem))
    }

    /// Returns whether a local endpoint on `network` sends its queries to the DNS server.
    fn has_clients_on(&self, registry: &Registry, network: &Network) -> bool {
        let endpoints = registry.endpoints.on(&network.id);
        endpoints.iter().any(|endpoint| self.is_expected_on(network) || self.redirected_sandbox(&endpoint.id).is_some())
    }
}

fn alias_conflicts(all: Vec<NameView>) -> Vec<Finding> {
    let key = |network: &str, name: &str| (network.to_owned(), name.to_ascii_lowercase());
    let owners: BTreeMap<_, &NameView> = all.iter().map(|view| (key(&view.network, &view.name), view)).collect();

    let mut findings = Vec::new();
    for view in &all {
        for alias in &view.aliases {
            if let Some(owner) = owners.get(&key(&view.network, alias))
                && owner.name != view.name
            {
                findings.push(conflict_finding(view, alias, owner));
            }
        }
    }
    findings
}

fn conflict_finding(view: &NameView, alias: &str, owner: &NameView) -> Finding {
    let location = owner.host.as_ref().map(|host| format!(" on host {host}")).unwrap_or_default();
    let problem = format!(
        "alias {alias} on network {} is also the name of another container{location}, so it may resolve to either; \
         hint: change the alias or rename the other container",
        view.network
    );
    Finding::new(FindingCode::DnsNameConflict, Subject::Endpoint, &view.name, problem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alias_conflicts_with_other_endpoint_name_on_same_network() {
        let view = |name: &str, network: &str, aliases: &[&str]| NameView {
            name: name.into(),
            aliases: aliases.iter().map(ToString::to_string).collect(),
            network: network.into(),
            host: Some("h".into()),
            addresses: Vec::new(),
        };
        let of = |all: Vec<NameView>| alias_conflicts(all).into_iter().map(|found| found.name).collect::<Vec<_>>();
        let web = || view("web", "lan", &["web", "www"]);
        assert_eq!(of(vec![web(), view("a", "lan", &["www"]), view("b", "back", &["web"])]), [""; 0]);
        assert_eq!(of(vec![web(), view("a", "lan", &["www", "Web"])]), ["a"]);
        assert_eq!(alias_conflicts(vec![web(), view("a", "lan", &["web"])])[0].code, FindingCode::DnsNameConflict);
    }
}
