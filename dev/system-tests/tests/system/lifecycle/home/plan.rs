//! The recipes, the events that a home server goes through, and their selection by seed.

use crate::lifecycle::plan::{Dice, Power};

/// A Compose project, named after its file in `examples/compose`.
pub(super) type Project = &'static str;

pub(super) const PROJECTS: [Project; 3] = ["pihole", "home-assistant", "reverse-proxy"];

/// A service of the recipes that is on the LAN. Its hostname is its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Service {
    pub(super) project: Project,
    pub(super) name: &'static str,
    pub(super) port: u16,
    pub(super) page: &'static str,
    /// The name in the recipe's URL, which may be an alias.
    pub(super) local_name: &'static str,
    /// The port of the recipe's URL, which a label maps to [`Self::port`] if they differ.
    pub(super) url_port: u16,
}

impl Service {
    const fn new(project: Project, name: &'static str, port: u16) -> Self {
        Self { project, name, port, page: name, local_name: name, url_port: port }
    }
}

pub(super) const PIHOLE: Service = Service::new("pihole", "pihole", 80);

/// The services for which the recipes have no static address.
pub(super) const LEASED: [Service; 3] = [
    Service { url_port: 80, ..Service::new("home-assistant", "homeassistant", 8123) },
    Service::new("home-assistant", "matter", 5580),
    Service { page: "app", local_name: "whoami", ..Service::new("reverse-proxy", "proxy", 80) },
];

/// Network options that a user might add, and that change nothing about who reaches whom.
const OPTIONS: [&str; 4] = ["mtu=1400", "dns=true", "dhcp_timeout=45", "vendor_class=home"];

#[derive(Debug, Clone)]
pub(super) enum Step {
    /// Installs the package, runs `trunkline setup` and starts all projects.
    Install,
    Down(Project),
    Up(Project),
    /// Runs `down` and `up` this many times in a row.
    DownAndUp(Project, usize),
    /// Replaces the containers, as a new image does.
    Recreate(Project),
    /// Runs this many containers with `docker run --rm`, one after another.
    Jobs(usize),
    /// Runs a one-off command in a project whose names others have too, and stops its database for a while.
    Maintain,
    /// Sets an option of the network while the containers run.
    UpdateNetwork(&'static str),
    /// Turns host access off and on again.
    ToggleHostAccess,
    /// Takes all projects down, removes the network, repeats the setup and adds an option.
    ReplaceNetwork(&'static str),
    /// Takes all projects down, prunes Docker's networks and repeats the setup.
    PruneNetworks,
    /// Reserves 192.168.1.N for [`Plan::leased`] on the router.
    Reserve(u8),
    KillDaemon,
    /// Kills the daemon this many milliseconds after Compose has begun to start a project again.
    KillDaemonDuringUp(Project, usize),
    Reboot(Power),
}

pub(super) struct Plan {
    pub(super) seed: u64,
    /// The service that has a lease with any version of Docker.
    pub(super) leased: Service,
    pub(super) steps: Vec<Step>,
}

impl Plan {
    /// Draws one event of each kind, in a random order. One project is down during some of them.
    pub(super) fn random(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let leased = dice.pick(&LEASED);
        let paused = dice.pick(&PROJECTS);

        let mut kinds: Vec<usize> = (0..8).collect();
        let down_at = dice.below(kinds.len());
        let up_at = down_at + dice.below(kinds.len() - down_at);
        let mut steps = vec![Step::Install];
        for position in 0..kinds.len() {
            if position == down_at {
                steps.push(Step::Down(paused));
            }
            let mut running = PROJECTS.to_vec();
            running.retain(|project| *project != paused || !(down_at..=up_at).contains(&position));

            let kind = kinds.swap_remove(dice.below(kinds.len()));
            steps.push(draw(&mut dice, kind, &running));
            if position == up_at {
                steps.push(Step::Up(paused));
            }
        }
        steps.insert(1 + dice.below(steps.len()), Step::Maintain);
        Self { seed, leased, steps }
    }
}

fn draw(dice: &mut Dice, kind: usize, running: &[Project]) -> Step {
    let project = dice.pick(running);
    let option = dice.pick(&OPTIONS);
    match kind {
        0 => Step::DownAndUp(project, dice.pick(&[1, 2, 6])),
        1 => Step::Recreate(project),
        // The router's pool has 16 addresses besides those of the second server.
        2 => Step::Jobs(dice.pick(&[2, 5, 18])),
        3 if dice.below(3) == 0 => Step::ToggleHostAccess,
        3 => Step::UpdateNetwork(option),
        4 if dice.below(2) == 0 => Step::PruneNetworks,
        4 => Step::ReplaceNetwork(option),
        5 => Step::Reserve(dice.pick(&[60, 200])),
        6 if dice.below(2) == 0 => Step::KillDaemon,
        6 => Step::KillDaemonDuringUp(project, dice.below(1500)),
        _ => Step::Reboot(dice.pick(&[Power::Shutdown, Power::Cut])),
    }
}
