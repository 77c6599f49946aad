//! The parts of the topology that one host knows.

use std::collections::BTreeMap;

use model::view::{self, EndpointView, Event, NetworkView};
use model::{EndpointId, HostId};
use serde::{Deserialize, Serialize};

use crate::map::{Attachment, Endpoint, Interface, Network};
use crate::service::Service;
use crate::subnet::Subnet;

/// A host's description of itself. Hosts of different versions exchange it, so new fields need defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// All networks, and the host's own endpoints.
    pub inventory: Inventory,
    /// The host's own services.
    #[serde(rename = "own_services")]
    pub services: Vec<Service>,
    /// The URLs that lead to a listener, for each of its endpoints whose listeners are known.
    pub served_urls: BTreeMap<EndpointId, Vec<String>>,
    /// The host's interfaces.
    pub interfaces: Vec<Interface>,
    /// The problems that the host detects.
    pub findings: Vec<view::Finding>,
    /// The warnings that keep the host from counting as healthy.
    pub warnings: Vec<view::Finding>,
    /// The host's most recent events, oldest first.
    pub events: Vec<Event>,
}

impl Report {
    /// Creates a report that has only `findings`, divided into problems and warnings.
    pub fn of_findings(findings: Vec<view::Finding>) -> Self {
        let (warnings, findings) = findings.into_iter().partition(|finding| finding.code.is_warning());
        Self { findings, warnings, ..Self::default() }
    }
}

/// Networks and endpoints, as one host sees them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// The networks. Their `hosts` contain only the reporting host, and only if it forwards multicast.
    pub networks: Vec<Network>,
    /// The endpoints.
    pub endpoints: Vec<Endpoint>,
}

impl Inventory {
    /// Converts the views that `observer` has of the networks.
    pub fn new(observer: &HostId, views: &[NetworkView]) -> Self {
        Self {
            networks: views.iter().map(|view| network(observer, view)).collect(),
            endpoints: views.iter().flat_map(|view| &view.endpoints).map(endpoint).collect(),
        }
    }
}

fn network(observer: &HostId, view: &NetworkView) -> Network {
    let mut hosts = Vec::new();
    if view.multicast.is_some() {
        hosts.push(Attachment { host: observer.clone(), interface: None, multicast: view.multicast });
    }

    Network {
        id: view.id.clone(),
        name: view.name.clone(),
        driver: view.driver,
        parent: if view.parent.is_empty() { None } else { Some(view.parent.clone()) },
        vni: view.vni,
        encrypted: view.settings.encrypted,
        internal: view.internal,
        dhcp: view.settings.dhcp,
        dns_servers: view.name_servers.clone(),
        mtu: view.settings.mtu,
        host_access: view.settings.host_access,
        multicast: view.settings.multicast,
        bandwidth: view.settings.bandwidth,
        subnets: view.subnets.iter().map(|usage| Subnet::new(observer, view, usage)).collect(),
        hosts,
        findings: Vec::new(),
    }
}

pub(crate) fn endpoint(view: &EndpointView) -> Endpoint {
    let learned = view.advertised.iter().filter(|address| !view.addresses.contains(address));
    Endpoint {
        id: view.id.clone(),
        name: view.name.clone(),
        aliases: view.aliases.clone(),
        mdns_names: view.mdns_names.clone(),
        urls: Vec::new(),
        web_port: view.web_port,
        stopped: false,
        not_ready: view.not_ready,
        network: view.network_id.clone(),
        host: view.host.clone(),
        runtime: view.runtime(),
        addresses: view.addresses.iter().chain(learned).copied().collect(),
        mac: view.link_mac.or(view.mac),
        interface: view.link.clone(),
        mtu: view.mtu,
        published: view.published.clone(),
        floating_ips: view.floating_ips.clone(),
        bandwidth: view.bandwidth,
        policy: view.policy.clone(),
        created: view.created,
        findings: Vec::new(),
    }
}
