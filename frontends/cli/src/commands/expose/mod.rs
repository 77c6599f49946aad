//! `trunkline expose`: gives running services their own URLs.

mod text;

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use api::{Client, call};
use expose::view::{ExposeReport, ExposeRequest, ExposeState, ExposedService};
use model::ErrorCode;
use model::web::{Scheme, UrlSettings};

use crate::commands::setup;
use crate::error::Error;
use crate::output;
use crate::output::progress::with_progress;
use crate::output::{TextOrJson, prompt};
use crate::session::Session;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long to wait while no further service becomes ready. That outlasts a DHCP attempt, whose error says why.
const STALL_TIMEOUT: Duration = Duration::from_secs(90);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Containers, Compose services, projects or URLs. Use `PROJECT/SERVICE` or `PROJECT/` if a name is ambiguous
    #[arg(value_name = "SERVICE")]
    targets: Vec<String>,
    /// Select all services that have a web port, including later ones
    #[arg(short, long, conflicts_with = "targets")]
    all: bool,
    /// Stop exposing the services, and release their addresses
    #[arg(long)]
    undo: bool,
    /// Name in the URL, without `.local` [default: that of the service or its project]
    #[arg(long)]
    name: Option<String>,
    /// Published port to which the URL leads [default: the lowest one that may serve a web page]
    #[arg(long, value_parser = parse_port)]
    port: Option<u16>,
    /// Protocol on that port, `http` or `https` [default: `https` for ports such as 8443]
    #[arg(long)]
    scheme: Option<Scheme>,
    /// Network for all of this host's exposed services [default: the previous one, or `lan`]
    #[arg(long, conflicts_with = "undo")]
    network: Option<String>,
    /// Print what would change
    #[arg(long)]
    dry_run: bool,
    /// Output format
    #[arg(long, value_enum, default_value = "text")]
    format: TextOrJson,
}

/// Parses `--port`, which users also write as a mapping, as they would for `docker run -p`.
fn parse_port(text: &str) -> Result<u16, String> {
    text.parse().map_err(|_| {
        let example = text.rsplit([':', '/']).find_map(|part| part.parse::<u16>().ok()).unwrap_or(8080);
        format!("expected one port number from 1 to 65535, as in `--port {example}`")
    })
}

pub(crate) fn run(args: &Args, session: &Session) -> Result<u8, Error> {
    let request = ExposeRequest {
        targets: args.targets.clone(),
        all: args.all,
        undo: args.undo,
        url: UrlSettings { name: args.name.clone(), port: args.port, scheme: args.scheme },
        network: args.network.clone(),
        dry_run: args.dry_run,
    };
    let mut daemon = session.daemon()?;
    if request == ExposeRequest::default() {
        let report = with_progress("Listing containers", || daemon.send(&call::exposed()))?;
        match args.format {
            TextOrJson::Json => output::json(&report)?,
            TextOrJson::Text => text::print_list(&report)?,
        }
        return Ok(0);
    }

    if !request.undo && !request.dry_run && needs_setup(&mut daemon, &request)? {
        let code = setup::run_for_expose(session)?;
        if code != 0 {
            return Ok(code);
        }
    }
    change(session, &request, args.format)
}

/// Shows what `--all` would add on `network`, and asks on a terminal. Returns `None` if there is nothing to show.
pub(crate) fn offer(session: &Session, network: &str, may_ask: bool) -> Result<Option<u8>, Error> {
    let mut daemon = session.daemon()?;
    let mut report = with_progress("Listing containers", || daemon.send(&call::exposed()))?;
    // A second network, such as a VLAN, must not take over the services of the first.
    report.services.retain(|service| service.state == ExposeState::Available);
    if report.services.is_empty() || report.network != network {
        return Ok(None);
    }

    output::line("\nThese running services can get their own URLs, without any change to their files:\n")?;
    text::print_offer(&report)?;
    let is_interactive = may_ask && io::stdin().is_terminal() && io::stdout().is_terminal();
    if is_interactive && prompt::confirm("\nExpose them, and the services that you add later?")? {
        let request = ExposeRequest { all: true, ..ExposeRequest::default() };
        return change(session, &request, TextOrJson::Text).map(Some);
    }
    output::line("\nNothing was exposed. To expose them, run `sudo trunkline expose --all`, or name some of them.")?;
    Ok(Some(0))
}

/// Returns whether `request` is valid, but lacks the default network.
fn needs_setup(daemon: &mut Client, request: &ExposeRequest) -> Result<bool, Error> {
    match daemon.send(&call::network(expose::DEFAULT_NETWORK)) {
        Err(error) if error.code() == ErrorCode::NetworkNotFound => {}
        _ => return Ok(false),
    }
    let trial = call::expose(&ExposeRequest { dry_run: true, ..request.clone() });
    Ok(with_progress("Listing containers", || daemon.send(&trial))?.network == expose::DEFAULT_NETWORK)
}

fn change(session: &Session, request: &ExposeRequest, format: TextOrJson) -> Result<u8, Error> {
    let mut daemon = session.daemon()?;
    let activity = if request.undo { "Removing addresses" } else { "Listing containers" };
    let mut report = with_progress(activity, || daemon.send(&call::expose(request)))?;
    let mut unfinished = Vec::new();
    if !request.dry_run && !request.undo {
        report = with_progress("Requesting addresses and names", || await_services(&mut daemon, &report))?;
        unfinished.clone_from(&report.services);
        unfinished.retain(|service| matches!(service.state, ExposeState::Pending | ExposeState::Failed));
    }

    match format {
        TextOrJson::Json => output::json(&report)?,
        TextOrJson::Text if request.undo => text::print_undone(&report, request.dry_run)?,
        TextOrJson::Text => text::print_exposed(&report, request)?,
    }
    if unfinished.is_empty() {
        return Ok(0);
    }
    let names = output::list(unfinished.iter().map(|service| &service.container));
    let hint = "correct the cause above, and run `trunkline expose` to see the result";
    let message = format!("the choice is saved, but is not in force for {names}; hint: {hint}");
    Err(Error::Setup { code: ErrorCode::CheckFailed, message })
}

/// Waits until none of the services in `requested` is pending, and returns their latest state.
fn await_services(daemon: &mut Client, requested: &ExposeReport) -> Result<ExposeReport, Error> {
    let mut report = requested.clone();
    let mut fewest = usize::MAX;
    let mut deadline = Instant::now() + STALL_TIMEOUT;
    loop {
        // The daemon's list lacks a container until it has caught up with the runtime.
        let current = daemon.send(&call::exposed())?.services;
        for service in &mut report.services {
            if let Some(same) =
                current.iter().find(|it| it.container == service.container && it.runtime == service.runtime)
            {
                *service = ExposedService { is_new: service.is_new, ..same.clone() };
            }
        }

        let pending = report.services.iter().filter(|service| service.state == ExposeState::Pending).count();
        if pending < fewest {
            fewest = pending;
            deadline = Instant::now() + STALL_TIMEOUT;
        }
        if pending == 0 || Instant::now() > deadline {
            return Ok(report);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}
