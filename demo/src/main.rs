//! Runs the `trunkline` binary named by `TRUNKLINE_BIN` on simulated networks and checks the results.
//!
//! Each demo has private network namespaces and its own daemons, so it does not affect this machine's network.

#![forbid(unsafe_code)]

mod address;
mod end;
mod ipvlan;
mod macvlan;
mod needs;
mod overlay;
mod player;
mod routed;
mod stage;
mod survive;
mod svg;
mod tools;
mod tour;
mod trunk;

use clap::Parser;
use lab::TestDaemon;
use player::Player;
use stage::Stage;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

#[derive(Debug, Parser)]
#[command(name = "trunkline-demo", version, about = "Run a Trunkline demo in private network namespaces")]
enum Command {
    /// A short tour of DHCP, DNS and a daemon crash
    Tour {
        /// Also save the output as an SVG image
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// macvlan, ipvlan and VLAN trunks in depth
    Lan,
    /// An overlay between two hosts on etcd, observed by a Serf agent
    Overlay,
}

/// Plays it. The exit code is 1 if anything differed from what was expected. No thread may run yet: without root, the
/// process enters a user namespace, which the kernel refuses to one with several threads (unshare(2)).
fn main() -> ExitCode {
    let played = match Command::parse() {
        Command::Tour { svg } => tour::run(svg.as_deref()),
        Command::Lan => lan().map_err(Into::into),
        Command::Overlay => overlay::overlay().map_err(Into::into),
    };
    played.map_or_else(
        |error| {
            complain(&error.to_string());
            ExitCode::FAILURE
        },
        ExitCode::from,
    )
}

/// Prints on standard error why the demonstration cannot be played.
fn complain(line: &str) {
    eprintln!("trunkline-demo: {line}");
}

fn lan() -> Result<u8, lab::Error> {
    lab::become_root_in_user_namespace()?;
    let missing = needs::missing()?;
    if !missing.is_empty() {
        missing.iter().for_each(|line| complain(line));
        return Ok(1);
    }
    let started = Instant::now();
    let stage = Stage::build()?;
    let daemon = TestDaemon::start(&stage.host)?;
    let mut player = Player::new(vec![daemon]);
    let outcome = play(&mut player, &stage);
    if let Err(error) = outcome {
        player.broke_off(&error);
    }
    Ok(player.summary(started.elapsed()))
}

fn play(player: &mut Player<'_>, stage: &Stage) -> Result<(), lab::Error> {
    let links = stage::show(player, stage)?;
    macvlan::bridge(player, stage)?;
    macvlan::beyond_the_router(player, stage)?;
    survive::restart(player, stage)?;
    tools::from_inside(player, stage)?;
    macvlan::host_access(player, stage)?;
    address::from_a_range(player)?;
    address::around_an_auxiliary(player)?;
    ipvlan::l2(player, stage)?;
    trunk::made_by_hand(player, stage)?;
    trunk::made_by_trunkline(player, stage)?;
    routed::dual_stack(player, stage)?;
    end::everything_removed(player, stage, &links)
}
