//! Installs each artifact of a release on a minimal host, and takes it through a reboot, an upgrade and its removal.
//!
//! `steps.sh` has the commands. Every host is Debian, so the RPM's dependencies are not resolved.

mod installer;

use std::path::PathBuf;

use testkit::{Host, Lan, Machine, Ping, cached, until};

use crate::docs::read;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Init {
    Systemd,
    /// OpenRC, with mounts that are not shared, as on Alpine Linux.
    OpenRc,
}

/// A machine on which one artifact is tested.
struct Server<'h> {
    machine: Machine<'h>,
    artifact: &'static str,
    init: Init,
}

impl<'h> Server<'h> {
    fn boot(host: &'h Host, artifact: &'static str, init: Init) -> Self {
        let machine = Machine::install(host, &[artifacts()]).unwrap();
        let write = |path: &str, text: &str| {
            host.run("sh", ["-c", r#"printf %s "$1" > "$0""#, &machine.disk_path(path), text]).unwrap()
        };
        write("/root/steps.sh", include_str!("steps.sh"));
        write("/root/compose.yaml", &read("examples/compose/dhcp.yaml"));
        let tools = cached("openrc-rpm").display().to_string();
        let disk = machine.disk_path("");
        let init_name = if init == Init::OpenRc { "openrc" } else { "systemd" };
        host.run("sh", ["-c", include_str!("disk.sh"), "disk.sh", &disk, &tools, init_name]).unwrap();
        let mut server = Self { machine, artifact, init };
        server.power_on();
        server
    }

    fn power_on(&mut self) {
        self.machine.power_on().unwrap();
        match self.init {
            Init::Systemd => self.machine.wait_until_up().unwrap(),
            Init::OpenRc => until!(self.machine.ok("test -e /run/booted").is_ok()),
        }
    }

    fn reboot(&mut self) {
        match self.init {
            Init::Systemd => self.machine.shut_down().unwrap(),
            Init::OpenRc => self.machine.ok("openrc shutdown").and_then(|_| self.machine.cut_power()).unwrap(),
        }
        self.power_on();
    }

    fn try_step(&self, name: &str) -> Result<String, testkit::Error> {
        self.machine.ok(&format!("sh /root/steps.sh {} {} {name}", artifacts().display(), self.artifact))
    }

    /// Runs a step of `steps.sh` and returns its output.
    fn step(&self, name: &str) -> String {
        self.try_step(name).unwrap_or_else(|error| panic!("{error}\n{}", self.try_step("logs").unwrap_or_default()))
    }
}

fn artifacts() -> PathBuf {
    std::env::var_os("TRUNKLINE_ARTIFACTS").expect("run `cargo xtask test --extended artifacts::`").into()
}

fn assert_works(artifact: &'static str, init: Init) {
    let lan = Lan::new().unwrap();
    let mut server = Server::boot(&lan.host1, artifact, init);
    server.machine.import_busybox("docker").unwrap();
    server.step("install");
    let address = server.step("example");
    let is_served = || {
        let response = lan.laptop.run("curl", ["-fsS", "-m", "5", &format!("http://{address}")]);
        response.is_ok_and(|response| response.stdout.contains("Hello from the LAN"))
    };
    until!(is_served());
    server.step("cluster");
    until!(server.try_step("verify").is_ok());

    server.reboot();
    until!(is_served());
    until!(server.try_step("verify").is_ok());

    let mut ping = Ping::start(&lan.laptop, &address, 600).unwrap();
    assert!(ping.wait_for(1));
    server.step("upgrade");
    until!(server.try_step("verify").is_ok());
    ping.finish_without_loss().unwrap();

    server.step("diagnose");
    server.step("uninstall");
    assert_eq!(server.step("leftovers"), "");
}

#[test]
fn debian_package() {
    assert_works("deb", Init::Systemd);
}

#[test]
fn rpm_package() {
    assert_works("rpm", Init::Systemd);
}

#[test]
fn tarball_with_systemd() {
    assert_works("tarball", Init::Systemd);
}

#[test]
fn tarball_with_openrc() {
    assert_works("tarball", Init::OpenRc);
}

#[test]
fn docker_plugin_with_systemd() {
    assert_works("plugin", Init::Systemd);
}

#[test]
fn docker_plugin_with_private_mounts() {
    assert_works("plugin", Init::OpenRc);
}

#[test]
fn arm64_daemon_and_cni_plugin() {
    let host = Host::new("emulator").unwrap();
    let scratch = tempfile::tempdir().unwrap();
    std::fs::write(scratch.path().join("init"), include_str!("arm64-init.sh")).unwrap();
    let script = ["-c", include_str!("arm64.sh"), "arm64.sh"].map(PathBuf::from);
    let arguments = script.into_iter().chain([artifacts(), cached("vm-arm64"), scratch.path().into()]);
    let console = host.run("sh", arguments.collect::<Vec<_>>()).unwrap().stdout;
    assert!(console.lines().any(|line| line.trim() == "passed on aarch64"), "{console}");
}
