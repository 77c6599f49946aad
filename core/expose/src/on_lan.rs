//! Preserves URLs when a runtime attaches containers to the LAN network itself, as with `networks: [lan]`.
//!
//! A service that moves there from `trunkline expose` keeps its names and its web port, and no other container there
//! gets those names.

use model::mdns::{self, MdnsName};
use model::web::{UrlSettings, WebPort};
use model::{Endpoint, PortProtocol, PublishedPorts};

use crate::{Choices, Decision, Lan, Service, ports};

impl Choices {
    /// Returns the names that a local `endpoint` asks for. A service that has moved from `expose` to the network itself
    /// keeps those that it was given, and still does not request those that another machine had first.
    pub fn names_of(&self, endpoint: &Endpoint) -> Vec<MdnsName> {
        let mut names = mdns::names(endpoint);
        let Some(owner) = names.last().map(|name| name.owner.clone()) else { return names };
        names.retain(|name| self.withholder(endpoint, name).is_none());
        let Some(history) = self.former_key(endpoint).and_then(|key| self.history.get(&key)) else { return names };

        names.retain(|name| !history.taken.contains_key(&name.label));
        for label in &history.held {
            if names.iter().all(|name| name.label != *label) {
                names.push(MdnsName { label: label.clone(), owner: owner.clone() });
            }
        }
        // The first name is the one in the URL.
        let labeled = self.edited_labels(endpoint).name;
        names.sort_by_key(|name| {
            let position = history.held.iter().position(|held| *held == name.label);
            (labeled.as_ref() != Some(&name.label), position.unwrap_or(usize::MAX))
        });
        names
    }

    /// Returns the key of the service that holds `name`, if the local `endpoint` has competed for that name before and
    /// must therefore not request it.
    pub fn withholder(&self, endpoint: &Endpoint, name: &MdnsName) -> Option<&str> {
        let (key, history) = self.history.iter().find(|(_, history)| history.held.contains(&name.label))?;
        let is_rival = history.rivals.contains(&name.owner) && self.former_key(endpoint).as_ref() != Some(key);
        is_rival.then_some(key)
    }

    /// Records the containers on the network that ask for a name of one of the running `services`.
    ///
    /// Such a container would otherwise get the name during that service's next update or at the next boot. One that
    /// appears only after the service is gone may be its replacement, so it is not recorded.
    pub(crate) fn remember_rivals(&mut self, services: &[Service], lan: &Lan) {
        let mut requests = Vec::new();
        for endpoint in &lan.endpoints {
            let key = self.former_key(endpoint);
            requests.extend(mdns::names(endpoint).into_iter().map(|name| (key.clone(), name)));
        }

        for service in services.iter().filter(|service| service.pid.is_some()) {
            let key = service.container.key();
            let has_address = service.decision == Decision::Expose || lan.endpoint_of(&service.container).is_some();
            if !has_address {
                continue;
            }
            let Some(history) = self.history.get_mut(&key) else { continue };
            for (requester, name) in &requests {
                if history.held.contains(&name.label) && requester.as_ref() != Some(&key) {
                    history.rivals.insert(name.owner.clone());
                }
            }
        }
    }

    /// Returns the web port that the container of a local `endpoint` had while it was exposed.
    ///
    /// Returns `None` if a newer label names another port, if the container uses port 80 or 443 for something else, or
    /// if it now publishes its web port only outside the LAN, such as on 127.0.0.1.
    pub fn web_port_of(&self, endpoint: &Endpoint) -> Option<WebPort> {
        let given = self.urls.get(&self.former_key(endpoint)?)?;
        let former = given.web?;
        let edited = self.edited_labels(endpoint);
        if edited.port.is_some_and(|port| port != former.port) {
            return None;
        }
        let web = WebPort { scheme: edited.scheme.unwrap_or(former.scheme), ..former };

        let is_on_lan = |ports: &&PublishedPorts| {
            ports.address.is_none_or(|address| endpoint.ep_iface.addresses().any(|own| own.contains(&address)))
        };
        let tcp = endpoint.published.iter().filter(|ports| ports.protocol == PortProtocol::Tcp);
        let (open, hidden): (Vec<&PublishedPorts>, Vec<&PublishedPorts>) = tcp.partition(is_on_lan);

        let has_page = |ports: &&PublishedPorts| ports.endpoint_ports().contains(&web.port);
        let is_private = hidden.iter().any(has_page) && !open.iter().any(has_page);
        let is_mapped_elsewhere =
            open.iter().any(|ports| ports.host_ports().contains(&web.scheme.default_port()) && !has_page(ports));
        let hides_proxy = ports::PROXIES.contains(&given.program.as_str()) && web.port != web.scheme.default_port();
        if is_private || is_mapped_elsewhere || hides_proxy { None } else { Some(web) }
    }

    /// Returns the labels of `endpoint` that have changed since its URL was recorded. An unchanged label may have been
    /// overridden by a flag, so applying it again could change the URL.
    fn edited_labels(&self, endpoint: &Endpoint) -> UrlSettings {
        let current = endpoint.url_labels();
        let Some(given) = self.former_key(endpoint).and_then(|key| self.urls.get(&key)) else { return current };
        UrlSettings {
            name: current.name.filter(|name| given.labels.name.as_ref() != Some(name)),
            port: current.port.filter(|port| given.labels.port != Some(*port)),
            scheme: current.scheme.filter(|scheme| given.labels.scheme != Some(*scheme)),
        }
    }

    /// Returns the key under which the container of an ordinary `endpoint` has been exposed.
    ///
    /// An endpoint does not know its image, so only [`Self::follow_moves`] can recognize a service under a new key.
    fn former_key(&self, endpoint: &Endpoint) -> Option<String> {
        let member = endpoint.options.labels.compose();
        let runtime = endpoint.owner.as_ref()?.runtime;
        let name = endpoint.container.name.as_ref()?;
        if !endpoint.is_identified() || endpoint.container.rootless || member.is_job() {
            return None;
        }

        let key = match member.served() {
            Some((project, service)) => format!("{project}/{service}"),
            None => name.to_string(),
        };
        if self.identities.get(&key).is_some_and(|known| known.runtime == runtime) {
            return Some(key);
        }
        // Podman reveals a container's labels only after it has started.
        let id = endpoint.container.id.as_ref()?;
        self.find_key(|known| known.id == id.as_str())
    }
}
