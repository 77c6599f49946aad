//! Removes all containers and networks, and checks that the host is back in its initial state.

use testkit::Error;

use super::fixture::{Fixture, has_only_original_links};
use crate::player::Player;
use crate::runtime::Runtime;

pub(super) fn remove_all(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.note("Delete all containers");
    player.expect_output("docker rm -f `docker ps -qa`", "all containers are removed", &[])?;
    let containers = player.run("docker ps -qa")?;
    player.expect("no container is left", containers.success() && containers.stdout.is_empty());

    player.note("Delete all networks");
    if player.runtime() == Runtime::Docker {
        player.note("Docker refuses to delete its own three networks, and reports an error for each");
    }
    player.run("docker network rm $(docker network ls -q)")?;
    let networks = player.run("trunkline network ls -q")?;
    player.expect("none of Trunkline's networks is left", networks.success() && networks.stdout.is_empty());

    player.note("Verify that the interfaces are cleaned up");
    player.run("ip link")?;
    player.expect("the host has only its original interfaces", has_only_original_links(fixture)?);
    Ok(())
}
