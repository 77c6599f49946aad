//! The places and the ends of a path.

use std::net::IpAddr;

use model::lookup::Lookup;
use model::view::EndpointView;
use model::{HostId, NetworkId};

use crate::observer::{Container, Space};

/// A namespace in the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Site {
    pub(crate) host: HostId,
    pub(crate) space: Space,
}

impl Site {
    pub(crate) fn host(host: &HostId) -> Self {
        Self { host: host.clone(), space: Space::Host }
    }
}

/// A container and its host.
#[derive(Debug, Clone)]
pub(crate) struct Found {
    pub(crate) host: HostId,
    pub(crate) container: Container,
}

/// One end of a path: a container, a host, or something outside the cluster.
#[derive(Debug, Clone, Default)]
pub(crate) struct PathEnd<'a> {
    pub(crate) name: String,
    /// `None` outside the cluster.
    pub(crate) site: Option<Site>,
    /// A container's endpoints, starting with the one that the path is expected to use.
    pub(crate) endpoints: Vec<&'a EndpointView>,
    /// Whether the request selected that endpoint.
    pub(crate) pinned: bool,
    /// The address by which the container was found on its host, because no record lists it.
    pub(crate) located_at: Option<IpAddr>,
    /// What the runtime knows, if the container was found through it.
    pub(crate) runtime: Option<Found>,
    /// Whether this is a DNS server that only the source uses. Its host must not query it on a container's word.
    pub(crate) is_private_server: bool,
    /// Whether this host sends the probes in place of a source outside the cluster.
    pub(crate) is_stand_in: bool,
}

impl<'a> PathEnd<'a> {
    pub(crate) fn outside(name: impl ToString) -> Self {
        Self { name: name.to_string(), ..Self::default() }
    }

    pub(crate) fn endpoint(&self) -> Option<&'a EndpointView> {
        self.endpoints.first().copied()
    }

    /// Returns whether this container is known to have `address` on one of its interfaces.
    pub(crate) fn has_address(&self, address: IpAddr) -> bool {
        self.located_at == Some(address)
            || self.endpoints.iter().any(|endpoint| endpoint.ips().any(|own| own == address))
            || self.runtime.as_ref().is_some_and(|found| found.container.addresses.contains(&address))
    }

    /// Returns whether this is one of the containers that have `name`.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        self.runtime.as_ref().is_some_and(|found| found.container.has_name(name))
            || !Lookup::new(name, None).all(self.endpoints.iter().copied()).is_empty()
    }

    pub(crate) fn is_container(&self) -> bool {
        self.site.as_ref().is_some_and(|site| site.space.is_container())
    }

    /// Returns whether this is a container that is only on networks without IPv4.
    pub(crate) fn lacks_ipv4(&self) -> bool {
        !self.endpoints.is_empty() && self.endpoints.iter().flat_map(|endpoint| endpoint.ips()).all(|own| own.is_ipv6())
    }

    pub(crate) fn is_on(&self, network: &NetworkId) -> bool {
        self.endpoints.iter().any(|endpoint| endpoint.network_id == *network)
    }
}
