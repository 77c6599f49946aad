//! One test for each promise in `SECURITY.md`, under every runtime and with the default settings.
//!
//! `hostile::`, `enforcement::`, `rootless::`, `cluster::security::` and `users::` have many more attacks, each under
//! one runtime.

mod containers;
mod hosts;

use std::net::{IpAddr, UdpSocket};
use std::time::Duration;

use testkit::until;

use crate::enforcement::lab::PORT;
use crate::fixtures::testbed::Runtime::{Cni, Docker, Podman, Rootless, Run};
use crate::fixtures::testbed::{Container, Driver, Testbed};

/// How long to wait for the answer to one connection attempt.
const ATTEMPT: Duration = Duration::from_millis(500);

fn under_every_runtime(test: impl Fn(&Testbed<'_>)) {
    for runtime in [Docker, Podman, Cni, Run, Rootless] {
        println!("under {runtime:?}");
        Testbed::run(runtime, |bed| {
            test(bed);
            bed.runtime.clear();
        });
    }
}

fn create_network(bed: &Testbed<'_>, name: &str, driver: &'static str, flags: &str) {
    let settings = bed.runtime.network_settings(name, flags);
    bed.runtime.create_network(name, Driver::Trunkline(driver), &settings).unwrap();
}

fn start(bed: &Testbed<'_>, name: &str, network: &str) -> Container {
    bed.runtime.start(name, network, &bed.runtime.container_settings("")).unwrap();
    bed.runtime.container(name)
}

/// Returns the address of a container's first interface.
fn address(container: &Container) -> IpAddr {
    container.interface().addresses[0].addr()
}

/// Opens a socket in the calling thread's namespace for the datagrams of the attacks.
fn listen() -> UdpSocket {
    let socket = UdpSocket::bind(("0.0.0.0", PORT)).unwrap();
    socket.set_nonblocking(true).unwrap();
    socket
}

/// Calls `send_last` until the payload `last` arrives at `socket`, and asserts that no other payload does.
#[track_caller]
fn assert_only_last_arrives(socket: &UdpSocket, send_last: impl Fn()) {
    let mut buffer = [0; 64];
    until!({
        send_last();
        socket.peek(&mut buffer).is_ok()
    });
    while let Ok(length) = socket.recv(&mut buffer) {
        assert_eq!(String::from_utf8_lossy(&buffer[..length]), "last");
    }
}

#[test]
fn local_users_only_read() {
    under_every_runtime(|bed| {
        create_network(bed, "app", "overlay", "--subnet=10.9.0.0/24");
        let web = start(bed, "web", "app");
        let as_user = |arguments: &str| {
            // Root opens the binary, because the user may have no access to its directory.
            let open = r#"exec 9<"$(readlink -f "$(command -v trunkline)")""#;
            let run = format!("setpriv --reuid 54321 --regid 54321 --clear-groups /proc/self/fd/9 {arguments}");
            bed.daemon.shell(&format!("{open}; {run}")).unwrap()
        };

        let listed = as_user("endpoint ls");
        assert!(listed.stdout.contains(&address(&web).to_string()), "{listed}");
        for command in ["network create -d overlay own", "network rm app", "policy rm any", "cluster init", "gc"] {
            let output = as_user(command);
            assert!(output.stderr.contains("permission_denied"), "{command}: {output}");
        }
        until!(web.reaches([10, 9, 0, 1].into(), ATTEMPT));
    });
}
