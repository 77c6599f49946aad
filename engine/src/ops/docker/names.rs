//! What an engine's containers are called. Docker tells a plugin the identifier of an endpoint, and not its container's
//! name. It can be asked for that only after the container's start, because it holds a lock while it calls the plugin.

use crate::Error;
use crate::context::Context;
use crate::persist::rewrite_endpoint;
use model::{Endpoint, Name, NameKind, Runtime};

/// The endpoints that an engine has here, by the engine's own identifiers.
pub(crate) fn endpoints_of(cx: &Context, engine: Runtime) -> Vec<String> {
    let registry = cx.registry.lock();
    let all = registry.runtimes.handoffs().keys().filter_map(|id| registry.endpoints.get(id));
    let owners = all.filter_map(|endpoint| endpoint.owner.as_ref()).filter(|owner| owner.engine == engine);
    owners.map(|owner| owner.container.clone()).collect()
}

/// Has an engine's endpoint answer to these names, and no others; those that no endpoint can have are left out. One
/// that is not known is gone.
pub(crate) fn name_endpoint(cx: &Context, engine: Runtime, endpoint: &str, names: &[String]) -> Result<(), Error> {
    let mut aliases: Vec<Name> = names.iter().filter_map(|name| Name::new(NameKind::Endpoint, name).ok()).collect();
    aliases.sort();
    aliases.dedup();
    aliases.truncate(Endpoint::MAX_ALIASES);
    let known = |e: &&Endpoint| e.owner.as_ref().is_some_and(|o| o.engine == engine && o.container == endpoint);
    let Some(id) = cx.registry.lock().endpoints.values().find(known).map(|e| e.id.clone()) else { return Ok(()) };
    let _guard = cx.locks.endpoint(&id);
    // It may have gone meanwhile.
    let Some(there) = cx.registry.lock().endpoints.get(&id).cloned() else { return Ok(()) };
    if there.aliases == aliases {
        return Ok(());
    }
    rewrite_endpoint(cx, &Endpoint { aliases, ..there }, |txn| txn)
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
