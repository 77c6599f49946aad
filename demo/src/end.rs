//! The end: nothing of ours is left.

use super::player::Player;
use super::stage::{Stage, links};
use lab::Error;

pub(super) fn everything_removed(player: &mut Player<'_>, stage: &Stage, before: &[String]) -> Result<(), Error> {
    player.section("Clean up");
    player.prints("trunkline rm -f $(trunkline ps -qa)", "all containers are removed", &[])?;
    player.prints("trunkline network rm $(trunkline network ls -q)", "all networks are removed", &[])?;
    for line in ["trunkline ps -qa", "trunkline network ls -q"] {
        let output = player.run(line)?;
        player.expect("the list is empty", output.success() && output.stdout.is_empty());
    }
    player.prints("trunkline check", "the kernel state matches the store", &[])?;
    player.run("ip -br link")?;
    player.expect("the host has only its original interfaces", links(stage)? == before);
    Ok(())
}
