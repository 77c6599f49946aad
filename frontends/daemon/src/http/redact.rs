//! What unprivileged clients may see.
//!
//! Responses have the same types as on the API socket, but [`Redact`] removes sensitive fields. Its implementations
//! list every field, so adding a field causes a compile error until it is classified as public or private.

use std::collections::BTreeMap;
use std::path::PathBuf;

use axum::http::StatusCode;
use model::view::{EndpointView, Finding, Health, HostView, NameView, NetworkView, Status, StoreState, VersionView};
use model::{NamespaceId, Subject};

use crate::http::response::ApiError;

/// Placeholder for a required string that has been redacted.
const REDACTED: &str = "run with sudo for details";

/// Returns the error for a request that is not allowed on the public socket.
pub(crate) fn permission_denied() -> ApiError {
    ApiError::new(
        StatusCode::FORBIDDEN,
        "permission denied; hint: run with sudo (unprivileged users can only read the status, networks, containers, \
         DNS names, metrics and this host's traffic counters)",
    )
}

/// A response that unprivileged users may read once its sensitive fields are removed.
pub(crate) trait Redact {
    /// Clears the fields that unprivileged users must not see.
    fn redact(self) -> Self;
}

impl<T: Redact> Redact for Vec<T> {
    fn redact(self) -> Self {
        self.into_iter().map(Redact::redact).collect()
    }
}

impl Redact for VersionView {
    fn redact(self) -> Self {
        Self { version: self.version, run_dir: None }
    }
}

impl Redact for NameView {
    fn redact(self) -> Self {
        let Self { name, aliases, network, host, addresses } = self;
        Self { name, aliases, network, host, addresses }
    }
}

impl Redact for Health {
    fn redact(self) -> Self {
        match self {
            Self::Ready => Self::Ready,
            // The reason may contain file paths.
            Self::Degraded { code, .. } => Self::Degraded { code, reason: REDACTED.into(), hint: None },
        }
    }
}

impl Redact for NetworkView {
    fn redact(self) -> Self {
        Self {
            id: self.id,
            name: self.name,
            driver: self.driver,
            scope: self.scope,
            parent: self.parent,
            // Knowing the VNI would let a user inject VXLAN packets into the network.
            vni: None,
            vtep: None,
            netns: None,
            multicast: self.multicast,
            warnings: Vec::new(),
            peers: self.peers,
            parent_provisioned: self.parent_provisioned,
            settings: self.settings,
            subnets: self.subnets,
            ipv6: self.ipv6,
            internal: self.internal,
            labels: BTreeMap::new(),
            options: BTreeMap::new(),
            host_addresses: self.host_addresses,
            remote_host_addresses: self.remote_host_addresses,
            // Only running containers are public.
            kept_addresses: Vec::new(),
            remembered_addresses: Vec::new(),
            name_servers: self.name_servers,
            endpoints: self.endpoints.redact(),
            health: self.health.redact(),
            created: self.created,
        }
    }
}

impl Redact for EndpointView {
    fn redact(self) -> Self {
        Self {
            id: self.id,
            name: self.name,
            aliases: self.aliases,
            mdns_names: self.mdns_names,
            container: model::Container { id: None, project_names: None, ..self.container },
            labels: model::Labels::default(),
            secret_labels: model::SecretLabels::default(),
            identity_unknown: self.identity_unknown,
            not_ready: self.not_ready,
            has_web_port_option: self.has_web_port_option,
            network_id: self.network_id,
            network: self.network,
            addresses: self.addresses,
            floating_ips: self.floating_ips,
            mac: None,
            host: self.host,
            host_name: self.host_name,
            locator: None,
            path: PathBuf::new(),
            namespace: NamespaceId::default(),
            sandbox: self.sandbox,
            owner: None,
            exposed: self.exposed,
            web_port: self.web_port,
            gateways: self.gateways,
            routes: Vec::new(),
            name_servers: self.name_servers,
            resolver: model::Resolver::default(),
            link: None,
            link_mac: None,
            mtu: None,
            bandwidth: self.bandwidth,
            // Any local user can connect to these ports, and `status` derives its URLs from them.
            published: self.published,
            internet_ports: self.internet_ports,
            private_ports: self.private_ports,
            egress: None,
            policy: None,
            lease: None,
            advertised: self.advertised,
            lease6: None,
            health: self.health.redact(),
            created: self.created,
        }
    }
}

impl Redact for topology::Service {
    fn redact(self) -> Self {
        // Any local user can find the open ports by connecting to them.
        let Self { name, host, endpoint, state, lan_name, url, address, open } = self;
        Self { name, host, endpoint, state, lan_name, url, address, open }
    }
}

impl Redact for HostView {
    fn redact(self) -> Self {
        Self {
            id: self.id,
            name: self.name,
            this: self.this,
            status: self.status,
            problems: self.problems,
            vtep: None,
            gossip: None,
            underlay_mtu: None,
            endpoints: self.endpoints,
            version: self.version,
        }
    }
}

impl Redact for Finding {
    fn redact(self) -> Self {
        let name = match self.object {
            Subject::Store => store_type(&self.name),
            Subject::Host | Subject::Member if self.name.parse::<std::net::IpAddr>().is_err() => self.name,
            Subject::Network
            | Subject::Overlay
            | Subject::Pool
            | Subject::Endpoint
            | Subject::Parent
            | Subject::Link
            | Subject::Egress
            | Subject::Tunnel => self.name,
            // Other names can be paths, store keys or underlay addresses.
            _ => String::new(),
        };
        Self { code: self.code, object: self.object, name, problem: REDACTED.into(), hint: None }
    }
}

impl Redact for StoreState {
    fn redact(self) -> Self {
        match self {
            Self::Reachable { since } => Self::Reachable { since },
            Self::Unreachable { since, .. } => Self::Unreachable { since, reason: REDACTED.into() },
            Self::Full { since, .. } => Self::Full { since, reason: REDACTED.into() },
            Self::Recovering { since, .. } => Self::Recovering { since, reason: REDACTED.into() },
            Self::Stale { since, .. } => Self::Stale { since, reason: REDACTED.into() },
        }
    }
}

/// Returns the scheme of a store's URL. The rest contains server addresses, usernames or paths.
pub(crate) fn store_type(url: &str) -> String {
    url.split(':').next().unwrap_or_default().into()
}

impl Redact for Status {
    fn redact(self) -> Self {
        Self {
            version: self.version,
            store: store_type(&self.store),
            store_state: self.store_state.redact(),
            store_epoch: self.store_epoch,
            host: self.host.map(Redact::redact),
            members: Vec::new(),
            networks: self.networks,
            endpoints: self.endpoints,
            sandboxes_running: self.sandboxes_running,
            encryption: model::encryption::EncryptionView { default: self.encryption.default, tunnel: None },
            modules: self.modules.into_iter().map(|(name, health)| (name, health.redact())).collect(),
            degraded: self.degraded.redact(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redaction_keeps_the_code_and_drops_the_reason_and_hint() {
        let problem = model::Problem::new(model::FindingCode::RepairFailed, "/secret is missing; hint: create /secret");
        let redacted = model::Problem::new(problem.code, REDACTED);
        assert_eq!(Health::from(problem.clone()).redact(), redacted.clone().into());
        assert_eq!(
            problem.into_finding(Subject::Network, "lan").redact(),
            redacted.into_finding(Subject::Network, "lan")
        );
    }

    #[test]
    fn redaction_drops_names_that_contain_private_values() {
        for (object, name, expected) in [
            (Subject::Store, "etcd://admin@192.0.2.5:2379", "etcd"),
            (Subject::Host, "192.0.2.11", ""),
            (Subject::Host, "h1", "h1"),
            (Subject::Namespace, "/run/trunkline/netns/1", ""),
            (Subject::Claim, "vni/256/", ""),
        ] {
            assert_eq!(Finding::new(model::FindingCode::RepairFailed, object, name, "").redact().name, expected);
        }
    }
}
