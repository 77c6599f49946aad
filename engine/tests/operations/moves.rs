//! Tests moving a network to another parent interface while its containers run.

use kernel::{Kernel, Netns, SandboxPath};
use model::ErrorCode;
use model::request::EndpointSpec;
use testkit::until;

use crate::assert_error;
use crate::fixture::{TestEngine, spec};
use crate::lost_parent::connect_docker;

/// Returns the name, the addresses and the parent of the only interface in `sandbox`.
fn interface(fixture: &TestEngine, sandbox: &SandboxPath) -> Option<(String, String)> {
    let link = fixture.kernel().observe(&Netns::Sandbox(sandbox.clone()), None).unwrap().pop()?;
    let parent = fixture.kernel().host_link_by_index(link.info.lower?).unwrap()?;
    Some((format!("{} {:?}", link.info.name, link.addresses), parent.name))
}

#[test]
fn containers_keep_their_interfaces_on_the_new_parent() {
    for (driver, old, new) in [("macvlan", "eth0", "eth1"), ("ipvlan", "eth0", "eth1"), ("macvlan", "eth0.7", "eth1.7")]
    {
        let mut fixture = if driver == "ipvlan" { TestEngine::shared() } else { TestEngine::new() };
        let definition = spec(driver, "a", &["10.1.0.0/24"], &[("parent", old)]);
        fixture.create(&definition).unwrap();
        let sandboxes = [fixture.sandbox("docker"), fixture.sandbox("plain")];
        connect_docker(&fixture, "a", &sandboxes[0], "eth3", true);
        fixture.connect("a", "plain", EndpointSpec::default()).unwrap();
        let observe = |fixture: &TestEngine| sandboxes.each_ref().map(|sandbox| interface(fixture, sandbox));
        let before = observe(&fixture);

        assert_eq!(fixture.engine.move_network("a", new, true).unwrap().changes.len(), 1);
        assert_eq!(observe(&fixture), before);

        assert_eq!(fixture.engine.move_network("a", new, false).unwrap().warnings, [""; 0]);
        let moved = before.map(|found| Some((found.unwrap().0, new.to_owned())));
        assert_eq!(observe(&fixture), moved, "{driver} on {old}");
        assert!(!fixture.host_links().contains(&"eth0.7".to_owned()));

        // Podman and CNI send the old definition with every start.
        fixture.reopen();
        fixture.engine.define_network("a", &definition).unwrap();
        until!(fixture.findings().is_empty());
        assert_eq!(observe(&fixture), moved, "{driver} on {old}");
    }
}

#[test]
fn unusable_parent_is_rejected_and_nothing_moves() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "a", &["10.1.0.0/24"], &[("parent", "eth0")])).unwrap();
    let sandbox = fixture.sandbox("plain");
    fixture.connect("a", "plain", EndpointSpec::default()).unwrap();
    fixture.kernel().change_host_link("eth1", |link| link.carrier = false);

    let error = fixture.engine.move_network("a", "eth1", false).unwrap_err();
    assert_error(&error, ErrorCode::InvalidParent, &["no carrier"]);
    assert!(fixture.engine.move_network("a", "eth9", false).is_err());
    assert_eq!(interface(&fixture, &sandbox).unwrap().1, "eth0");
}
