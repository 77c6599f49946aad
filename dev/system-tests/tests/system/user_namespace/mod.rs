//! Runs the daemon in a user namespace, as in an unprivileged LXC container.

use testkit::Host;

#[test]
fn overlay_works_without_bpf_in_a_user_namespace() {
    let host = Host::new("hypervisor").unwrap();
    let program = testkit::program().unwrap();
    let namespaces = ["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"];
    let script = ["bash", "-exc", include_str!("host.sh"), program.to_str().unwrap()];

    let output = host.output("unshare", namespaces.into_iter().chain(script)).unwrap();
    assert!(output.success(), "{}{}", output.stdout, output.stderr);
}
