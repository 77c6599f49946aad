//! Decides which containers get an endpoint, and with which ports.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::web::WebPort;
use model::{Endpoint, Labels, NetworkId, PortProtocol, PublishedPorts};

use crate::choices::Selection;
use crate::container::EXPOSE_LABEL;
use crate::sidecars::Group;
use crate::{Choices, Container, Listener, Namespace, host_ports, listening, names, ports, sidecars};

/// The parts of the LAN network on this host that `trunkline expose` has not added.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lan {
    /// The IDs of the containers that their runtime has attached.
    pub containers: BTreeSet<String>,
    /// The endpoints of those containers.
    pub endpoints: Vec<Endpoint>,
    /// The names of those containers and of the host, without `.local`.
    pub names: BTreeSet<String>,
    /// The host's own name.
    pub host: String,
    /// The network's ID, if it exists.
    pub network: Option<NetworkId>,
    /// The host's IPv4 addresses there.
    pub addresses: BTreeSet<IpAddr>,
    /// The host's sockets. They matter only for stopped services, and for containers on the host's network.
    pub listeners: Vec<Listener>,
    /// The TCP ports on which containers listen once they have finished starting, by their IDs. They are read only for
    /// a command.
    pub open_ports: BTreeMap<String, BTreeSet<u16>>,
}

impl Lan {
    /// Returns the endpoint with which its runtime has attached `container`, once that has the container's labels.
    pub(crate) fn endpoint_of(&self, container: &Container) -> Option<&Endpoint> {
        let is_own = |it: &&Endpoint| it.container.id.as_ref().is_some_and(|id| id.as_str() == container.id);
        let endpoint = self.endpoints.iter().find(is_own)?;
        (endpoint.is_identified() && !endpoint.options.labels.contains_key(Labels::UNKNOWN)).then_some(endpoint)
    }

    /// Returns whether the host has `ports` open on the LAN, and an exposed address can lead to them.
    pub(crate) fn reaches(&self, ports: &PublishedPorts) -> bool {
        ports.protocol != PortProtocol::Sctp && ports.address.is_none_or(|address| self.addresses.contains(&address))
    }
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
    /// Whether the user has left it out, with `--undo` or with a label.
    pub is_left_out: bool,
    /// Its names without `.local`, starting with the one in its URL. Empty if it is skipped.
    pub names: Vec<String>,
    /// The port to which its URL leads.
    pub web: Option<WebPort>,
    /// The ports of the host that lead to it from the LAN.
    pub published: Vec<PublishedPorts>,
}

/// Whether a container gets an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// It gets one when it first runs.
    Expose,
    /// It would get one with `--all`.
    Offer,
    /// It gets none.
    Skip(Skip),
}

/// The reason that a container gets no endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Skip {
    /// It has no mappings, and nothing else names its web port.
    #[error("it uses the host's network, and its web port is unknown")]
    HostNetwork,
    /// This port of the host is not its own.
    #[error("another program has port {0} of the host")]
    PortTaken(u16),
    /// It is a Swarm task, whose name changes with each update.
    #[error("it is a task of a Swarm service")]
    SwarmTask,
    /// Its runtime has attached it to this network.
    #[error("it is already on network {0}")]
    OnLan(String),
    /// No port of the host leads to it, because it is only on this other LAN network.
    #[error("it has its own address on network {0}, and no port on the host")]
    OwnAddress(String),
    /// It has no mappings.
    #[error("it publishes no port")]
    NoPorts,
    /// All of its mappings name an address outside the LAN.
    #[error("it publishes its ports only outside the LAN, such as on 127.0.0.1")]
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
    /// A flag or a label names a port that is closed.
    #[error("it does not publish TCP port {port} on the LAN")]
    UnpublishedPort {
        /// That port.
        port: u16,
        /// The first port of each range that it does publish.
        published: Vec<u16>,
    },
    /// One of its labels has this error.
    #[error("{0}")]
    InvalidLabel(String),
}

impl Skip {
    /// Returns how the user can still give the container `name` a URL, if there is a way.
    pub fn hint(&self, name: &str) -> Option<String> {
        match self {
            Self::HostNetwork | Self::UnknownSidecar(_) => Some(format!("run `trunkline expose {name} --port PORT`")),
            Self::SwarmTask => Some("name its published port with `trunkline expose --name NAME --port PORT`".into()),
            Self::NoPorts => Some(
                "publish its web port with `ports` or `-p`, and recreate it or, if it is behind a reverse proxy, name \
                 the proxy's port with `trunkline expose --name NAME --port 80`"
                    .into(),
            ),
            Self::UnpublishedPort { published, .. } if !published.is_empty() => {
                let numbers: Vec<String> = published.iter().map(u16::to_string).collect();
                Some(format!("choose one that it publishes: {}", numbers.join(", ")))
            }
            _ => None,
        }
    }
}

/// Returns a service for each of `containers`, which include the stopped ones, so that the result does not depend on
/// the order in which they start.
pub fn plan(containers: &[Container], choices: &Choices, lan: &Lan) -> Vec<Service> {
    let mut services = Vec::new();
    for container in containers {
        let group = Group::of(container, containers);
        let owner = group.owner;
        let published = match owner.namespace {
            Namespace::Host => host_ports::of_container(container, containers, choices, lan),
            _ => group.ports_of(container, choices, lan),
        };
        let selection = choices.selection(container, owner);
        // If a VPN container is recreated, its sidecars keep running in the old namespace, which no published port
        // reaches. Treat such a sidecar as stopped, so that it keeps its URL until it is recreated too.
        let is_stranded = owner.id == container.id && matches!(container.namespace, Namespace::SharedWith(_));

        let decided = check_attachable(container, owner, choices, lan)
            .and_then(|()| choose_port(container, owner, &published, choices, lan));
        let (decision, web) = match decided {
            Ok(web) if selection == Selection::None => (Decision::Offer, web),
            Ok(web) => (Decision::Expose, web),
            Err(skip) => (Decision::Skip(skip), None),
        };
        services.push(Service {
            container: container.clone(),
            is_fault: is_fault(&decision, selection),
            decision,
            pid: if is_stranded { None } else { container.pid.and(owner.pid) },
            behind: (owner.id != container.id).then(|| owner.name.clone()),
            is_left_out: choices.leaves_out(container, owner),
            names: Vec::new(),
            web,
            published,
        });
    }

    names::assign(&mut services, choices, lan);
    services
}

fn check_attachable(container: &Container, owner: &Container, choices: &Choices, lan: &Lan) -> Result<(), Skip> {
    if container.is_swarm_task() {
        return Err(Skip::SwarmTask);
    }
    if owner.networks.contains(&choices.network) || lan.containers.contains(&owner.id) {
        return Err(Skip::OnLan(choices.network.clone()));
    }
    if container.has_opted_out() || owner.has_opted_out() {
        return Err(Skip::OptedOut);
    }
    if container.is_job() {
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
    lan: &Lan,
) -> Result<Option<WebPort>, Skip> {
    let selection = choices.selection(container, owner);
    if selection == Selection::Excluded {
        return Err(Skip::Excluded);
    }
    if let Some(network) = &owner.only_lan {
        return Err(Skip::OwnAddress(network.clone()));
    }
    let settings = choices.settings_of(container).map_err(|error| Skip::InvalidLabel(error.to_string()))?;

    let is_on_host = owner.namespace == Namespace::Host;
    let web = match settings.port {
        Some(port) if is_on_host => Some(ports::find(published, port).ok_or(Skip::PortTaken(port))?),
        None if is_on_host && published.is_empty() => return Err(Skip::HostNetwork),
        None if is_on_host => ports::guess(published, &[container]),
        // A container that is attached to another LAN network can have `trunkline.port` without publishing anything.
        // The next arm would report that label as a fault, so test for this first.
        _ if owner.published.is_empty() => return Err(Skip::NoPorts),
        Some(port) => Some(ports::find(published, port).ok_or_else(|| unpublished(port, published))?),
        None if owner.published.iter().all(|ports| !lan.reaches(ports)) => return Err(Skip::Private),
        None if published.is_empty() && owner.id == container.id => return Err(Skip::OnlySidecars),
        None if published.is_empty() => return Err(Skip::UnknownSidecar(owner.name.clone())),
        None => {
            // When an application is added behind a VPN container, the newly published port could become the best guess
            // for this one, and change the page at its URL. Prefer the port that the URL already leads to.
            let kept = sidecars::kept_port(container, choices).and_then(|port| ports::find(published, port));
            let noted = choices.listening_ports.get(&container.key()).and_then(|port| ports::find(published, *port));
            // An offer shows the port that the command would note.
            let offered =
                if selection == Selection::None { listening::guess(container, owner, published, lan) } else { None };
            kept.or(noted).or(offered).or_else(|| ports::guess(published, &[container, owner]))
        }
    };
    if web.is_none() && selection != Selection::Named {
        return Err(Skip::NoWebPort);
    }
    Ok(web.map(|web| ports::with_scheme(web, container, &settings)))
}

fn unpublished(port: u16, published: &[PublishedPorts]) -> Skip {
    let tcp = published.iter().filter(|ports| ports.protocol == PortProtocol::Tcp);
    Skip::UnpublishedPort { port, published: tcp.map(|ports| ports.endpoint).collect() }
}

fn is_fault(decision: &Decision, selection: Selection) -> bool {
    match decision {
        Decision::Skip(Skip::UnpublishedPort { .. } | Skip::PortTaken(_) | Skip::InvalidLabel(_)) => {
            selection != Selection::None
        }
        Decision::Skip(
            Skip::HostNetwork | Skip::OwnAddress(_) | Skip::NoPorts | Skip::Private | Skip::UnknownSidecar(_),
        ) => selection == Selection::Named,
        _ => false,
    }
}
