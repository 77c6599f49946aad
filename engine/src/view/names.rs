//! Endpoints by their names: a list for everybody, and every change at once for the name server.

use crate::Engine;
use crate::state::State;
use crate::view::objects::host_name;
use kernel::{Netns, SandboxPath};
use model::dns::{DnsEndpoint, DnsListener, DnsUpdate};
use model::view::NameView;
use model::{Endpoint, EndpointId, Network};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

/// The names of endpoints as they change. However slow it is, nobody waits for it.
#[derive(Debug)]
pub struct NameFollower {
    engine: Arc<Engine>,
    /// How many changes of this host's endpoints, and of others', it has heard of; none: it begins.
    heard: Option<(u64, u64)>,
}

impl Engine {
    /// The names of all endpoints, on every host, for whoever resolves them.
    pub fn names(&self) -> Vec<NameView> {
        let elsewhere = self.unfollowed_endpoints();
        let state = self.state();
        let name = |endpoint: &Endpoint| {
            let named = named(&state, endpoint)?;
            let host = host_name(&state, &endpoint.host);
            let DnsEndpoint { name, aliases, network, addresses, .. } = named;
            Some(NameView { name, aliases, network, host, addresses })
        };
        let mut all: Vec<&Endpoint> = settled(&state).collect();
        // Its network may be followed since.
        all.extend(elsewhere.iter().filter(|e| state.remote.get(&e.id).is_none()));
        all.sort_by(|a, b| (a.created, &a.id).cmp(&(b.created, &b.id)));
        all.into_iter().filter_map(name).collect()
    }

    /// Follows the names of all endpoints that this host follows: those on the networks that it has endpoints on.
    pub fn follow_names(self: &Arc<Self>) -> NameFollower {
        let _state = self.state();
        self.name_followers.join();
        NameFollower { engine: Arc::clone(self), heard: None }
    }

    /// Where the endpoints of this host's networks ask for names, each with the namespace that it is in.
    pub fn name_listeners(&self) -> Vec<(DnsListener, Netns)> {
        let networks: Vec<_> = {
            let state = self.state();
            let here = |n: &&Network| n.settings.names && !state.endpoints.on(&n.id).is_empty();
            state.ready_networks().filter(here).cloned().collect()
        };
        let mut found = Vec::new();
        for network in networks {
            let path = self.namespace_path(&network);
            // It is being made, or removed.
            let Ok(id) = self.kernel.namespace(&path) else { continue };
            for address in plan::dns::servers(&network) {
                let listener = DnsListener {
                    network: Some(network.name.to_string()),
                    internal: is_internal(&network),
                    namespace: Some(id.clone()),
                    address: SocketAddr::new(address, plan::dns::PORT),
                };
                found.push((listener, Netns::Sandbox(SandboxPath { path: path.clone(), id: id.clone() })));
            }
        }
        let unknown = self.state().unknown_links.name_servers.clone();
        found.extend(unknown.into_iter().map(|(listener, at)| (listener, Netns::Sandbox(at))));
        found
    }
}

impl NameFollower {
    /// What is new, which is waited for so long: at first everything. None: the engine stops, or so much has happened
    /// since the last call that this follower has to begin anew.
    pub fn next(&mut self, patience: Duration) -> Option<Vec<DnsUpdate>> {
        let mut state = self.engine.state();
        let now = |state: &State| (state.endpoints.changes().count(), state.remote.changes().count());
        let Some(heard) = self.heard else {
            self.heard = Some(now(&state));
            let all = settled(&state).filter_map(|endpoint| named(&state, endpoint)).map(DnsUpdate::Endpoint);
            return Some(all.chain([DnsUpdate::Complete]).collect());
        };
        if now(&state) == heard && !self.engine.is_stopping() {
            let waited = self.engine.name_followers.changed.wait_timeout(state, patience);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        if self.engine.is_stopping() {
            return None;
        }
        let own = state.endpoints.changes().since(heard.0)?;
        let changed: BTreeSet<&EndpointId> = own.chain(state.remote.changes().since(heard.1)?).collect();
        let news = |id: &EndpointId| match found(&state, id).and_then(|endpoint| named(&state, endpoint)) {
            Some(endpoint) => DnsUpdate::Endpoint(endpoint),
            None => DnsUpdate::EndpointGone(id.clone()),
        };
        self.heard = Some(now(&state));
        Some(changed.into_iter().map(news).collect())
    }
}

impl Drop for NameFollower {
    fn drop(&mut self) {
        let _state = self.engine.state();
        self.engine.name_followers.leave();
    }
}

/// The endpoints that nobody is making or removing, on every host.
fn settled(state: &State) -> impl Iterator<Item = &Endpoint> {
    let own = state.endpoints.values().filter(|e| !state.endpoints.is_changing(&e.id));
    own.chain(state.remote.values())
}

fn found<'a>(state: &'a State, id: &EndpointId) -> Option<&'a Endpoint> {
    let own = state.endpoints.get(id).filter(|_| !state.endpoints.is_changing(id));
    own.or_else(|| state.remote.get(id))
}

fn is_internal(network: &Network) -> bool {
    network.settings.internal || network.has_own_dummy()
}

/// An endpoint as the name service has it; none if it has no address or its network is not known.
fn named(state: &State, endpoint: &Endpoint) -> Option<DnsEndpoint> {
    let network = state.networks.get(&endpoint.network)?;
    let here = state.endpoints.contains_key(&endpoint.id) && crate::place::place(&endpoint.attachment) != Netns::Host;
    Some(DnsEndpoint {
        id: endpoint.id.clone(),
        name: endpoint.name.to_string(),
        aliases: endpoint.aliases.iter().map(ToString::to_string).collect(),
        network: network.name.to_string(),
        addresses: endpoint.ep_iface.addresses().map(|address| address.addr()).collect(),
        internal: is_internal(network),
        sandbox: here.then(|| endpoint.attachment.namespace.clone()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_host::TestHost;

    /// What came, by name, and how many went.
    fn heard(follower: &mut NameFollower) -> (Vec<String>, usize) {
        let news = follower.next(Duration::ZERO).unwrap();
        let gone = news.iter().filter(|news| matches!(news, DnsUpdate::EndpointGone(_))).count();
        let came = news.into_iter().filter_map(|news| match news {
            DnsUpdate::Endpoint(endpoint) => Some(endpoint.name),
            _ => None,
        });
        (came.collect(), gone)
    }

    #[test]
    fn a_follower_hears_of_what_was_there_and_of_every_change() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let first = host.attach(&network, "a");
        let mut follower = host.engine.follow_names();
        assert_eq!(heard(&mut follower), (vec![first.name.to_string()], 0));
        assert_eq!(heard(&mut follower), (vec![], 0));
        let second = host.attach(&network, "b");
        host.detach(&first);
        assert_eq!(heard(&mut follower), (vec![second.name.to_string()], 1));
        // One that came and went in between is gone, too: nobody need know that it was there.
        let third = host.attach(&network, "c");
        host.detach(&third);
        assert_eq!(heard(&mut follower), (vec![], 1));
        host.engine.stop();
        assert_eq!(follower.next(Duration::ZERO), None);
    }

    #[test]
    fn who_is_too_far_behind_begins_anew() {
        let host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach(&network, "a");
        let mut follower = host.engine.follow_names();
        assert_eq!(heard(&mut follower).0.len(), 1);
        let at = endpoint.attachment.clone();
        (0..5000).for_each(|_| host.engine.state().endpoints.move_to(&endpoint.id, at.clone()));
        assert_eq!(follower.next(Duration::ZERO), None);
        drop(follower);
        assert_eq!(heard(&mut host.engine.follow_names()).0.len(), 1);
    }
}
