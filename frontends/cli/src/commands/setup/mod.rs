//! `trunkline setup`: creates a LAN network, tests it, and adds it to each container runtime.
//!
//! [`definition`] chooses the network's settings, and [`trial`] tests them with a temporary container. [`docker`] and
//! [`podman`] then get networks that refer to it, and [`service`] opens the URL of a container of theirs. [`changes`]
//! undoes all of that after a failure or a signal. If the network exists on another interface, [`relocate`] moves it.
//!
//! Setup is a client of the ordinary API. Trunkline owns the network and the runtimes only refer to it, so `docker
//! network prune` costs no lease or address. Setup fails only if the network is useless, without a lease, a gateway or
//! a working URL, and otherwise warns.
//!
//! It writes no CNI configuration. containerd and CRI-O use the first file in their directory, so any new one would
//! become a node's default network whenever the real one is missing.

mod changes;
mod definition;
mod docker;
mod image;
mod podman;
mod relocate;
mod remedy;
mod report;
mod runtime;
mod service;
mod trial;

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

use api::{Client, call};
use model::view::NetworkView;
use model::{DriverKind, ErrorCode, Name, NameKind, NetworkSpec};

use self::changes::Changes;
use self::report::{Report, RuntimeReport};
use self::runtime::Installed;
use self::trial::Trial;
use crate::error::Error;
use crate::output;
use crate::output::TextOrJson;
use crate::output::progress::with_progress;
use crate::session::Session;

const DEFAULT_NAME: &str = expose::DEFAULT_NETWORK;
/// Time for another host's network to reach this one.
const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Interface that leads to the LAN, such as `eth1`, or `eth0.20` for a VLAN. If the network already exists, it
    /// moves to this interface, together with its containers [default: selected from the routes]
    #[arg(long, value_name = "INTERFACE")]
    parent: Option<String>,
    /// Network driver [default: macvlan, or ipvlan if the interface does not support it]
    #[arg(short, long, value_enum)]
    driver: Option<LanDriver>,
    /// Network name
    #[arg(long, default_value = DEFAULT_NAME)]
    name: String,
    /// Find the LAN and its DHCP server, and print what would be created
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    format: TextOrJson,
    /// Whether `trunkline expose` follows, whose services do not go through the runtime's driver.
    #[arg(skip)]
    is_for_expose: bool,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum LanDriver {
    Macvlan,
    Ipvlan,
}

impl Args {
    fn driver(&self) -> Option<DriverKind> {
        self.driver.map(|driver| match driver {
            LanDriver::Macvlan => DriverKind::Macvlan,
            LanDriver::Ipvlan => DriverKind::Ipvlan,
        })
    }

    /// Returns the command line that sets up the same network, for a hint to extend.
    fn command(&self) -> String {
        let mut command = "trunkline setup".to_owned();
        if self.name != DEFAULT_NAME {
            command = format!("{command} --name {}", self.name);
        }
        if let Some(parent) = &self.parent {
            command = format!("{command} --parent {parent}");
        }
        command
    }
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let report = match set_up_or_roll_back(args, session)? {
        Ok(report) => report,
        Err(code) => return Ok(code),
    };
    if args.format == TextOrJson::Json {
        output::json(&report)?;
        return Ok(0);
    }

    report.print()?;
    // The user has come to repair a server, and needs no first steps.
    if report.moved_from.is_some() {
        return Ok(0);
    }
    let offered =
        if report.mdns { crate::commands::expose::offer(session, &report.network, !args.dry_run)? } else { None };
    let has_stopped_containers = report.runtimes.iter().any(|runtime| !runtime.reconnected.is_empty());
    if offered.is_none() || args.dry_run || has_stopped_containers {
        output::line(&format!("\n{}", report.next_step()))?;
    }
    Ok(offered.unwrap_or(0))
}

/// Creates the default network, and leaves standard output to `trunkline expose`.
pub(crate) fn run_for_expose(session: &Session) -> Result<u8, Error> {
    let args = Args {
        parent: None,
        driver: None,
        name: DEFAULT_NAME.into(),
        dry_run: false,
        format: TextOrJson::Text,
        is_for_expose: true,
    };
    match set_up_or_roll_back(&args, session)? {
        Ok(report) => {
            report.print_briefly();
            Ok(0)
        }
        Err(code) => Ok(code),
    }
}

/// Returns the report, or the exit code of a failure that has been printed and undone.
fn set_up_or_roll_back(args: &Args, session: &Session) -> Result<Result<Report, u8>, Error> {
    Name::new(NameKind::Network, &args.name)?;
    if !rustix::process::geteuid().is_root() {
        return Err(failure(ErrorCode::PermissionDenied, "setup requires root; hint: run the command with sudo"));
    }
    let _lock = lock(session)?;

    let mut changes = Changes::new()?;
    match set_up(args, session, &mut changes) {
        Ok(report) => {
            changes.keep();
            Ok(Ok(report))
        }
        Err(error) => Ok(Err(changes.roll_back(session, error))),
    }
}

/// Waits for any other run on this host, which could otherwise roll back a network that this one has reported.
fn lock(session: &Session) -> Result<File, Error> {
    let path = with_progress("Waiting for the daemon", || session.run_dir())?.join("setup.lock");
    let failed = |source| Error::File { operation: "lock", path: path.clone(), source };
    // Anyone who can read a file can lock it.
    let file = File::options().create(true).append(true).mode(0o600).open(&path).map_err(failed)?;
    with_progress("Waiting for another setup", || file.lock()).map_err(failed)?;
    Ok(file)
}

fn set_up(args: &Args, session: &Session, changes: &mut Changes) -> Result<Report, Error> {
    let mut daemon = session.daemon()?;
    let mut report = Report::new(args);
    let (runtimes, mut unusable) = with_progress("Looking for container runtimes", || runtime::find(&args.name))?;
    report.warnings.clone_from(&unusable);

    let existing = existing_network(args, &mut daemon, &runtimes)?;
    // A move needs no runtime, and a stopped Docker or an old Podman must not keep the other containers offline.
    if existing.as_ref().is_some_and(|network| relocate::requested_parent(args, network).is_some()) {
        unusable.clear();
    }
    runtime::require_one(&runtimes, &unusable)?;

    let mut network = match existing {
        Some(network) => network,
        None if args.dry_run => {
            let (spec, plan) = definition::choose(args, &mut daemon, changes, &mut report)?;
            report.describe_plan(&spec, &plan)?;
            report.runtimes = runtimes.iter().map(RuntimeReport::planned).collect();
            return Ok(report);
        }
        None => create_network(args, &mut daemon, &runtimes, changes, &mut report)?,
    };
    if !report.created {
        definition::check_existing(args, &network, &mut report)?;
        network = relocate::follow_arguments(args, &mut daemon, network, &runtimes, changes, &mut report)?;
        require_usable_parent(&mut daemon, &network, &report)?;
    }

    if args.dry_run {
        report.describe(&network);
        report.runtimes = runtimes.iter().map(RuntimeReport::planned).collect();
        return Ok(report);
    }

    // The container stays until the runtimes have their networks, because it keeps a newly learned subnet in use.
    let trial = match Trial::run(args, session, &network, &mut report) {
        Ok(trial) => Some(trial),
        // The LAN's DHCP server may be one of the containers that cannot start without the network.
        Err(error) if !report.created && runtimes.iter().any(|runtime| !runtime.stranded.is_empty()) => {
            report.warnings.push(format!("the test failed, but stopped containers need the network: {error}"));
            None
        }
        // Another host of the cluster may have chosen a driver that this one cannot use.
        Err(Error::Client(error)) if !report.created && definition::is_driver_rejected(&error) => {
            let problem = format!("network {} does not fit this host: {error}", network.name);
            return Err(name_taken(model::split_hint(&problem).0));
        }
        Err(error) => return Err(error),
    };

    let network = daemon.send(&call::network(network.id.as_str()))?;
    report.describe(&network);
    let mut url_test = trial.as_ref().filter(|_| !args.is_for_expose);
    let runtimes = keep_usable(runtimes, unusable, changes, &mut report, |installed, changes, report| {
        add_to_runtime(args, installed, &network, changes, report)?;
        if let Some(trial) = url_test {
            trial.open_url(args, session, installed, report)?;
            url_test = None;
        }
        Ok(())
    })?;
    drop(trial);
    changes.check_signals()?;

    // This comes last, because it cannot be undone.
    for installed in &runtimes {
        let reconnected = with_progress("Reconnecting containers", || installed.reconnect(&mut report.warnings));
        report.runtimes.push(RuntimeReport { reconnected, ..RuntimeReport::planned(installed) });
    }
    Ok(report)
}

/// Fails if the parent of an existing `network` is unusable and another interface may have replaced it. The test would
/// otherwise wait for a DHCP server first, and could then fail without that advice.
fn require_usable_parent(daemon: &mut Client, network: &NetworkView, report: &Report) -> Result<(), Error> {
    if report.moved_from.is_some() {
        return Ok(());
    }

    for finding in daemon.send(&call::status())?.degraded {
        let has_replacement = finding.hint.as_ref().is_some_and(|hint| hint.contains(model::setup::COMMAND));
        if finding.code.is_unusable_parent() && finding.name == network.parent && has_replacement {
            return Err(Error::Fault(Box::new(finding)));
        }
    }
    Ok(())
}

/// Returns the Trunkline network that the runtimes already use under the requested name, or else the one that has it.
fn existing_network(args: &Args, daemon: &mut Client, runtimes: &[Installed]) -> Result<Option<NetworkView>, Error> {
    let networks = daemon.send(&call::networks())?;
    let mut used: Option<&NetworkView> = None;
    for installed in runtimes {
        let Some(network) = installed.network_in_use(&networks)? else { continue };
        if used.is_some_and(|other| other.id != network.id) {
            return Err(name_taken(&format!("Docker and Podman have different networks named {}", args.name)));
        }
        used = Some(network);
    }
    Ok(used.or_else(|| networks.iter().find(|network| network.name == args.name)).cloned())
}

/// Creates the Trunkline network, or returns the one that another host of the cluster creates at the same time.
fn create_network(
    args: &Args,
    daemon: &mut Client,
    runtimes: &[Installed],
    changes: &mut Changes,
    report: &mut Report,
) -> Result<NetworkView, Error> {
    // The label lets `check` notice when Docker has pruned its network.
    let mut labels = BTreeMap::new();
    if runtimes.iter().any(|installed| matches!(installed.runtime, runtime::Runtime::Docker(_)))
        && let Some(host) = daemon.send(&call::status())?.host
    {
        labels.insert(model::setup::DOCKER_HOST_LABEL.to_owned(), host.id.to_string());
    }

    let chosen = definition::choose(args, daemon, changes, report);
    match chosen.and_then(|(spec, _)| changes.create_network(daemon, &NetworkSpec { labels, ..spec })) {
        Ok(()) => report.created = true,
        Err(Error::Client(error)) if error.code() == ErrorCode::NetworkExists => {}
        Err(error) => return Err(error),
    }

    let started = Instant::now();
    loop {
        match daemon.send(&call::network(&args.name)) {
            Err(error) if error.code() == ErrorCode::NetworkNotFound && started.elapsed() < SYNC_TIMEOUT => {
                std::thread::sleep(trial::POLL_INTERVAL);
            }
            found => return Ok(found?),
        }
    }
}

/// Runs `step` for each runtime, and returns those for which it works. The others get a warning and stay unchanged.
///
/// Fails if none is left, or for any reason other than the runtime itself. `unusable` describes earlier failures.
fn keep_usable(
    mut runtimes: Vec<Installed>,
    mut unusable: Vec<String>,
    changes: &mut Changes,
    report: &mut Report,
    mut step: impl FnMut(&Installed, &mut Changes, &mut Report) -> Result<(), Error>,
) -> Result<Vec<Installed>, Error> {
    // Only one URL is tested, preferably with a runtime to which the network is new.
    runtimes.sort_by_key(|installed| installed.network.is_some());

    let mut usable = Vec::new();
    for installed in runtimes {
        changes.check_signals()?;
        match step(&installed, changes, report) {
            Ok(()) => usable.push(installed),
            Err(Error::Setup { code: ErrorCode::RuntimeUnavailable, message }) => {
                let product = installed.runtime.kind().product_name();
                report.warnings.push(format!("{product} was left unchanged: {message}"));
                unusable.push(message);
                if let Err(error) = changes.undo_runtime(&installed.runtime) {
                    output::warn(&error.to_string());
                }
            }
            Err(error) => return Err(error),
        }
    }

    runtime::require_one(&usable, &unusable)?;
    usable.sort_by_key(|installed| installed.runtime.kind().product_name());
    Ok(usable)
}

fn add_to_runtime(
    args: &Args,
    installed: &Installed,
    network: &NetworkView,
    changes: &mut Changes,
    report: &mut Report,
) -> Result<(), Error> {
    if let Some(existing) = &installed.network {
        // Podman's network may have outlived a Trunkline network with another driver.
        if report.created && existing.driver != format!("trunkline-{}", network.driver) {
            let product = installed.runtime.kind().product_name();
            let problem = format!("{product} already has a network {} with the {} driver", args.name, existing.driver);
            return Err(name_taken(&problem));
        }
        report.notes.extend(existing.subnet_note(report.test.as_ref()));
        return Ok(());
    }

    let activity = format!("Creating the {} network", installed.runtime.kind().product_name());
    let subnet = runtime::current_subnet(network, report.test.as_ref());
    with_progress(&activity, || installed.runtime.create_network(&args.name, network, subnet))?;
    changes.record_runtime_network(installed.runtime.clone(), &args.name);
    Ok(())
}

fn failure(code: ErrorCode, message: impl ToString) -> Error {
    Error::Setup { code, message: message.to_string() }
}

/// Returns the error for a network that is in the way. `problem` describes it.
fn name_taken(problem: &str) -> Error {
    let message = format!("{problem}; hint: remove it, or choose another name with `trunkline setup --name NAME`");
    failure(ErrorCode::NetworkExists, message)
}
