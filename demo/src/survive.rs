//! A restart of the daemon under running traffic.

use super::player::{Player, nothing_lost, say};
use super::stage::Stage;
use lab::{Error, Ping};

/// Longer than any part of the play. Seconds.
const PATIENCE: u32 = 60;

pub(super) fn restart(player: &mut Player<'_>, stage: &Stage) -> Result<(), Error> {
    player.section("Restart the daemon without interrupting traffic");
    say("laptop$ ping -i 0.02 192.168.1.20 &");
    let mut ping = Ping::start(&stage.laptop, "192.168.1.20", PATIENCE)?;
    let runs = ping.wait_for(5);
    player.expect("the laptop can reach the container", runs);
    let (before, old) = (ping.replies(), player.daemon()?.pid());
    say("(stopping the daemon with SIGTERM and restarting it)");
    player.daemon()?.restart()?;
    ping.wait_for(5);
    let new = player.daemon()?.pid();
    say(format_args!("(daemon PID changed from {} to {})", old.unwrap_or_default(), new.unwrap_or_default()));
    let after = ping.replies() - before;
    let last = ping.finish();
    last.lines().for_each(say);
    player.expect("no packets are lost during the restart", old != new && after >= 5 && nothing_lost(&last));
    player.prints("trunkline ps", "the container is still running", &["web", "Up"])?;
    player.pings("trunkline exec web ping -A -c 2 192.168.1.1", "the container is still connected")?;
    player.note("Simulate a daemon crash with kill -9");
    let mut ping = Ping::start(&stage.laptop, "192.168.1.20", PATIENCE)?;
    ping.wait_for(5);
    player.daemon()?.kill9()?;
    player.daemon()?.launch()?;
    let last = ping.finish();
    last.lines().for_each(say);
    player.expect("no packets are lost during the crash", nothing_lost(&last));
    player.prints("trunkline check", "no problems are found", &[])?;
    Ok(())
}
