//! Verifies what a container's interfaces claim against their bridge ports, which no container can change.

use std::collections::BTreeMap;

use ipnet::IpNet;
use kernel::Netns;
use model::MacAddr;
use plan::{LinkInfo, ObservedKind, ObservedLink};

use crate::Error;
use crate::context::Context;
use crate::interfaces::namespaces;

/// The ports of the egress bridge, the overlays and the guards, by tag.
pub(crate) struct Ports(BTreeMap<u32, Port>);

struct Port {
    link: LinkInfo,
    mac: Option<MacAddr>,
    /// The addresses for which the bridge has permanent neighbor entries with `mac`.
    addresses: Vec<IpNet>,
}

impl Ports {
    pub(crate) fn read(cx: &Context) -> Result<Self, Error> {
        let mut ports = Self(BTreeMap::new());
        ports.add(&cx.kernel.observe(&Netns::Host, None).map_err(Error::kernel("list", "host interfaces"))?);
        for path in namespaces::all_namespaces(cx)? {
            ports.add(&namespaces::links_of_overlay(cx, &path));
        }
        Ok(ports)
    }

    fn add(&mut self, links: &[ObservedLink]) {
        for link in links.iter().filter(|link| link.info.kind == ObservedKind::Veth) {
            let Some(bridge) = links.iter().find(|bridge| link.info.master == Some(bridge.info.index)) else {
                continue;
            };
            let mac = link.port.as_ref().and_then(|port| port.stations.first().copied());

            let mut addresses = Vec::new();
            for neighbor in bridge.neighbors.iter().filter(|neighbor| Some(neighbor.mac) == mac) {
                if let Some(subnet) = bridge.addresses.iter().find(|subnet| subnet.contains(&neighbor.address))
                    && let Ok(address) = IpNet::new(neighbor.address, subnet.prefix_len())
                {
                    addresses.push(address);
                }
            }
            self.0.insert(link.info.group, Port { link: link.info.clone(), mac, addresses });
        }
    }

    /// Returns `link` with the alias and the addresses that Trunkline gave it, or `None` if it has no port.
    pub(crate) fn verify(&self, link: ObservedLink) -> Option<ObservedLink> {
        let port = self.0.get(&link.info.group)?;
        if link.info.lower != Some(port.link.index) || port.link.lower != Some(link.info.index) {
            return None;
        }

        let alias = match port.endpoint() {
            Some(endpoint) => format!("trunkline endpoint {endpoint}"),
            None => {
                let id = port.link.alias.as_deref()?.strip_prefix("trunkline egress of endpoint ")?;
                let endpoint = self.0.values().filter_map(Port::endpoint).find(|endpoint| endpoint.starts_with(id))?;
                format!("trunkline egress of endpoint {endpoint}")
            }
        };
        let info = LinkInfo { alias: Some(alias), mac: port.mac, ..link.info };
        Some(ObservedLink { info, addresses: port.addresses.clone(), ..link })
    }
}

impl Port {
    /// Returns the part of the alias that names the endpoint and its network, unless this is an egress port.
    fn endpoint(&self) -> Option<&str> {
        self.link.alias.as_deref()?.strip_prefix("trunkline port ")
    }
}
