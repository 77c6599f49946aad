//! Tests of `Rtnl` that rely on the wording of the kernel's errors, on how it numbers links, or on its ifb driver.

use kernel::{Kernel, Netns};
use model::MacvlanMode;
use plan::{LinkKind, LinkTag, Op};

use crate::fixture::{Sandbox, attachment, ip, link, link_names, with_host};
use crate::rtnl::{BRIDGE, parent};

#[test]
fn errors_include_operation_and_kernel_message() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let netns = sandbox.netns();
        let missing = [Op::AddLink(link(3, BRIDGE, Some("nosuch0")))];
        let error = kernel.apply(&netns, LinkTag(3), &missing).unwrap_err();
        assert_eq!(error.to_string(), "link add eth%d (macvlan on nosuch0): No such device");
        assert!(error.is_no_such_link());

        let ops = attachment(link(3, BRIDGE, Some("eth9")), "10.0.0.2/24", Some("10.9.9.1"));
        let error = kernel.apply(&netns, LinkTag(3), &ops).unwrap_err();
        assert_eq!(
            error.to_string(),
            "route add 0.0.0.0/0 via 10.9.9.1 dev eth0: Network is unreachable: Nexthop has invalid gateway"
        );
        assert_eq!(error.step(), Some(3));

        let error = kernel.apply(&netns, LinkTag(99), &[Op::SetMtu(1400)]).unwrap_err();
        assert_eq!(error.to_string(), "link set group 99 mtu 1400: no interface found in group 99");

        // The driver rejects a passthru link on a shared parent without an extended error message.
        let passthru = [Op::AddLink(link(4, LinkKind::Macvlan(MacvlanMode::Passthru), Some("eth9")))];
        let error = kernel.apply(&netns, LinkTag(4), &passthru).unwrap_err();
        assert_eq!(error.to_string(), "link add eth%d (macvlan on eth9): Invalid argument");

        let error = kernel.supports("nosuchkind").unwrap_err();
        assert!(error.is_missing_module(), "{error}");
        kernel.supports("macvlan").unwrap();
        kernel.supports("vxlan").unwrap();
        kernel.supports("bridge").unwrap();
    });
}

#[test]
fn unmanaged_link_is_not_deleted() {
    with_host(|kernel| {
        // Trunkline never creates ifb links.
        ip("link add eth9 type ifb");
        ip("link set eth9 group 11");
        let error = kernel.apply(&Netns::Host, LinkTag(11), &[Op::DelLink]).unwrap_err();
        assert_eq!(
            error.to_string(),
            "link del eth9: ifb interface eth9 is in group 11 but is not managed by Trunkline"
        );
        assert!(kernel.host_link(&"eth9".parse().unwrap()).unwrap().is_some());
    });
}

#[test]
fn sandbox_link_indexes_start_low() {
    with_host(|kernel| {
        parent("eth9");
        let sandbox = Sandbox::new(kernel);
        let netns = sandbox.netns();
        let add = |tag| kernel.apply(&netns, LinkTag(tag), &[Op::AddLink(link(tag, BRIDGE, Some("eth9")))]).unwrap();
        let delete = |tag| kernel.apply(&netns, LinkTag(tag), &[Op::DelLink]).unwrap();
        // This is 2, unless kernel modules have added their own links.
        let first = kernel.observe(&netns, None).unwrap().last().unwrap().info.index + 1;
        let created = [add(5).unwrap(), add(6).unwrap()];
        assert_eq!(created.map(|created| created.index), [first, first + 1]);
        // Each link is found by its tag, regardless of its index.
        delete(5);
        let found = kernel.apply(&netns, LinkTag(6), &[Op::SetMtu(1400)]).unwrap().unwrap();
        assert_eq!((found.index, found.name.as_str()), (first + 1, "eth1"));
        let again = add(7).unwrap();
        assert!(again.index < first + 3, "{again:?}");
        delete(6);
        assert_eq!(link_names(kernel, &netns).len(), 2);
        delete(7);
        assert_eq!(link_names(kernel, &netns).len(), 1);
    });
}
