//! Adds container names to Docker endpoints.
//!
//! Docker passes only the endpoint ID to a plugin. The container's name can be queried only after it has started,
//! because Docker holds a lock while it calls the plugin.

use crate::Error;
use crate::context::Context;
use crate::persist::rewrite_endpoint;
use model::{Endpoint, Name, NameKind, Runtime};

/// Returns the runtime's IDs for its endpoints on this host.
pub(crate) fn endpoints_of(cx: &Context, runtime: Runtime) -> Vec<String> {
    let registry = cx.registry.lock();
    let all = registry.runtimes.handoffs().keys().filter_map(|id| registry.endpoints.get(id));
    let owners = all.filter_map(|endpoint| endpoint.owner.as_ref()).filter(|owner| owner.engine == runtime);
    owners.map(|owner| owner.container.clone()).collect()
}

/// Replaces the aliases of a runtime's endpoint with `names`. Ignores invalid names and unknown endpoints.
pub(crate) fn name_endpoint(cx: &Context, runtime: Runtime, endpoint: &str, names: &[String]) -> Result<(), Error> {
    let mut aliases: Vec<Name> = names.iter().filter_map(|name| Name::new(NameKind::Endpoint, name).ok()).collect();
    aliases.sort();
    aliases.dedup();
    aliases.truncate(Endpoint::MAX_ALIASES);
    let known = |e: &&Endpoint| e.owner.as_ref().is_some_and(|o| o.engine == runtime && o.container == endpoint);
    let Some(id) = cx.registry.lock().endpoints.values().find(known).map(|e| e.id.clone()) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);
    // The endpoint may have been removed while this thread waited for the lock.
    let Some(current) = cx.registry.lock().endpoints.get(&id).cloned() else { return Ok(()) };
    if current.aliases == aliases {
        return Ok(());
    }
    rewrite_endpoint(cx, &Endpoint { aliases, ..current }, |txn| txn)
}

#[cfg(test)]
mod tests {
    use crate::test_host::TestHost;
    use model::Runtime::Docker;

    #[test]
    fn name_endpoint_persists_valid_unique_aliases() {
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
