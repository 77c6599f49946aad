//! Connects containers on two hosts and shows their VXLAN packets.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, ChildStderr, Stdio};

use testkit::{Error, Host};

use super::super::player::{Player, print_line};
use super::CREATE_OVERLAY;
use super::fixture::Hosts;

/// A background `tcpdump` process.
pub(super) struct Tcpdump {
    child: Child,
    /// Held open so that tcpdump does not get SIGPIPE when it writes to stderr.
    _errors: BufReader<ChildStderr>,
}

impl Tcpdump {
    /// Starts tcpdump on `host`, in the namespace at `path` if given, and waits until it is listening. It exits after
    /// two minutes so that a failure cannot hang the demo.
    pub(super) fn start(host: &Host, path: Option<&str>, arguments: &str) -> Result<Self, Error> {
        let inside = path.map(|path| format!("nsenter --net={path} ")).unwrap_or_default();
        let line = format!("{inside}tcpdump --immediate-mode -l {arguments}");
        print_line(format_args!("{}$ {line} &", host.name()));
        let mut command = host.command("sh", ["-c", &format!("exec timeout 120 {line}")]);
        command.env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = host.spawn(command)?;
        let failed = |source| Error::Program { program: "tcpdump".to_owned(), host: host.name().to_owned(), source };
        let errors = child.stderr.take().ok_or_else(|| failed(std::io::ErrorKind::BrokenPipe.into()))?;
        let mut errors = BufReader::new(errors);
        let mut text = String::new();
        while errors.read_line(&mut text).map_err(failed)? > 0 && !text.contains("listening on") {}
        Ok(Self { child, _errors: errors })
    }

    /// Stops tcpdump and returns its output lines.
    pub(super) fn lines(mut self) -> Vec<String> {
        // The last packets may still be in flight.
        std::thread::sleep(std::time::Duration::from_millis(200));
        if let Some(pid) = rustix::process::Pid::from_raw(self.child.id().cast_signed()) {
            // `timeout` forwards the signal to tcpdump. It has not been reaped, so its PID is still valid.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
        let mut text = String::new();
        if let Some(mut output) = self.child.stdout.take() {
            let _ = output.read_to_string(&mut text);
        }
        let _ = self.child.wait();
        text.lines().map(str::to_owned).collect()
    }
}

pub(super) fn network_and_containers(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Connect containers on two hosts with an overlay network");
    let create = format!("{CREATE_OVERLAY} --internal --subnet 192.168.0.0/24 demonet");
    player.on("docker0").expect_id(&create, "the network is created")?;
    player.on("docker1").expect_eventually(
        "trunkline network ls",
        "Trunkline on docker1 knows the network",
        &["demonet", "overlay", "global"],
    )?;
    player.note("Each Docker has its own list of networks, so the same command adds the overlay on docker1");
    player.expect_id(&create, "docker1 joins the network")?;

    let start = "docker run -d --ip 192.168.0.100 --net demonet --name C0 busybox sleep 3600";
    player.on("docker0").expect_id(start, "C0 starts on docker0")?;
    let start = "docker run -d --ip 192.168.0.2 --net demonet --name D0 busybox sleep 3600";
    player.on("docker1").expect_id(start, "D0 starts on docker1")?;
    player.expect_ping("docker exec D0 ping -A -c 3 192.168.0.100", "D0 reaches C0 with no packet loss")?;
    player.expect_output(
        "docker exec D0 ip addr show eth0",
        "D0 has a MAC address that is derived from its IP address, and an MTU that allows for VXLAN",
        &["192.168.0.2/24", "02:42:c0:a8:00:02", "mtu 1450"],
    )?;
    player.expect_ping("docker exec D0 ping -A -c 2 -s 1422 192.168.0.100", "a packet of that size arrives")?;
    player.on("docker0").expect_ping("docker exec C0 ping -A -c 2 192.168.0.2", "ping also works in reverse")?;
    Ok(())
}

/// Shows the VXLAN encapsulation by running tcpdump on the underlay interface.
pub(super) fn on_the_wire(player: &mut Player<'_>, hosts: &Hosts) -> Result<(), Error> {
    player.section("VXLAN on the wire");
    player.note("The filter leaves out the full-size probes with which the hosts test their tunnel");
    let tcpdump = Tcpdump::start(&hosts.docker0, None, "-pni eth0 'port 4789 and less 200'")?;
    player.on("docker1").expect_ping(
        "docker run --rm --net demonet busybox ping -A -c 2 192.168.0.100",
        "a container on docker1 can reach C0",
    )?;
    let lines = tcpdump.lines();
    for line in &lines {
        player.observe("tcpdump", line);
    }
    let outer = |from: &str, to: &str| {
        let patterns = [&format!("IP {from}."), &format!("> {to}.4789: VXLAN, flags [I] (0x08), vni 256")];
        lines.iter().any(|line| patterns.iter().all(|pattern| line.contains(pattern.as_str())))
    };
    player.expect(
        "the hosts exchange VXLAN packets on port 4789 with flags 0x08 and VNI 256",
        outer("192.168.56.12", "192.168.56.11") && outer("192.168.56.11", "192.168.56.12"),
    );
    let inner = |pattern: &str| lines.iter().any(|line| line.contains(pattern));
    player.expect(
        "the VXLAN packets carry the containers' traffic",
        inner("> 192.168.0.100: ICMP echo request") && inner("IP 192.168.0.100 >"),
    );
    Ok(())
}
