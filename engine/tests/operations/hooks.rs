//! Tests a Compose hook whose runtime reveals its labels only after the start, as Podman does.

use std::collections::BTreeMap;

use model::Container;
use model::request::EndpointSpec;

use crate::fixture::cluster::TestHost;
use crate::fixture::spec;

#[test]
fn only_a_hook_loses_the_aliases_of_its_service() {
    let host = TestHost::standalone();
    host.engine().create_network(&spec("macvlan", "lan", &["10.9.0.0/24"], &[("parent", "eth0")])).unwrap();

    for (name, role, expected) in [("hook", "hook", &["hook"][..]), ("replica", "config-hash", &["replica", "web"])] {
        let container = Container { name: Container::field(name), ..Container::default() };
        let endpoint = EndpointSpec { container, aliases: vec![name.into(), "web".into()], ..EndpointSpec::default() };
        let id = host.attach_as("lan", name, endpoint).unwrap().id;

        let mut labels = BTreeMap::new();
        for (key, value) in [("project", "blog"), ("service", "web"), (role, "1")] {
            labels.insert(format!("com.docker.compose.{key}"), value.to_owned());
        }
        host.engine().runtimes().describe_container(&id, Some(&labels), false, None).unwrap();

        let described = host.engine().endpoints().into_iter().find(|endpoint| endpoint.id == id).unwrap();
        assert_eq!(described.aliases, expected);
    }
}
