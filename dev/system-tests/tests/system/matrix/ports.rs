//! The scenario for ports that are published on a container's own address.

use std::net::{SocketAddr, TcpListener, TcpStream};

use testkit::{until, wait_for};

use super::scene::{ATTEMPT, LAN, Outcome, Scene, ensure};

/// Names the container's port behind 8080.
const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: web}
spec:
  containerSelector: {matchNames: [web, alice/web]}
  ingress: [{ports: [{port: 8096}]}]
";

pub(super) fn on_macvlan(scene: &Scene<'_>) -> Outcome {
    let web = scene.start_on_lan(LAN, "--publish=8080:8096")?;
    let [listener, _other] =
        [8096, 8097].map(|port| web.netns.enter(|| TcpListener::bind(("0.0.0.0", port))).unwrap().unwrap());
    let connect = |port| {
        let at = SocketAddr::new(web.address(), port);
        scene.router.enter(|| TcpStream::connect_timeout(&at, ATTEMPT)).unwrap().ok()
    };

    let client = wait_for("the router connects", || connect(8080));
    let (_server, seen) = listener.accept().unwrap();
    ensure!(seen.ip() == client.local_addr().unwrap().ip(), "the container sees the client as {seen}");
    until!(connect(8097).is_some());

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, POLICY).unwrap();
    scene.trunkline(&format!("policy apply -f {}", file.path().display()))?;
    until!(connect(8097).is_none());
    until!(connect(8080).is_some());
    until!(connect(8096).is_some());
    scene.trunkline("policy rm web")?;
    Ok(())
}
