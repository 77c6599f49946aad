//! Runs the one-line installation and upgrades against a server that imitates GitHub's release downloads.

use std::path::PathBuf;
use std::process::Child;

use tempfile::TempDir;
use testkit::{Host, Lan, Machine, Output, Ping, cached, until};

use super::artifacts;
use crate::docs::repository;
use crate::fixtures::advice;

const DOWNLOADS: &str = "http://192.168.1.1:8000/releases/latest/download";

/// The web server with the releases. It stops when dropped.
struct Site<'h> {
    host: &'h Host,
    directory: TempDir,
    server: Child,
}

impl<'h> Site<'h> {
    fn start(host: &'h Host) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut command = host.command("python3", ["-c", include_str!("site.py")]);
        command.arg(directory.path());
        let server = host.spawn(command).unwrap();
        until!(host.run("curl", ["-fsS", "-m", "5", "http://127.0.0.1:8000"]).is_ok());
        Self { host, directory, server }
    }

    /// Makes one of the releases in `publish.sh` the latest.
    fn publish(&self, release: &str) {
        let script = ["-c", include_str!("publish.sh"), "publish.sh", release].map(PathBuf::from);
        let paths = [self.directory.path().into(), artifacts(), repository().join("packaging/release/sign.sh")];
        self.host.run("sh", script.into_iter().chain(paths)).unwrap();
    }
}

impl Drop for Site<'_> {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// Boots a Docker host with the Debian release `suite`.
fn boot<'h>(host: &'h Host, suite: &str) -> Machine<'h> {
    let mut machine = Machine::install_from(host, &cached(&format!("server-{suite}")), &[]).unwrap();
    machine.power_on().unwrap();
    machine.wait_until_up().unwrap();

    // The LAN has no Debian mirror, so apt finds nftables, tcpdump and etcd in its cache.
    machine.ok("cp /var/cache/lab/*/*.deb /var/cache/apt/archives").unwrap();
    machine.ok("echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/no-retries").unwrap();
    machine.ok("systemctl start docker").unwrap();
    machine.import_busybox("docker").unwrap();
    machine
}

fn shell(machine: &Machine<'_>, line: &str) -> Output {
    machine.output(["sh", "-c", line]).unwrap()
}

fn run_installer(machine: &Machine<'_>) -> Output {
    shell(machine, &format!("curl -fsSL {DOWNLOADS}/install.sh | sudo TRUNKLINE_DOWNLOADS={DOWNLOADS} sh"))
}

/// Asserts that the installer fails with `message`, and leaves no file behind.
fn assert_refused(machine: &Machine<'_>, message: &str) {
    let output = run_installer(machine);
    assert!(!output.success() && output.stderr.contains(message), "{output}");
    assert_eq!(machine.ok("find /etc /usr /var -name '*trunkline*'").unwrap(), "");
}

/// Installs Trunkline, and runs the command that the installer suggests.
fn install(machine: &Machine<'_>) {
    let output = run_installer(machine);
    assert!(output.success(), "{output}");

    let next = output.stdout.lines().find(|line| line.starts_with("Next, ")).unwrap_or_else(|| panic!("{output}"));
    machine.ok(next.split_once("run: ").unwrap().1).unwrap();
}

/// Asserts that `upgrade` restarts the daemon, and that a container loses no packet meanwhile.
fn assert_upgrades_under_a_container(lan: &Lan, machine: &Machine<'_>, upgrade: impl FnOnce() -> Output) {
    machine.ok("docker run -d --name web --network lan busybox sleep 3600").unwrap();
    let address = machine.ok("docker inspect -f '{{.NetworkSettings.Networks.lan.IPAddress}}' web").unwrap();
    let daemon = || machine.ok("systemctl show trunkline -P MainPID").unwrap();
    let old_daemon = daemon();
    let mut ping = Ping::start(&lan.laptop, &address, 600).unwrap();
    assert!(ping.wait_for(1));

    let output = upgrade();
    assert!(output.success(), "{output}");
    // Unlike this shell, sudo searches /usr/local/bin.
    until!(machine.ok("sudo trunkline check").is_ok());
    assert_ne!(daemon(), old_daemon);
    ping.finish_without_loss().unwrap();
}

fn assert_apt_works(suite: &str) {
    let lan = Lan::new().unwrap();
    let site = Site::start(&lan.router);
    let machine = boot(&lan.host1, suite);
    let version = || machine.ok("dpkg-query -W -f '${Version}' trunkline").unwrap();

    site.publish("edited-release");
    assert_refused(&machine, "error: failed to verify the repository");

    site.publish("first");
    install(&machine);
    assert!(machine.ok("command -v etcd").is_err(), "the package installed etcd");

    // Debian's own sources are unreachable, and would fail every update.
    let update = "apt-get update --error-on=any -o Dir::Etc::SourceList=/dev/null --no-list-cleanup";
    machine.ok(update).unwrap();
    for (forgery, reason) in [("other-key", "signature"), ("edited-packages", "Hash Sum mismatch")] {
        site.publish(forgery);
        let output = shell(&machine, update);
        assert!(!output.success() && output.stderr.contains(reason), "{forgery}: {output}");
    }

    site.publish("second");
    let expected = format!("{}+second", version());
    let upgrade = format!("{update} && apt-get install -y trunkline");
    assert_upgrades_under_a_container(&lan, &machine, || shell(&machine, &upgrade));
    assert_eq!(version(), expected);

    // These machines share the kernel of the test host, which may lack WireGuard.
    let init = "trunkline cluster init --encrypted=false";
    let hint = advice::command(&shell(&machine, init).stderr, "etcd");
    machine.ok(&format!("yes | {hint}")).unwrap();
    machine.ok(init).unwrap();
}

#[test]
fn apt_on_debian_12() {
    assert_apt_works("bookworm");
}

#[test]
fn apt_on_debian_13() {
    assert_apt_works("trixie");
}

#[test]
fn release_is_signed_as_built() {
    let lan = Lan::new().unwrap();
    let site = Site::start(&lan.router);
    let machine = boot(&lan.host1, "trixie");

    site.publish("as-built");
    install(&machine);
    machine.ok("dpkg --verify trunkline").unwrap();
}

#[test]
fn tarball_without_apt() {
    let lan = Lan::new().unwrap();
    let site = Site::start(&lan.router);
    let machine = boot(&lan.host1, "trixie");
    machine.ok("apt-get install -y nftables && mv /usr/bin/apt-get /root").unwrap();

    site.publish("edited-tarball");
    assert_refused(&machine, "does not match its checksum");

    site.publish("as-built");
    install(&machine);

    // An installation from the tarball stays one.
    machine.ok("mv /root/apt-get /usr/bin").unwrap();
    assert_upgrades_under_a_container(&lan, &machine, || run_installer(&machine));
    assert_eq!(machine.ok("find /etc/apt /usr/bin -name 'trunkline*'").unwrap(), "");
}
