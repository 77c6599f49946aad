//! What an engine's containers are called. Docker tells a plugin the identifier of an endpoint, and not its container's
//! name. It can be asked for that only after the container's start, because it holds a lock while it calls the plugin.

use crate::{Engine, Error};
use model::{Endpoint, Name, NameKind, Runtime};

impl Engine {
    /// The endpoints that an engine has here, by the engine's own identifiers.
    pub fn endpoints_of(&self, engine: Runtime) -> Vec<String> {
        let state = self.state();
        let all = state.engines.handoff.keys().filter_map(|id| state.endpoints.get(id));
        let owners = all.filter_map(|endpoint| endpoint.owner.as_ref()).filter(|owner| owner.engine == engine);
        owners.map(|owner| owner.container.clone()).collect()
    }

    /// Has an engine's endpoint answer to these names, and no others; those that no endpoint can have are left out. One
    /// that is not known is gone.
    ///
    /// # Errors
    /// The store is away, or does not know the endpoint yet: to be tried again.
    pub fn name_endpoint(&self, engine: Runtime, endpoint: &str, names: &[String]) -> Result<(), Error> {
        let mut aliases: Vec<Name> = names.iter().filter_map(|name| Name::new(NameKind::Endpoint, name).ok()).collect();
        aliases.sort();
        aliases.dedup();
        aliases.truncate(Endpoint::MAX_ALIASES);
        let known = |e: &&Endpoint| e.owner.as_ref().is_some_and(|o| o.engine == engine && o.container == endpoint);
        let Some(id) = self.state().endpoints.values().find(known).map(|e| e.id.clone()) else { return Ok(()) };
        let _mine = self.locks.endpoint(&id);
        // It may have gone meanwhile.
        let Some(there) = self.state().endpoints.get(&id).cloned() else { return Ok(()) };
        if there.aliases == aliases {
            return Ok(());
        }
        self.rewrite_endpoint(&Endpoint { aliases, ..there }, |txn| txn)
    }
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;
    use model::Runtime::Docker;

    #[test]
    fn a_container_is_named_after_its_start() {
        let mut host = TestHost::new();
        let network = host.network("macvlan", "n", &[("parent", "eth0")]);
        let endpoint = host.attach_docker(&network);
        assert_eq!(host.engine.endpoints_of(Docker), [endpoint.as_str()]);
        let names = ["web", "a/b", "web", "db"].map(str::to_owned);
        host.engine.name_endpoint(Docker, &endpoint, &names).unwrap();
        host.engine.name_endpoint(Docker, "gone", &names).unwrap();
        let aliases = |host: &TestHost| host.engine.names()[0].aliases.clone();
        assert_eq!(aliases(&host), ["db", "web"]);
        host.restart();
        assert_eq!(aliases(&host), ["db", "web"]);
    }
}
