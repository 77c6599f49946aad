//! `trunkline network migrate`: moves a network from Docker's macvlan or ipvlan driver to Trunkline's.
//!
//! Docker cannot change a network's driver, so the network must be removed and created again, and Docker forgets the
//! settings of each container that leaves it. The network's [`definition`], its [`members`] and the host's settings on
//! its [`parent`] are therefore saved in a [`journal`] first, once [`preflight`] has found no obstacle.
//!
//! The journal does not record progress. [`switch`] compares Docker's state with it and does what is missing, so the
//! same code migrates, continues after a crash, and returns to Docker's driver after a failure.

mod default_route;
mod definition;
mod journal;
mod members;
mod parent;
mod preflight;
mod switch;

use std::path::Path;

use ::daemon::NetworkSummary;
use model::ErrorCode;

use self::definition::{Definition, Driver};
use self::journal::{Journal, Migration};
use self::parent::Parent;
use self::switch::{Outcome, Switch};
use crate::commands::run::signals::Signals;
use crate::docker::{self, Docker, Unavailable};
use crate::error::Error;
use crate::output::progress::with_progress;
use crate::session::Session;
use crate::{output, text};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Check the settings, and list the containers and their addresses, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// Name or ID of the Docker network
    network: String,
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    if !rustix::process::geteuid().is_root() {
        return Err(failure(ErrorCode::PermissionDenied, "a migration requires root; hint: run the command with sudo"));
    }
    let config = docker::daemon_config()?;
    let docker = with_progress("Waiting for Docker", || open_docker(config.docker_socket.as_deref()))?;
    let journal = Journal::new(config.migrations_dir());
    let _lock = if args.dry_run { None } else { Some(journal.lock()?) };
    // From here on, Ctrl-C must not leave the trial network behind, or a container without its network.
    let signals = Signals::new().map_err(|source| Error::Process { operation: "handle signals".into(), source })?;

    let migration = match with_progress("Checking the network", || prepare(args, session, &docker, &journal)) {
        Ok(Some(migration)) => migration,
        Ok(None) => {
            output::line(&format!("Network {} already uses Trunkline.", args.network))?;
            return Ok(0);
        }
        Err(error) => {
            print_error(&error);
            return Ok(error.code());
        }
    };
    if args.dry_run {
        print_summary(&migration, "Would migrate")?;
        return Ok(0);
    }
    migrate(&docker, &journal, &migration, &signals)
}

fn open_docker(socket: Option<&Path>) -> Result<Docker, Error> {
    let Some(socket) = socket else {
        let message = "the configuration names no socket of Docker; hint: set docker_socket";
        return Err(failure(ErrorCode::RuntimeUnavailable, message));
    };

    let path = socket.display();
    let message = match Docker::open(socket) {
        Ok(docker) => return Ok(docker),
        Err(Unavailable::NotListening | Unavailable::OnDemand) => {
            format!("Docker is not running at {path}; hint: {}", docker::start_hint())
        }
        Err(Unavailable::Podman) => format!("{path} belongs to Podman, whose networks cannot be migrated in place"),
        Err(Unavailable::Unresponsive(error)) => format!("Docker does not respond: {error}"),
    };
    Err(failure(ErrorCode::RuntimeUnavailable, message))
}

/// Returns the migration to begin or to continue, or `None` if it is complete.
fn prepare(args: &Args, session: &Session, docker: &Docker, journal: &Journal) -> Result<Option<Migration>, Error> {
    let network = find_network(docker, &args.network)?;
    let reference = network.as_ref().map_or(&args.network, |network| &network.name);
    if let Some(unfinished) = journal.find(reference)? {
        output::note(&format!("Found an unfinished migration of network {}.", unfinished.definition.name));
        return refresh(docker, unfinished).map(Some);
    }

    let Some(network) = network else {
        let message = format!("Docker has no network {:?}; hint: list them with `docker network ls`", args.network);
        return Err(failure(ErrorCode::NetworkNotFound, message));
    };
    if network.driver.starts_with("trunkline-") {
        return Ok(None);
    }

    let definition = Definition::read(docker, &network)?;
    if !args.dry_run {
        // An earlier run may have been killed.
        preflight::remove_trial(docker)?;
    }
    preflight::check_settings(session, docker, &definition)?;
    if !args.dry_run {
        preflight::try_driver(docker, &definition)?;
    }
    let members = members::list(docker, &definition, &network.id, Vec::new())?;
    let parent = Parent::read(definition.parent())?;
    Ok(Some(Migration { definition, members, parent }))
}

/// Finds a network as Docker does: by its name, or else by an unambiguous prefix of its ID.
fn find_network(docker: &Docker, reference: &str) -> Result<Option<NetworkSummary>, Error> {
    let mut networks = docker.list_networks()?;
    if networks.iter().any(|network| network.name == reference) {
        networks.retain(|network| network.name == reference);
    } else {
        networks.retain(|network| !reference.is_empty() && network.id.starts_with(reference));
    }

    if networks.len() > 1 {
        let message = format!("{reference} matches {} of Docker's networks", networks.len());
        return Err(failure(ErrorCode::InvalidArgument, message));
    }
    Ok(networks.pop())
}

/// Updates an unfinished migration. Containers may have come and gone, or the user may have recreated the network.
fn refresh(docker: &Docker, mut migration: Migration) -> Result<Migration, Error> {
    let all = true;
    let containers = docker.client.containers(all).map_err(docker::failed("list Docker's containers"))?;
    migration.members.retain(|member| containers.iter().any(|container| container.id == member.id));

    let Some(network) = docker.network(&migration.definition.name)? else { return Ok(migration) };
    if network.driver != migration.definition.driver_name(Driver::Trunkline) {
        migration.definition = Definition::read(docker, &network)?;
    }
    migration.members = members::list(docker, &migration.definition, &network.id, migration.members)?;
    Ok(migration)
}

fn migrate(docker: &Docker, journal: &Journal, migration: &Migration, signals: &Signals) -> Result<u8, Error> {
    let name = &migration.definition.name;
    journal.save(migration)?;

    let mut switch = Switch::new(docker, migration, signals);
    let outcome = with_progress("Moving the containers", || switch.run());
    for warning in &switch.warnings {
        output::warn(warning);
    }

    match outcome {
        Outcome::Migrated => {
            journal.remove(name)?;
            print_summary(migration, "Migrated")?;
            Ok(0)
        }
        Outcome::Restored { cause } => {
            print_error(&cause);
            journal.remove(name)?;
            output::note(&format!("Network {name} uses Docker's driver, and its containers have their IP addresses."));
            Ok(cause.code())
        }
        Outcome::Unfinished { cause, obstacle } => {
            print_error(&cause);
            print_error(&obstacle);
            let message = format!(
                "failed to return network {name} to Docker's driver, so containers may be disconnected; hint: their \
                 settings are saved, so fix the errors above and run `trunkline network migrate {name}`"
            );
            Err(failure(ErrorCode::RuntimeUnavailable, message))
        }
    }
}

fn print_summary(Migration { definition, members, .. }: &Migration, verb: &str) -> Result<(), Error> {
    if !members.is_empty() {
        let rows: Vec<_> = members.iter().map(members::Member::row).collect();
        let table = output::table(&["CONTAINER", "STATE", "IP ADDRESSES", "MAC ADDRESS"], &rows)?;
        output::text(&format!("{table}\n"))?;
    }

    let name = &definition.name;
    let containers = text::count(members.len(), "container");
    let driver = definition.driver_name(Driver::Trunkline);
    output::line(&format!("{verb} network {name} and {containers} to {driver}."))?;
    for warning in members.iter().filter_map(|member| member.port_warning(definition)) {
        output::warn(&warning);
    }
    if let Some(project) = definition.compose_project() {
        output::warn(&format!(
            "Compose would create this network with Docker's driver again after `docker compose down`; hint: in \
             project {project}, replace its definition with {{ external: true, name: {name} }}"
        ));
    }
    Ok(())
}

fn print_error(error: &Error) {
    // If Trunkline's driver has refused, Docker's message already has the code that says why.
    let message = text::one_line(&error.to_string());
    if ErrorCode::ALL.iter().any(|code| message.contains(&format!(" [{code}]"))) {
        output::print_error(&message);
    } else if let Some(line) = error.line() {
        output::print_error(&line);
    }
}

fn failure(code: ErrorCode, message: impl ToString) -> Error {
    Error::Setup { code, message: message.to_string() }
}
