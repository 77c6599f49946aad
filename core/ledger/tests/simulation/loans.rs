//! Tests the ends of a loan about which the generated histories make no promise.

use crate::containers::{ANONYMOUS, PODMAN, PROJECT, Phase, SERVICE};
use crate::world::World;

/// Starts a container on the first host, and returns its address.
fn start(world: &mut World, container: usize) -> usize {
    world.toggle(0, container);
    assert_eq!(world.hosts[0].containers[container].phase, Phase::Running);
    world.hosts[0].containers[container].address
}

fn run(world: &mut World, container: usize) -> usize {
    let address = start(world, container);
    world.toggle(0, container);
    address
}

#[test]
fn borrower_moves_out_when_the_store_returns() {
    for owner in [SERVICE, PODMAN] {
        let mut world = World::new(4);
        let home = run(&mut world, owner);
        world.set_offline(0, true);
        assert_eq!([run(&mut world, PROJECT), start(&mut world, PROJECT)], [home; 2]);

        world.set_offline(0, false);
        world.toggle(0, PROJECT);
        assert_ne!(run(&mut world, PROJECT), home);
        assert_eq!(run(&mut world, owner), home);
    }
}

#[test]
fn owner_returns_from_a_stopgap_unless_it_has_lasted_a_day() {
    for (hours, returns) in [(1, true), (25, false)] {
        let mut world = World::new(4);
        let home = run(&mut world, SERVICE);
        world.set_offline(0, true);
        start(&mut world, ANONYMOUS);
        world.set_offline(0, false);

        let stopgap = start(&mut world, SERVICE);
        world.hosts[0].uptime += std::time::Duration::from_secs(hours * 3600);
        world.toggle(0, SERVICE);
        world.toggle(0, ANONYMOUS);
        assert_eq!(run(&mut world, SERVICE), if returns { home } else { stopgap });
    }
}
