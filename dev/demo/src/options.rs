//! What the tour and the LAN demo do on a machine that lacks Docker or some of the kernel's drivers.

use testkit::{Dockerd, Error, Host};

use crate::docker;
use crate::player::{Player, print_line};
use crate::runtime::Runtime;

/// The options that `trunkline-demo tour` and `trunkline-demo lan` share.
#[derive(Debug, clap::Args)]
pub(super) struct Options {
    /// Fail if the demo has to do without Docker, or has to skip a chapter
    #[arg(long)]
    strict: bool,
    /// Read the chapters that this kernel cannot show from a virtual machine, on standard input
    #[arg(long)]
    pub(super) from_vm: bool,
    /// Do without Docker, for this reason
    #[arg(long, value_name = "REASON")]
    without_docker: Option<String>,
}

impl Options {
    /// Starts Docker on `hosts`. If it cannot run here, makes `player` use `trunkline run` instead.
    pub(super) fn start_docker<'h>(
        &self,
        player: &mut Player<'_>,
        hosts: &[&'h Host],
    ) -> Result<Vec<Dockerd<'h>>, Error> {
        let version = match &self.without_docker {
            Some(reason) => Err(reason.clone()),
            None => docker::probe().map_err(|error| docker::describe_failure(&error)),
        };
        match version {
            Ok(version) => {
                let names: Vec<&str> = hosts.iter().map(|host| host.name()).collect();
                print_line(format_args!("Starting Docker {version} on {}.", names.join(" and ")));
                docker::start(hosts)
            }
            Err(reason) => {
                let notice = format!("Docker cannot start here, so the demo uses `trunkline run` instead: {reason}");
                player.fall_back(&notice);
                player.set_runtime(Runtime::TrunklineRun);
                Ok(Vec::new())
            }
        }
    }

    /// Records a failed check if `--strict` forbids a fallback that the demo has used.
    pub(super) fn enforce_strict(&self, player: &mut Player<'_>) {
        if self.strict && player.has_fallen_back() {
            player.expect("the demo uses Docker and shows every chapter, as --strict requires", false);
        }
    }
}
