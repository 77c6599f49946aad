//! A host whose underlay carries less than the others'.

use crate::rig::cluster::Cluster;
use crate::rig::spec;
use lab::until;
use model::FindingCode;

#[test]
fn it_is_told_where_it_matters_until_it_is_mended() {
    let cluster = Cluster::new(3);
    let [a, b, c] = &cluster.hosts[..] else { unreachable!() };
    b.kernel.change_host_link("eth0", |link| link.mtu = 1400);
    let known = |mtu| {
        let is_so = |h: &model::view::HostView| h.name == b.name && h.underlay_mtu == Some(mtu);
        [a, c].iter().all(|host| host.engine().hosts().iter().any(is_so))
    };
    until("the others know", || known(1400));
    let plan = spec("overlay", "n", &["10.9.0.0/24"], &[]);
    let warnings = a.engine().plan_network(&plan).unwrap().warnings;
    let has_details = |text: &str| ["host2", "1400", "1500", "-o mtu=1350"].iter().all(|part| text.contains(part));
    assert!(matches!(&warnings[..], [warning] if has_details(warning)), "{warnings:?}");
    assert_eq!(a.engine().create_network(&plan).unwrap().warnings, warnings);
    cluster.await_network("n");
    let shown = |host: &crate::rig::cluster::Member| host.engine().network("n").unwrap().warnings;
    assert_eq!((shown(a), shown(c), shown(b)), (warnings.clone(), warnings, vec![]));
    // Of no concern to a host that has nothing on it.
    let told = || a.engine().status().degraded.into_iter().map(|f| f.code).collect::<Vec<_>>();
    assert_eq!((told(), a.findings()), (vec![], vec![]));
    a.attach("n", "c0").unwrap();
    assert_eq!(told(), [FindingCode::MtuMismatch]);
    let findings = a.findings();
    assert!(matches!(&findings[..], [one] if one.starts_with("overlay n:") && has_details(one)), "{findings:?}");
    // One that was made for it has nothing to warn of, nor have other drivers.
    let small = a.engine().create_network(&spec("overlay", "small", &["10.10.0.0/24"], &[("mtu", "1350")])).unwrap();
    let lan = a.engine().create_network(&spec("macvlan", "lan", &["192.168.56.0/24"], &[("parent", "eth0")])).unwrap();
    assert_eq!((small.warnings, lan.warnings), (vec![], vec![]));
    let large = a.engine().create_network(&spec("overlay", "large", &["10.11.0.0/24"], &[("mtu", "8000")])).unwrap();
    assert_eq!(large.warnings.len(), 2, "{:?}", large.warnings);
    // The MTU is raised: the host tells the others.
    b.kernel.change_host_link("eth0", |link| link.mtu = 1500);
    until("the others know", || known(1500));
    assert_eq!((told(), a.findings(), shown(c)), (vec![], vec![], vec![]));
}
