//! Runs nmap, fping and traceroute inside a container network.

use testkit::Error;

use super::fixture::{Fixture, ORIGINAL_USR};
use crate::player::Player;

pub(super) fn run_diagnostics(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Run diagnostic tools inside a network");
    player.note("The slides pull these tools as images. We have no registry, so `trunkline run` starts the host's own");
    fixture.host.run("mount", ["--rbind", ORIGINAL_USR, "/usr"])?;

    player.note("The laptop is listening on TCP port 22");
    let service = fixture.laptop.listen(([192, 168, 1, 50], 22).into())?;
    player.expect_output(
        "trunkline run --net=mcv --rm nmap -n -sT -p 22 192.168.1.50",
        "nmap finds the open port",
        &["22/tcp open"],
    )?;
    drop(service);
    player.expect_output(
        "trunkline run --net=mcv --rm fping 192.168.1.1 192.168.1.50 203.0.113.10",
        "fping reaches all three hosts",
        &["192.168.1.1 is alive", "192.168.1.50 is alive", "203.0.113.10 is alive"],
    )?;
    let output = player.run("trunkline run --net=mcv --rm traceroute -n 203.0.113.10")?;
    let hops: Vec<_> = output.stdout.lines().skip(1).filter_map(|line| line.split_whitespace().nth(1)).collect();
    player.expect("traceroute shows the router, then the remote host", hops == ["192.168.1.1", "203.0.113.10"]);
    fixture.host.run("umount", ["--lazy", "/usr"]).map(drop)
}
