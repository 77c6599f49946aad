//! The default demo. It types the README's Docker commands on a simulated LAN: macvlan, a VLAN trunk with ipvlan, and a
//! VXLAN overlay. It ends with a fault for `explain` to find.

mod lan;
mod overlay;
pub(super) mod trunk;

use std::fs;
use std::path::PathBuf;
use std::time::Instant;

use testkit::{DnsServer, Error, Lan};

use crate::options::Options;
use crate::player::{Player, print_line};
use crate::{docker, prerequisites, svg};

const PROGRAMS: &[(&str, &str)] = &[
    ("ping", "iputils-ping"),
    ("curl", "curl"),
    ("dnsmasq", "dnsmasq-base"),
    ("busybox", "busybox-static"),
    ("etcd", "etcd-server"),
    ("nft", "nftables"),
    ("wireguard-go", "wireguard-go"),
];

const INTRODUCTION: &str =
    "This demo runs in private namespaces. It does not change your own network, or use your own Docker daemon.";

const TOPOLOGY: &str = "
    router (DHCP)        laptop           host1            host2
    192.168.1.1          192.168.1.20     192.168.1.10     192.168.1.11
         |                    |                |                |
    -----+--------------------+----------------+----------------+-----  LAN
";

/// How many chapters the README's picture shows. They cover all three drivers, and must fit a laptop's screen.
const PICTURED_CHAPTERS: usize = 4;

const NEXT_STEPS: &str = "
Try next:
    cargo xtask demo --shell   Type your own Docker commands on these hosts
    cargo xtask demo lan       See the slides' commands for macvlan, ipvlan L2 and L3, and 802.1Q trunks
    cargo xtask demo overlay   See VXLAN's ARP proxy, the records in Consul, and Serf's events
    cargo xtask demo --web     Open a live map of three hosts";

/// The arguments of `trunkline-demo tour`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Also save the diagram and the first chapters as an SVG image
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    #[command(flatten)]
    options: Options,
}

/// Runs the tour and returns its exit code.
pub(super) fn run(args: &Args) -> Result<u8, Box<dyn std::error::Error>> {
    if let Some(message) = prerequisites::programs_missing(PROGRAMS) {
        return Err(message.into());
    }
    let started = Instant::now();
    print_line(format_args!("\n{INTRODUCTION}\n{TOPOLOGY}"));

    let lan = Lan::new()?;
    let first = docker::start_daemon(&lan.host1, &[])?;
    let second = docker::start_daemon(&lan.host2, &[])?;
    let _dns = [DnsServer::start(&first, &[])?, DnsServer::start(&second, &[])?];
    let mut player = Player::new(vec![first, second]);
    let _engines = args.options.start_docker(&mut player, &[&lan.host1, &lan.host2])?;

    if let Err(error) = play(&mut player, &lan, &args.options) {
        player.record_abort(&error);
    }
    args.options.enforce_strict(&mut player);
    let code = player.summary(started.elapsed());
    if code != 0 {
        return Ok(code);
    }

    print_line(NEXT_STEPS);
    if let Some(path) = &args.svg {
        let image = svg::render(TOPOLOGY.trim_matches('\n'), player.transcript(), PICTURED_CHAPTERS);
        fs::write(path, image).map_err(|error| format!("failed to write {}: {error}", path.display()))?;
    }
    Ok(code)
}

fn play(player: &mut Player<'_>, lan: &Lan, options: &Options) -> Result<(), Error> {
    lan::play(player, &lan.laptop)?;
    trunk::play(player, lan, options.from_vm)?;
    overlay::play(player)
}
