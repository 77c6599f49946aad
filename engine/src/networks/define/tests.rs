use super::*;
use crate::testing::test_host::TestHost;

fn definition() -> NetworkSpec {
    NetworkSpec {
        name: "n".into(),
        subnets: vec!["10.1.0.0/24".into(), "fd00:1::/64".into()],
        gateways: vec!["10.1.0.1".into()],
        ip_ranges: vec!["10.1.0.10-10.1.0.20".into()],
        options: [("parent".into(), "eth0".into())].into(),
        ..NetworkSpec::default()
    }
}

#[test]
fn difference_describes_each_mismatch() {
    let host = TestHost::new();
    host.engine.create_network(&definition()).unwrap();
    let describe = |change: &dyn Fn(&mut NetworkSpec)| {
        let mut spec = definition();
        change(&mut spec);
        match plan_definition(&host.engine.cx, &spec) {
            Ok(Action::Use(_)) => String::new(),
            Err(Error::NetworkMismatch { difference, .. }) => difference,
            _ => panic!("expected a match or a mismatch"),
        }
    };
    assert_eq!(describe(&|_| {}), "");
    assert_eq!(describe(&|s| s.gateways.clear()), "", "an unspecified gateway matches any gateway");
    assert_eq!(describe(&|s| s.subnets.reverse()), "");
    let option = |s: &mut NetworkSpec, key: &str, value: &str| drop(s.options.insert(key.into(), value.into()));
    assert_eq!(describe(&|s| option(s, "mtu", "1400")), "its option mtu is unset, not 1400");
    assert_eq!(
        describe(&|s| option(s, "macvlan_mode", "vepa")),
        "its driver is macvlan mode bridge, not macvlan mode vepa"
    );
    assert_eq!(describe(&|s| option(s, "parent", "eth1")), "its parent interface is eth0, not eth1");
    assert_eq!(describe(&|s| option(s, "dad", "true")), "its option dad is unset, not true");
    assert_eq!(describe(&|s| option(s, "mac", "random")), "its option mac is unset, not random");
    assert_eq!(describe(&|s| s.internal = true), "it is not internal");
    assert_eq!(
        describe(&|s| s.gateways = vec!["10.1.0.2".into()]),
        "its gateway of 10.1.0.0/24 is 10.1.0.1, not 10.1.0.2"
    );
    assert_eq!(
        describe(&|s| s.ip_ranges.clear()),
        "its ip-range of 10.1.0.0/24 is 10.1.0.10-10.1.0.20, not 10.1.0.0/24"
    );
    assert_eq!(describe(&|s| drop(s.subnets.pop())), "its subnets are 10.1.0.0/24, fd00:1::/64, not 10.1.0.0/24");
    let aux = |s: &mut NetworkSpec| drop(s.aux_addresses.insert("r".into(), "10.1.0.9".into()));
    assert_eq!(describe(&aux), "its aux-address r in 10.1.0.0/24 is unset, not 10.1.0.9");
    let router = |s: &mut NetworkSpec| {
        s.gateways.clear();
        s.aux_addresses.insert("router".into(), "10.1.0.1".into());
    };
    assert_eq!(describe(&router), "", "the gateway counts as reserved");
}
