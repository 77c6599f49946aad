//! Tests warnings and errors about a host whose underlay MTU is smaller than that of the other hosts.

use model::{ErrorCode, FindingCode};
use testkit::until;

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::Cluster;
use crate::fixture::spec;

#[test]
fn mtu_mismatch_is_reported_until_fixed() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    b.kernel.change_host_link("eth0", |link| link.mtu = 1400);
    let known = |mtu| {
        let has_mtu = |h: &model::view::HostView| h.name == b.name && h.underlay_mtu == Some(mtu);
        [a, c].iter().all(|host| host.engine().hosts().iter().any(has_mtu))
    };
    until("the other hosts observe the MTU", || known(1400));
    let plan = spec("overlay", "n", &["10.9.0.0/24"], &[]);
    let warnings = a.engine().plan_network(&plan).unwrap().warnings;
    let has_details = |text: &str| ["host2", "1400", "1500", "-o mtu=1350"].iter().all(|part| text.contains(part));
    assert!(matches!(&warnings[..], [warning] if has_details(warning)), "{warnings:?}");
    assert_eq!(a.engine().create_network(&plan).unwrap().warnings, warnings);
    cluster.await_network("n");
    let warnings_on = |host: &crate::fixture::cluster::TestHost| host.engine().network("n").unwrap().warnings;
    assert_eq!((warnings_on(a), warnings_on(c), warnings_on(b)), (warnings.clone(), warnings, vec![]));
    // A host with no endpoints on the overlay reports no finding.
    let degraded = || audit(&a.engine()).into_iter().map(|f| f.code).collect::<Vec<_>>();
    assert_eq!((degraded(), a.findings()), (vec![], vec![]));
    a.attach("n", "c0").unwrap();
    assert_eq!(degraded(), [FindingCode::MtuMismatch]);
    let findings = a.findings();
    assert!(matches!(&findings[..], [one] if one.starts_with("overlay n:") && has_details(one)), "{findings:?}");
    // Neither an overlay with a small enough MTU nor a macvlan network triggers a warning.
    let small = a.engine().create_network(&spec("overlay", "small", &["10.10.0.0/24"], &[("mtu", "1350")])).unwrap();
    let lan = a.engine().create_network(&spec("macvlan", "lan", &["192.168.56.0/24"], &[("parent", "eth0")])).unwrap();
    assert_eq!((small.warnings, lan.warnings), (vec![], vec![]));
    let large = a.engine().create_network(&spec("overlay", "large", &["10.11.0.0/24"], &[("mtu", "8000")])).unwrap();
    assert_eq!(large.warnings.len(), 2, "{:?}", large.warnings);
    // Raising the MTU on b clears the warnings on the other hosts.
    b.kernel.change_host_link("eth0", |link| link.mtu = 1500);
    until("the other hosts observe the MTU", || known(1500));
    assert_eq!((degraded(), a.findings(), warnings_on(c)), (vec![], vec![], vec![]));
}

#[test]
fn host_with_the_small_mtu_reports_it_too() {
    for options in [&[][..], &[("mtu", "1450")]] {
        let cluster = Cluster::new(2);
        let [small, other] = &cluster.hosts[..] else { unreachable!() };
        small.engine().create_network(&spec("overlay", "n", &["10.9.0.0/24"], options)).unwrap();
        cluster.await_network("n");
        small.attach("n", "c0").unwrap();
        other.attach("n", "c1").unwrap();

        small.kernel.change_host_link("eth0", |link| link.mtu = 1400);
        for host in [small, other] {
            until("the host names the MTU that works", || {
                let mut found = audit(&host.engine());
                found.retain(|finding| finding.code == FindingCode::MtuMismatch);
                matches!(&found[..], [one] if one.hint.as_ref().is_some_and(|hint| hint.contains("-o mtu=1350 n")))
            });
        }
    }
}

#[test]
fn ipv6_is_rejected_where_the_underlay_leaves_less_than_1280_bytes() {
    let cluster = Cluster::new(2);
    let [a, b] = &cluster.hosts[..] else { unreachable!() };
    b.kernel.change_host_link("eth0", |link| link.mtu = 1280);
    until!(a.engine().hosts().iter().any(|host| host.underlay_mtu == Some(1280)));
    let dual_stack = spec("overlay", "n", &["10.9.0.0/24", "fd00:9::/64"], &[]);
    let details = ["IPv6", "1230"];

    assert_error(&b.engine().plan_network(&dual_stack).unwrap_err(), ErrorCode::InvalidOption, &details);
    assert_error(&b.engine().create_network(&dual_stack).unwrap_err(), ErrorCode::InvalidOption, &details);

    // Another host can create it, and does not suggest an MTU that IPv6 rules out.
    let warnings = a.engine().create_network(&dual_stack).unwrap().warnings;
    assert!(matches!(&warnings[..], [warning] if warning.contains("without IPv6")), "{warnings:?}");
    cluster.await_network("n");
    assert_error(&b.attach("n", "c0").unwrap_err(), ErrorCode::InvalidOption, &details);
}
