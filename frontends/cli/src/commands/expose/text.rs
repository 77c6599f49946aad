//! Prints the results of `trunkline expose`.

use std::collections::BTreeMap;

use expose::view::{ExposeReport, ExposeRequest, ExposeState, ExposedService};
use model::PortProtocol;
use model::mdns::SUFFIX;
use model::web::Scheme;

use crate::error::Error;
use crate::output;

/// Prints the services that have been chosen.
pub(super) fn print_list(report: &ExposeReport) -> Result<(), Error> {
    let mut rows: Vec<String> = chosen(report).map(|service| row(service, &state(service))).collect();
    rows.extend(report.absent.iter().map(|key| format!("-\t{key}\t-\tno container")));
    print_rows(&rows)?;

    for service in chosen(report).filter(|service| service.held_name.is_some()) {
        print_taken_name(service)?;
    }
    if report.all {
        output::line("New services are exposed automatically.")?;
    } else if rows.is_empty() {
        output::line("No service is exposed. To see which ones can be, run `sudo trunkline expose --all --dry-run`.")?;
    }
    print_warnings(report);
    Ok(())
}

/// Prints the services that could be exposed.
pub(super) fn print_offer(report: &ExposeReport) -> Result<(), Error> {
    print_rows(&Vec::from_iter(report.services.iter().map(|service| row(service, &open_ports(service)))))?;
    output::line(&format!("\n{}", cost(report.services.len(), "would take")))
}

/// Prints the result of exposing services.
pub(super) fn print_exposed(report: &ExposeReport, request: &ExposeRequest) -> Result<(), Error> {
    let is_dry_run = request.dry_run;
    let is_plain =
        |it: &ExposedService| it.state == ExposeState::Exposed || (is_dry_run && it.state == ExposeState::Pending);
    let mut rows = Vec::new();
    for service in chosen(report) {
        let mut notes = Vec::from_iter(is_dry_run.then(|| open_ports(service)));
        notes.extend((!is_plain(service)).then(|| state(service)));
        rows.push(row(service, &notes.join("; ")));
    }
    if rows.is_empty() && report.warnings.is_empty() {
        output::line("No container publishes a web port on the LAN.")?;
    }
    print_rows(&rows)?;
    output::line("")?;

    for service in chosen(report) {
        print_taken_name(service)?;
        // A user who has freed the name may just repeat the first command, which never changes a name.
        let is_repeated = !service.is_new && !request.all && service.held_name.is_none();
        if let Some(command) = rename_command(service).filter(|_| is_repeated) {
            output::line(&format!("Once that name is free, you can get it with `{command}`."))?;
        }
    }
    for service in report.services.iter().filter(|service| service.state == ExposeState::Skipped) {
        let (reason, hint) = model::split_hint(service.reason.as_deref().unwrap_or_default());
        let way = hint.map(|hint| format!(" To expose it, {hint}.")).unwrap_or_default();
        output::line(&format!("Skipped {}: {reason}.{way}", service.container))?;
    }
    if request.all && report.unpublished > 0 {
        output::line(&format!("Skipped {} without a published port.", output::count(report.unpublished, "container")))?;
    }

    let leases = chosen(report).filter(|service| is_plain(service) && service.is_new).count();
    output::line(&cost(leases, if is_dry_run { "would take" } else { "takes" }))?;
    if is_dry_run {
        output::line("Nothing was changed. To apply this, omit --dry-run.")?;
    } else if request.all {
        let undo = match report.undo.join(" ").as_str() {
            "" => String::new(),
            "--all" => " To undo this, run `sudo trunkline expose --undo --all`.".to_owned(),
            added => format!(" To remove the new URLs, run `sudo trunkline expose --undo {added}`."),
        };
        output::line(&format!("New services are exposed automatically.{undo}"))?;
    }
    if !is_dry_run && chosen(report).any(is_plain) {
        print_advice(request)?;
    }
    print_warnings(report);
    Ok(())
}

/// Prints why a service lacks the name that it asked for, and how to move that name here if it is only held.
fn print_taken_name(service: &ExposedService) -> Result<(), Error> {
    let Some((taken, name)) = service.taken_name.as_ref().zip(service.name.as_ref()) else { return Ok(()) };
    let Some((held, rename)) = service.held_name.as_ref().zip(rename_command(service)) else {
        let by = service.taken_by.as_ref().map(|other| format!(" by {other}")).unwrap_or_default();
        return output::line(&format!("{taken} was taken{by}, so {} gets {name}.", owner(service)));
    };

    output::line(&format!("{}, so {} gets {name}.", held.problem(), service.container))?;
    output::line(&format!("  On {}, run `sudo {}` to free the name.", held.host, held.undo_command))?;
    output::line(&format!("  Then run `{rename}` on this host."))
}

/// Returns the command with which a container asks again for the name that was taken.
fn rename_command(service: &ExposedService) -> Option<String> {
    let name = service.taken_name.as_ref()?.strip_suffix(SUFFIX)?;
    service.runtime.is_some().then(|| format!("sudo trunkline expose {} --name {name}", service.container))
}

fn print_advice(request: &ExposeRequest) -> Result<(), Error> {
    if request.url.scheme == Some(Scheme::Https) {
        output::line("Trunkline adds no encryption, so this URL opens only if the service itself speaks HTTPS.")?;
    }
    output::line("\nThe names work on devices in this LAN. Containers on a bridge cannot use the names,")?;
    output::line("so give a dashboard or a monitor the addresses that `sudo trunkline expose` lists.")?;
    output::line("If a URL does not open, run `sudo trunkline explain URL`.")
}

/// Prints the services that are no longer exposed.
pub(super) fn print_undone(report: &ExposeReport, is_dry_run: bool) -> Result<(), Error> {
    let verb = if is_dry_run { "Would remove" } else { "Removed" };
    for service in &report.services {
        output::line(&format!("{verb} {} from {}.", location(service), owner(service)))?;
    }
    if report.services.is_empty() {
        output::line("No running service is affected.")?;
    }
    for warning in &report.warnings {
        output::warn(warning);
    }
    Ok(())
}

fn chosen(report: &ExposeReport) -> impl Iterator<Item = &ExposedService> {
    use ExposeState::{Exposed, Failed, Pending, Removed, Stopped};
    report.services.iter().filter(|service| matches!(service.state, Exposed | Pending | Stopped | Removed | Failed))
}

fn cost(leases: usize, verb: &str) -> String {
    let leases = if leases == 0 { "no new DHCP lease".to_owned() } else { output::count(leases, "DHCP lease") };
    format!("This {verb} {leases}.")
}

fn owner(service: &ExposedService) -> &str {
    if service.runtime.is_some() { &service.container } else { "this host" }
}

/// Lists every port that the service's address accepts, such as `opens 80, 8096, 7359/udp`.
fn open_ports(service: &ExposedService) -> String {
    let mut forwards = service.forwards.clone();
    forwards.sort_by_key(|forward| (forward.protocol, forward.port));

    let mut entries = Vec::new();
    for forward in forwards {
        let last = if forward.count > 1 { format!("-{}", forward.ports().end()) } else { String::new() };
        let suffix = if forward.protocol == PortProtocol::Udp { "/udp" } else { "" };
        entries.push(format!("{}{last}{suffix}", forward.port));
    }
    format!("opens {}", entries.join(", "))
}

fn location(service: &ExposedService) -> &str {
    service.url.as_deref().or(service.name.as_deref()).unwrap_or("-")
}

fn state(service: &ExposedService) -> String {
    match service.state {
        ExposeState::Stopped => "stopped".to_owned(),
        ExposeState::Removed => "no container".to_owned(),
        ExposeState::Failed => "failed".to_owned(),
        ExposeState::Pending => "pending".to_owned(),
        _ => output::list(service.address),
    }
}

/// Returns the tab-separated cells of a service.
fn row(service: &ExposedService, note: &str) -> String {
    let ports = match service.port {
        Some(port) => format!("port {port}"),
        None => "no web port".to_owned(),
    };
    format!("{}\t{}\t{ports}\t{note}", location(service), owner(service))
}

fn print_rows(rows: &[String]) -> Result<(), Error> {
    let Some((first, rest)) = rows.split_first() else { return Ok(()) };
    for line in output::columns(first, rest)?.lines() {
        output::line(line.trim_end())?;
    }
    Ok(())
}

fn print_warnings(report: &ExposeReport) {
    let mut by_reason: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for service in chosen(report) {
        if let Some(reason) = &service.reason {
            by_reason.entry(reason).or_default().push(&service.container);
        }
    }
    for (reason, containers) in by_reason {
        output::warn(&format!("{}: {reason}", output::list(containers)));
    }
    for url in &report.lost {
        output::warn(&url.message());
    }
    for warning in &report.warnings {
        output::warn(warning);
    }
}
