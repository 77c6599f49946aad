//! Tests requests that repeat what a container was given, as those of `podman network reload` do.

use std::path::Path;

use model::request::{ConnectRequest, EndpointSpec, Target};
use model::rootless::{Account, user_path};
use model::view::EndpointView;
use model::{Container, Endpoint, ErrorCode, Owner, Runtime};
use trunkline_engine::Error;

use crate::assert_error;
use crate::dhcp::{DHCP, with_dhcp_server};
use crate::fixture::{TestEngine, spec};
use crate::network_update::update;

const ROOT: u32 = 0;
const ALICE: u32 = 1000;
const BOB: u32 = 1001;

const PARENT: (&str, &str) = ("parent", "eth0");
const DUAL_STACK: &[&str] = &["192.0.2.0/24", "2001:db8::/64"];

/// A running Podman container on the network `n`.
struct Running<'a> {
    fixture: &'a TestEngine,
    account: Account,
    request: ConnectRequest,
}

impl<'a> Running<'a> {
    fn new(fixture: &'a TestEngine, uid: u32) -> Self {
        let path = user_path(uid + 1, Path::new("/run/netns/web"));
        if uid == ROOT {
            fixture.kernel().add_namespace(&path);
        } else {
            fixture.kernel().add_user_namespace(&path, uid);
        }

        let endpoint = EndpointSpec {
            owner: Some(Owner { runtime: Runtime::Podman, container: "1234".into(), ifname: "eth0".into() }),
            container: Container { id: Container::field("1234"), name: Container::field("web"), ..Default::default() },
            ..EndpointSpec::default()
        };
        let account = Account { uid, name: None, groups: vec!["rootless".into()] };
        Self { fixture, account, request: ConnectRequest { target: Target::Path(path), endpoint, define: None } }
    }

    fn connect(&self, request: &ConnectRequest) -> Result<EndpointView, Error> {
        match self.account.uid {
            ROOT => self.fixture.engine.connect("n", request),
            _ => self.fixture.engine.rootless(&self.account).connect("n", request),
        }
    }

    fn disconnect(&self) {
        let target = Target::Owner(self.request.endpoint.owner.clone().unwrap());
        match self.account.uid {
            ROOT => self.fixture.engine.disconnect("n", &target).unwrap(),
            _ => self.fixture.engine.rootless(&self.account).disconnect("n", &target.into()).unwrap(),
        };
    }

    /// Returns the container's own request, with the addresses in `reported` added.
    fn repeating(&self, reported: &EndpointView) -> ConnectRequest {
        let mut request = self.request.clone();
        request.endpoint.add_static_addresses(reported.addresses.iter().map(|address| address.addr()));
        request.endpoint.mac_address = reported.mac.or(reported.link_mac).map(|mac| mac.to_string());
        request
    }

    /// Returns whether the endpoint's record has a static IP address and a static MAC address.
    fn choices(&self) -> (bool, bool) {
        let (records, _) = store::Store::list(&self.fixture.process.store, "endpoint/").unwrap();
        let endpoint: Endpoint = serde_json::from_slice(&records[0].value).unwrap();
        (endpoint.fixed, endpoint.static_mac)
    }

    /// Asserts that the container keeps its addresses and its lease, and that none of them becomes static.
    fn assert_reloads(&self, case: &str) {
        let first = self.connect(&self.request).unwrap();
        let choices = self.choices();
        for _ in 0..2 {
            self.disconnect();
            let view = self.connect(&self.repeating(&first)).unwrap_or_else(|error| panic!("{case}: {error}"));
            assert_eq!((&view.addresses, view.mac), (&first.addresses, first.mac), "{case}");
            assert_eq!(view.lease.is_some(), first.lease.is_some(), "{case}");
            assert_eq!(self.choices(), choices, "{case}");
        }
        self.disconnect();
    }
}

#[test]
fn container_gets_back_what_was_reported() {
    let networks = [
        (spec("macvlan", "n", DUAL_STACK, &[PARENT]), true),
        (spec("macvlan", "n", DUAL_STACK, &[PARENT, ("mac", "random"), ("guard", "true")]), true),
        (spec("macvlan", "n", &["2001:db8::/64"], DHCP), true),
        (spec("overlay", "n", DUAL_STACK, &[]), true),
        (spec("macvlan", "n", DUAL_STACK, &[PARENT, ("macvlan_mode", "passthru")]), false),
        (spec("ipvlan", "n", DUAL_STACK, &[PARENT]), false),
        (spec("ipvlan", "n", &[], DHCP), false),
    ];
    for (network, serves_rootless) in networks {
        for (uid, ip) in [(ROOT, None), (ROOT, Some("192.0.2.53")), (ALICE, None), (ALICE, Some("192.0.2.53"))] {
            let is_leased = network.options.contains_key("dhcp");
            if uid != ROOT && (!serves_rootless || (is_leased && ip.is_some())) {
                continue;
            }

            let (fixture, _) = with_dhcp_server();
            fixture.create(&network).unwrap();
            let mut container = Running::new(&fixture, uid);
            container.request.endpoint.ip = ip.map(str::to_owned);
            container.assert_reloads(&format!("{} {:?}, user {uid}, {ip:?}", network.driver, network.options));
        }
    }
}

#[test]
fn chosen_mac_address_stays_chosen() {
    let (fixture, _) = with_dhcp_server();
    fixture.create(&spec("macvlan", "n", &[], DHCP)).unwrap();
    let mut container = Running::new(&fixture, ROOT);
    container.request.endpoint.mac_address = Some("02:11:22:33:44:55".into());
    container.assert_reloads("DHCP");
}

#[test]
fn shared_mac_address_is_accepted_only_if_it_was_reported() {
    let fixture = TestEngine::new();
    fixture.create(&spec("ipvlan", "n", DUAL_STACK, &[PARENT])).unwrap();
    let container = Running::new(&fixture, ROOT);
    let first = container.connect(&container.request).unwrap();
    container.disconnect();

    let mut chosen = container.request.clone();
    chosen.endpoint.mac_address = Some("02:11:22:33:44:55".into());
    assert_error(&container.connect(&chosen).unwrap_err(), ErrorCode::Unsupported, &["custom MAC"]);

    fixture.kernel().change_host_link("eth0", |link| link.mac = "02:00:00:00:99:99".parse().ok());
    assert_eq!(container.connect(&container.repeating(&first)).unwrap().addresses, first.addresses);
}

#[test]
fn rootless_user_can_repeat_only_a_containers_own_addresses() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", DUAL_STACK, &[PARENT])).unwrap();
    let alice = Running::new(&fixture, ALICE);
    let first = alice.connect(&alice.request).unwrap();
    // The detach may have failed.
    alice.connect(&alice.repeating(&first)).unwrap();
    alice.disconnect();
    update(&fixture.engine, "range:192.0.2.128/25").unwrap();

    let bob = Running::new(&fixture, BOB);
    assert_error(&bob.connect(&bob.repeating(&first)).unwrap_err(), ErrorCode::PermissionDenied, &[]);
    let changes: [fn(&mut EndpointSpec); 5] = [
        |it| it.container.id = Container::field("5678"),
        |it| it.mac_address = Some("02:11:22:33:44:55".into()),
        |it| it.ip = Some("192.0.2.200".into()),
        |it| it.secondary_ips.push("192.0.2.200".into()),
        |it| (it.ip, it.ip6) = (None, None),
    ];
    for change in changes {
        let mut request = alice.repeating(&first);
        change(&mut request.endpoint);
        assert_error(&alice.connect(&request).unwrap_err(), ErrorCode::PermissionDenied, &[]);
    }

    let mut renamed = alice.repeating(&first);
    renamed.endpoint.container.name = Container::field("renamed");
    assert_eq!(alice.connect(&renamed).unwrap().addresses, first.addresses);
}
