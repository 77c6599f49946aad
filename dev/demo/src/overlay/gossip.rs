//! Shows gossip events as a stock `serf agent` on a separate host receives them.

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use testkit::{Error, Host};

use super::super::player::{Player, print_line};
use super::fixture::Hosts;

/// A Serf event handler that prints each event and its payload.
const HANDLER: &str = "#!/bin/sh
echo \"New event: ${SERF_EVENT} ${SERF_USER_EVENT}\"
while read line; do
    printf \"${line}\\n\"
done
";

/// The time limit for an event to arrive. The agent itself coalesces events for one second.
const EVENT_TIMEOUT: Duration = Duration::from_secs(15);

struct Agent {
    child: Child,
    lines: Receiver<String>,
    received: Vec<String>,
}

impl Agent {
    /// Writes the event handler to `directory` and starts the agent.
    fn start(host: &Host, directory: &Path) -> Result<Self, Error> {
        let io = |op: &str| {
            let op = op.to_owned();
            move |source| Error::Io { op, source }
        };
        let handler = directory.join("handler.sh");
        fs::write(&handler, HANDLER).map_err(io("write the event handler"))?;
        fs::set_permissions(&handler, fs::Permissions::from_mode(0o755)).map_err(io("write the event handler"))?;
        print_line(format_args!(
            "{}$ serf agent -bind 192.168.56.20 -join 192.168.56.11 -node demo -log-level=debug \
             -event-handler=./handler.sh &",
            host.name()
        ));
        let handler = format!("-event-handler={}", handler.display());
        let mut command = host.command(
            "serf",
            [
                "agent",
                "-bind",
                "192.168.56.20",
                "-join",
                "192.168.56.11",
                "-node",
                "demo",
                "-log-level=debug",
                &handler,
            ],
        );
        command.stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = host.spawn(command)?;
        let output =
            child.stdout.take().ok_or_else(|| io("read the agent's log")(std::io::ErrorKind::BrokenPipe.into()))?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send(line).is_err() {
                    break;
                }
            }
        });
        Ok(Self { child, lines, received: Vec::new() })
    }

    /// Waits for a new log line that contains all `patterns`, printing events as they arrive. Returns `false` on
    /// timeout.
    fn wait_for(&mut self, patterns: &[&str]) -> bool {
        let until = Instant::now() + EVENT_TIMEOUT;
        loop {
            if let Some(at) =
                self.received.iter().position(|line| patterns.iter().all(|pattern| line.contains(pattern)))
            {
                self.received.drain(..=at);
                return true;
            }
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    if line.contains("Event '")
                        || line.contains("New event")
                        || line.contains("join 1")
                        || line.contains("leave 1")
                    {
                        print_line(format_args!("  [serf] {line}"));
                    }
                    self.received.push(line);
                }
                Err(_) => return false,
            }
        }
    }
}

impl Drop for Agent {
    fn drop(&mut self) {
        // The agent may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

pub(super) fn join_and_leave(player: &mut Player<'_>, hosts: &Hosts) -> Result<(), Error> {
    player.section("Watch gossip events with a Serf agent");
    let directory = player.run_dir()?;
    let mut agent = Agent::start(&hosts.demo, &directory)?;
    let joined = agent.wait_for(&["New event: member-join"]);
    player.expect("the agent sees members join", joined);
    let members = player.run_on(&hosts.demo, "serf members")?;
    let both = ["docker0", "docker1", "demo"].iter().all(|name| members.stdout.contains(name));
    player.expect("both hosts are listed as alive", both && members.stdout.matches("alive").count() == 3);
    player.on("docker1").expect_id(
        "docker run -d --name temp --ip 192.168.0.10 --net demonet busybox sleep 3600",
        "a container starts on docker1",
    )?;
    let net = player.run("trunkline network inspect -f '{{.id}}' demonet")?.stdout.trim().to_owned();
    let received = agent.wait_for(&["New event: user", "jl 192.168.56.12", &net])
        && agent.wait_for(&["join 192.168.0.10 255.255.255.0 02:42:c0:a8:00:0a"]);
    player.expect("the agent receives a join event in Docker's format", received);
    player.expect_output("docker rm -f temp", "the container is removed", &[])?;
    let received = agent.wait_for(&["New event: user", "jl 192.168.56.12", &net])
        && agent.wait_for(&["leave 192.168.0.10 255.255.255.0 02:42:c0:a8:00:0a"]);
    player.expect("the agent receives a leave event", received);
    let gone = player.on("docker0").run("trunkline peers demonet")?;
    player.expect("docker0 removes the peer entries", gone.success() && !gone.stdout.contains("192.168.0.10 "));
    player.expect_output("docker rm -f C1", "C1 is removed", &[])?;
    let received = agent.wait_for(&["leave 192.168.0.200 255.255.255.0 02:42:c0:a8:00:c8"]);
    player.expect("the agent receives a leave event for C1", received);
    Ok(())
}
