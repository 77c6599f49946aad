//! Follows the steps with which `cluster init` refuses overlays that would be unencrypted.

use testkit::Lan;

use super::lan::Node;
use crate::fixtures::advice::Suggestion;
use crate::fixtures::host;

const PROJECT: &str = "
name: shop
services: { web: { image: busybox, command: sleep 1000, stop_signal: KILL } }
networks: { default: { driver: trunkline-overlay, ipam: { driver: trunkline } } }
";

/// Creates five overlays. Docker's name for two of them is not Trunkline's.
const CREATE: &str = "set -e
docker compose up -d
docker network create -d trunkline-overlay --ipam-driver trunkline -o name=renamed by-docker
podman network create -d trunkline-overlay by-podman
podman run --rm --network by-podman busybox true
trunkline network create -d overlay by-hand
trunkline network create -d overlay bound
docker network create -d trunkline-overlay --ipam-driver trunkline --ipam-opt network=bound -o network=bound alias
";

#[test]
fn init_refuses_until_the_overlays_of_each_runtime_are_recreated() {
    let lan = Lan::new().unwrap();
    let node = Node::with_package(&lan.host1);
    node.start_docker();
    node.machine.import_busybox("podman").unwrap();
    node.write("compose.yaml", PROJECT);
    node.ok(CREATE);
    let before = node.ok("trunkline network ls");

    let refused = node.shell("trunkline cluster init");
    assert!(!refused.success(), "{refused}");
    let error = host::unwrapped(&refused.stderr);
    assert!(error.contains("bound, by-hand, by-podman, renamed, shop_default"), "{error}");
    assert_eq!(node.ok("trunkline network ls"), before);
    assert!(node.ok("trunkline cluster status").contains("not in a cluster"));

    // For the project, Compose's command replaces Docker's.
    for Suggestion { command, .. } in Suggestion::in_text(&error) {
        if !command.contains("shop_default") {
            node.ok(&command);
        }
    }
    node.ok("trunkline cluster init");
    node.ok(CREATE);
    assert_eq!(node.ok("trunkline network ls").matches("(encrypted)").count(), 5);
}
