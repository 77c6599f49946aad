//! Decides which containers get an endpoint, and with which ports.

use std::collections::BTreeSet;

use model::web::WebPort;
use model::{Endpoint, Name, PublishedPorts};

use crate::choices::Selection;
use crate::container::EXPOSE_LABEL;
use crate::sidecars::Group;
use crate::{Choices, Container, Namespace, names, ports};

/// The parts of the LAN network on this host that `trunkline expose` has not added.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lan {
    /// The IDs of the containers that their runtime has attached.
    pub containers: BTreeSet<String>,
    /// The names of those containers and of the host, without `.local`.
    pub names: BTreeSet<String>,
}

/// A container, and the endpoint that it should or could have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Service {
    /// The container.
    pub container: Container,
    /// Whether it gets an endpoint.
    pub decision: Decision,
    /// Whether the user has asked for an endpoint that it cannot get.
    pub is_fault: bool,
    /// A process in the network namespace, or `None` if the container or the owner of its namespace is not running.
    pub pid: Option<u32>,
    /// The name of the container whose namespace it shares.
    pub behind: Option<String>,
    /// Whether any container in that namespace has `CAP_NET_ADMIN`, and so may run a VPN.
    pub net_admin: bool,
    /// Its names without `.local`, starting with the one in its URL. Empty if it is skipped.
    pub names: Vec<String>,
    /// The port to which its URL leads.
    pub web: Option<WebPort>,
    /// The runtime's mappings, which also apply on the new address.
    pub published: Vec<PublishedPorts>,
}

/// Whether a container gets an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// It gets one while it is running.
    Expose,
    /// It would get one with `--all`.
    Offer,
    /// It gets none.
    Skip(Skip),
}

/// The reason that a container gets no endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Skip {
    /// It has no namespace of its own.
    #[error("it uses the host's network")]
    HostNetwork,
    /// Its runtime has attached it to this network.
    #[error("it is already on network {0}")]
    OnLan(String),
    /// It has no mappings.
    #[error("it publishes no port")]
    NoPorts,
    /// All of its mappings name an address.
    #[error("it publishes its ports only on specific addresses, such as 127.0.0.1")]
    Private,
    /// Its sidecars are exposed instead.
    #[error("its ports belong to the containers that share its network")]
    OnlySidecars,
    /// None of the ports of this other container is known to be its own.
    #[error("it shares the network of {0}, and none of the published ports is known to be its own")]
    UnknownSidecar(String),
    /// It has ports, but was not chosen by name.
    #[error("none of its ports is likely to serve a web page")]
    NoWebPort,
    /// It belongs to `docker compose run`.
    #[error("it is a one-off container")]
    OneOff,
    /// Its label opts out.
    #[error("its label {EXPOSE_LABEL} opts out")]
    OptedOut,
    /// It is an exception to `--all` or to its project.
    #[error("it was excluded with --undo")]
    Excluded,
    /// A flag or a label names this port.
    #[error("it does not publish TCP port {0} on all of the host's addresses")]
    UnpublishedPort(u16),
    /// One of its labels has this error.
    #[error("{0}")]
    InvalidLabel(String),
}

impl Service {
    /// Returns whether `endpoint` belongs to this service's container.
    pub fn owns(&self, endpoint: &Endpoint) -> bool {
        endpoint.container.id.as_ref().is_some_and(|id| id.as_str() == self.container.id)
    }

    /// Returns whether `endpoint` is exactly the one that the service should have now.
    pub fn is_served_by(&self, endpoint: &Endpoint) -> bool {
        self.decision == Decision::Expose
            && self.owns(endpoint)
            && endpoint.attachment.process.is_some_and(|process| Some(process.pid) == self.pid)
            && endpoint.container.name == model::Container::field(&self.container.name)
            && endpoint.aliases.iter().map(Name::as_str).eq(&self.names)
            && endpoint.container.net_admin == self.net_admin
            && endpoint.web_port() == self.web
            && endpoint.published == self.published
    }
}

/// Returns a service for each of `containers`, which include the stopped ones, so that the result does not depend on
/// the order in which they start.
pub fn plan(containers: &[Container], choices: &Choices, lan: &Lan) -> Vec<Service> {
    let mut services = Vec::new();
    for container in containers {
        let group = Group::of(container, containers);
        let owner = group.owner;
        let published = group.ports_of(container, choices);
        let selection = choices.selection(container, owner);

        let decided = check_attachable(container, owner, choices, lan)
            .and_then(|()| choose_port(container, owner, &published, choices, selection));
        let (decision, web) = match decided {
            Ok(web) if selection == Selection::None => (Decision::Offer, web),
            Ok(web) => (Decision::Expose, web),
            Err(skip) => (Decision::Skip(skip), None),
        };
        services.push(Service {
            container: container.clone(),
            is_fault: is_fault(&decision, selection),
            decision,
            pid: container.pid.and(owner.pid),
            behind: (owner.id != container.id).then(|| owner.name.clone()),
            net_admin: group.has_net_admin(),
            names: Vec::new(),
            web,
            published,
        });
    }

    names::assign(&mut services, choices, lan);
    services
}

fn check_attachable(container: &Container, owner: &Container, choices: &Choices, lan: &Lan) -> Result<(), Skip> {
    if owner.namespace == Namespace::Host {
        return Err(Skip::HostNetwork);
    }
    if owner.networks.contains(&choices.network) || lan.containers.contains(&owner.id) {
        return Err(Skip::OnLan(choices.network.clone()));
    }
    if container.has_opted_out() || owner.has_opted_out() {
        return Err(Skip::OptedOut);
    }
    if container.is_one_off() {
        return Err(Skip::OneOff);
    }
    Ok(())
}

/// Returns the web port. A container that was chosen by name gets an endpoint even without one.
fn choose_port(
    container: &Container,
    owner: &Container,
    published: &[PublishedPorts],
    choices: &Choices,
    selection: Selection,
) -> Result<Option<WebPort>, Skip> {
    if selection == Selection::Excluded {
        return Err(Skip::Excluded);
    }
    let settings = choices.settings_of(container).map_err(|error| Skip::InvalidLabel(error.to_string()))?;

    let web = match settings.port {
        // A container on another LAN network needs the label too, but publishes nothing on the host.
        _ if owner.published.is_empty() => return Err(Skip::NoPorts),
        Some(port) => Some(ports::find(published, port).ok_or(Skip::UnpublishedPort(port))?),
        None if owner.published.iter().all(|ports| ports.address.is_some()) => return Err(Skip::Private),
        None if published.is_empty() && owner.id == container.id => return Err(Skip::OnlySidecars),
        None if published.is_empty() => return Err(Skip::UnknownSidecar(owner.name.clone())),
        None => ports::guess(published, &[container, owner]),
    };
    if web.is_none() && selection != Selection::Named {
        return Err(Skip::NoWebPort);
    }
    Ok(web.map(|web| ports::with_scheme(web, &settings)))
}

fn is_fault(decision: &Decision, selection: Selection) -> bool {
    match decision {
        Decision::Skip(Skip::UnpublishedPort(_) | Skip::InvalidLabel(_)) => selection != Selection::None,
        Decision::Skip(Skip::HostNetwork | Skip::NoPorts | Skip::Private | Skip::UnknownSidecar(_)) => {
            selection == Selection::Named
        }
        _ => false,
    }
}
