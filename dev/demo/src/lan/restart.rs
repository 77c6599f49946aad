//! Shows that traffic keeps flowing while the daemon restarts or crashes.

use testkit::{Error, Ping};

use super::fixture::Fixture;
use crate::player::{Player, no_packet_loss, print_line};

const PING_TIMEOUT_SECONDS: u32 = 60;

pub(super) fn under_traffic(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Beyond the slides: restart Trunkline's daemon without interrupting traffic");
    let start = "docker run --net=mcv --ip=192.168.1.20 --name web -itd busybox /bin/sh";
    player.expect_id(start, "the container starts")?;
    print_line("laptop$ ping -i 0.02 192.168.1.20 &");
    let mut ping = Ping::start(&fixture.laptop, "192.168.1.20", PING_TIMEOUT_SECONDS)?;
    let runs = ping.wait_for(5);
    player.expect("the laptop can reach the container", runs);
    let before = ping.replies();
    let old = player.daemon()?.pid();
    print_line("(stopping the daemon with SIGTERM and restarting it)");
    player.daemon()?.restart()?;
    ping.wait_for(5);
    let new = player.daemon()?.pid();
    print_line(format_args!("(daemon PID changed from {} to {})", old.unwrap_or_default(), new.unwrap_or_default()));
    let after = ping.replies() - before;
    let last = ping.finish();
    last.lines().for_each(print_line);
    player.expect("no packets are lost during the restart", old != new && after >= 5 && no_packet_loss(&last));
    player.expect_output("docker ps", "the container is still running", &["web", "Up"])?;
    player.expect_ping("docker exec web ping -A -c 2 192.168.1.1", "the container is still connected")?;
    player.note("Simulate a daemon crash with kill -9");
    let mut ping = Ping::start(&fixture.laptop, "192.168.1.20", PING_TIMEOUT_SECONDS)?;
    ping.wait_for(5);
    player.daemon()?.kill9()?;
    player.daemon()?.launch()?;
    let last = ping.finish();
    last.lines().for_each(print_line);
    player.expect("no packets are lost during the crash", no_packet_loss(&last));
    player.expect_output("trunkline check", "the crash has left no errors", &[])?;
    Ok(())
}
