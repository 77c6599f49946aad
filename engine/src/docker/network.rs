//! An engine's networks: each stands for one of ours. One that was made for the engine says so by a label, and goes
//! with the engine's; one that existed already is bound by a note in this host's own store
//! (`engine-network/<engine>/<id>/`), and stays.

use crate::driver::dhcp::not_by_plan;
use crate::parts::events::Notice;
use crate::parts::locks::Lock;
use crate::state::engine_networks::{Binding, label};
use crate::state::needed::is_dockers;
use crate::{Engine, Error, ObjectKind, records};
use ipnet::IpNet;
use model::view::{Finding, NetworkCreated};
use model::{EndpointId, ErrorCode, FindingCode, Network, NetworkSpec, Runtime};
use store::Txn;

pub(crate) const PREFIX: &str = "engine-network/";

/// What an engine says of a network of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EngineNetwork {
    /// The engine's identifier.
    pub id: String,
    /// The network that it stands for, if that exists already; none: one is made.
    pub existing: Option<String>,
    /// The network as it would be made. Its ranges are those that the engine asked pools for.
    pub spec: NetworkSpec,
}

fn key(engine: Runtime, id: &str) -> String {
    format!("{PREFIX}{engine}/{id}/")
}

impl Engine {
    /// Has an engine's network stand for one of ours, which is made unless it is to exist.
    ///
    /// # Errors
    /// The network that is to exist does not, or is another one than is asked for; else those of
    /// [`Engine::create_network`].
    pub fn bind_network(&self, engine: Runtime, asked: &EngineNetwork) -> Result<NetworkCreated, Error> {
        let _turn = self.locks.take([Lock::EngineNetwork(engine, asked.id.clone())]);
        if let Ok(network) = self.bound_network(engine, &asked.id) {
            // A first try may have made the network and no more.
            self.forget_pools_of(&network)?;
            return Ok(NetworkCreated { id: network.id, warnings: Vec::new() });
        }
        match &asked.existing {
            Some(name) => self.bind_existing(engine, asked, name),
            None => self.make_bound(engine, asked),
        }
    }

    fn bind_existing(&self, engine: Runtime, asked: &EngineNetwork, name: &str) -> Result<NetworkCreated, Error> {
        let network = self.state().network(name)?.clone();
        let (kind, wanted) = (network.settings.driver.kind(), &asked.spec.driver);
        if kind.to_string() != *wanted {
            return Err(Error::Invalid(
                ErrorCode::NetworkMismatch,
                format!("network {name} uses the {kind} driver, not {wanted}; hint: use -d trunkline-{kind}"),
            ));
        }
        for text in &asked.spec.subnets {
            let known = |s: &model::Subnet| s.prefix.to_string() == *text;
            if !network.subnets.iter().any(known) {
                let own: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
                return Err(Error::Invalid(
                    ErrorCode::NetworkMismatch,
                    format!(
                        "Docker chose subnet {text}, but network {name} uses {}; hint: add --ipam-driver trunkline \
                         --ipam-opt network={name}, and either omit --subnet or specify one of the network's subnets",
                        own.join(", ")
                    ),
                ));
            }
        }
        if asked.spec.internal && !network.settings.internal {
            return Err(Error::Invalid(
                ErrorCode::NetworkMismatch,
                format!("network {name} is not internal; hint: omit --internal"),
            ));
        }
        self.note_binding(engine, &asked.id, &network)?;
        Ok(NetworkCreated { id: network.id, warnings: Vec::new() })
    }

    fn note_binding(&self, engine: Runtime, id: &str, network: &Network) -> Result<(), Error> {
        let binding = Binding { engine, id: id.to_owned(), network: network.id.clone() };
        let txn = Txn::new().put(key(engine, id), records::json(&binding));
        self.commit_local("save the Docker mapping of network", &network.name, txn)?;
        self.state().engines.networks.insert((engine, id.to_owned()), network.id.clone());
        self.tell_holds();
        let attributes = [("engine", engine.to_string()), ("engine_network", id.to_owned())];
        self.emit(Notice::NetworkBind, network.id.as_str(), network.name.as_str(), &attributes);
        Ok(())
    }

    /// The networks that Docker has here while it can't ask this daemon: none of their containers would start.
    pub(crate) fn check_plugin(&self) -> Vec<Finding> {
        if self.this_host.serves_docker {
            return Vec::new();
        }
        let state = self.state();
        let made_here = |network: &Network| match self.is_shared() {
            true => is_dockers(network, &self.this_host.id),
            false => network.labels.contains_key(&label(Runtime::Docker)),
        };
        let is_bound = |network: &Network| state.engines.networks.values().any(|id| *id == network.id);
        let problem = "Docker uses this network, but the Docker plugin is not enabled; hint: run `trunkline install \
                       --docker`, or remove the Docker network";
        state
            .ready_networks()
            .filter(|n| made_here(n) || is_bound(n))
            .map(|n| Finding::new(FindingCode::DockerPluginDisabled, "network", &n.name, problem))
            .collect()
    }

    fn tell_holds(&self) {
        if let Err(error) = self.sync_holds() {
            tracing::warn!(%error, "failed to record which networks this host's container runtimes use; will retry");
        }
    }

    fn make_bound(&self, engine: Runtime, asked: &EngineNetwork) -> Result<NetworkCreated, Error> {
        let mut spec = asked.spec.clone();
        spec.labels.insert(label(engine), asked.id.clone());
        if spec.name.is_empty() {
            spec.name = format!("{engine}-{}", asked.id.get(..12).unwrap_or(&asked.id));
        }
        if !spec.subnets.is_empty() && spec.resolve()?.settings.dhcp {
            return Err(not_by_plan(&spec.name));
        }
        // The LAN's router may have been named as one to be left out, before it was known that it is the gateway.
        spec.aux_addresses.retain(|_, address| !spec.gateways.contains(address));
        let pools = self.take_pools(&mut spec)?;
        match self.create_network(&spec) {
            Ok(created) => {
                for warning in &created.warnings {
                    tracing::warn!(network = spec.name, "{warning}");
                }
                self.forget_pools(pools.iter().map(|pool| pool.id))?;
                Ok(created)
            }
            Err(error) => {
                self.restore_pools(pools);
                Err(error)
            }
        }
    }

    /// The network that stands for one of an engine's.
    pub(crate) fn bound_network(&self, engine: Runtime, id: &str) -> Result<Network, Error> {
        let (state, label) = (self.state(), label(engine));
        let made = |n: &&Network| n.labels.get(&label).is_some_and(|l| l == id);
        let found = match state.engines.networks.get(&(engine, id.to_owned())) {
            Some(network) => state.networks.get(network),
            None => state.networks.values().find(made),
        };
        let settled = found.filter(|n| state.networks.is_ready(&n.id));
        let hint = "; hint: the underlying Trunkline network was removed, so remove the Docker network with `docker \
                    network rm` and create it again";
        settled.cloned().ok_or_else(|| Error::NotFound { object: ObjectKind::Network, name: id.to_owned(), hint })
    }

    /// An engine removes a network. What was made for it goes; one that is not known was gone before.
    ///
    /// # Errors
    /// It has endpoints, or a store cannot be written.
    pub fn unbind_network(&self, engine: Runtime, id: &str) -> Result<(), Error> {
        let _turn = self.locks.take([Lock::EngineNetwork(engine, id.to_owned())]);
        // The engine has no endpoints on it any more, whatever we remember.
        let left: Vec<EndpointId> = {
            let state = self.state();
            state.engines.handoff.values().filter(|h| h.network == id).map(|h| h.endpoint.clone()).collect()
        };
        for endpoint in left {
            let _mine = self.locks.endpoint(&endpoint);
            self.detach(&endpoint)?;
        }
        let bound = self.state().engines.networks.contains_key(&(engine, id.to_owned()));
        if bound {
            self.commit_local("delete the Docker mapping of network", id, Txn::new().delete(key(engine, id)))?;
            self.state().engines.networks.remove(&(engine, id.to_owned()));
            self.tell_holds();
            return Ok(());
        }
        match self.bound_network(engine, id) {
            Ok(network) => self.force_remove_network(network.id.as_str()).map(drop),
            Err(Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn load_bindings(&self) -> Result<(), Error> {
        let mut all: Vec<Binding> = records::list(self.local.as_ref(), PREFIX)?;
        // An earlier version noted Podman's, too, and heard of no end of theirs.
        all.retain(|binding| binding.engine == Runtime::Docker);
        self.state().engines.networks = all.into_iter().map(|b| ((b.engine, b.id), b.network)).collect();
        Ok(())
    }

    /// The network that has this subnet with this range.
    pub(crate) fn network_of_pool(&self, subnet: &IpNet, range: Option<model::AddressRange>) -> Option<Network> {
        let state = self.state();
        let has = |n: &&Network| n.subnets.iter().any(|s| s.prefix == *subnet && s.range == range);
        state.ready_networks().filter(|n| !n.settings.dhcp).find(has).cloned()
    }
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;

    #[test]
    fn networks_of_docker_without_its_plugin_are_told() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        host.attach_docker(&network);
        host.network("macvlan", "ours", &[("parent", "eth0"), ("vlan", "5")]);
        assert_eq!(host.engine.check_plugin(), []);
        host.serves_docker = false;
        host.restart();
        let told: Vec<String> = host.engine.check_plugin().into_iter().map(|found| found.name).collect();
        assert_eq!(told, ["n"]);
    }
}
