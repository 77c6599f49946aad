//! Runs the daemon in a user namespace, as in an unprivileged LXC container.

use testkit::Host;

#[test]
fn overlay_works_without_bpf_in_a_user_namespace() {
    let host = Host::new("hypervisor").unwrap();
    let program = testkit::program().unwrap();
    let namespaces = ["--map-root-user", "--net", "--pid", "--mount-proc", "--kill-child"];
    let script = ["bash", "-exc", include_str!("host.sh"), program.to_str().unwrap()];

    let unshare = ["-c", r#"exec unshare "$@" 9</proc/self/ns/net"#, "sh"];
    let output = host.output("sh", unshare.into_iter().chain(namespaces).chain(script)).unwrap();
    assert!(output.success(), "{}{}", output.stdout, output.stderr);
}
