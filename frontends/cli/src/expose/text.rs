//! Prints the results of `trunkline expose`.

use std::collections::BTreeSet;

use expose::view::{ExposeReport, ExposeState, ExposedService};

use crate::error::Error;
use crate::output;

/// Prints the services that have been chosen.
pub(super) fn print_list(report: &ExposeReport) -> Result<(), Error> {
    let mut rows: Vec<String> = chosen(report).map(|service| row(service, &state(service))).collect();
    rows.extend(report.absent.iter().map(|key| format!("-\t{key}\t-\tno container")));
    print_rows(&rows)?;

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
    print_rows(&Vec::from_iter(report.services.iter().map(|service| row(service, ""))))?;
    output::line(&format!("\n{}", cost(report.services.len(), "would take")))
}

/// Prints the result of exposing services.
pub(super) fn print_exposed(report: &ExposeReport, is_dry_run: bool) -> Result<(), Error> {
    let is_plain =
        |it: &ExposedService| it.state == ExposeState::Exposed || (is_dry_run && it.state == ExposeState::Pending);
    let mut rows = Vec::new();
    for service in chosen(report) {
        rows.push(if is_plain(service) { row(service, "") } else { row(service, &state(service)) });
    }
    if rows.is_empty() {
        output::line("No container publishes a web port on all of the host's addresses.")?;
    }
    print_rows(&rows)?;
    output::line("")?;

    for service in report.services.iter().filter(|service| service.state == ExposeState::Skipped) {
        output::line(&format!("Skipped {}: {}.", service.container, service.reason.as_deref().unwrap_or_default()))?;
    }
    for owner in BTreeSet::from_iter(chosen(report).filter_map(|service| service.behind.as_ref())) {
        output::line(&format!("If {owner} has its own firewall, it needs the rule `-A INPUT -i lan+ -j ACCEPT`."))?;
    }

    let leases = chosen(report).filter(|service| is_plain(service)).count();
    output::line(&cost(leases, if is_dry_run { "would take" } else { "takes" }))?;
    if is_dry_run {
        output::line("Nothing was changed. To apply this, omit --dry-run.")?;
    } else if report.all {
        output::line(
            "New services are exposed automatically. To undo this, run `sudo trunkline expose --undo --all`.",
        )?;
    }
    print_warnings(report);
    Ok(())
}

/// Prints the services that are no longer exposed.
pub(super) fn print_undone(report: &ExposeReport, is_dry_run: bool) -> Result<(), Error> {
    let verb = if is_dry_run { "Would remove" } else { "Removed" };
    for service in &report.services {
        output::line(&format!("{verb} {} from {}.", location(service), service.container))?;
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
    use ExposeState::{Exposed, Failed, Pending, Stopped};
    report.services.iter().filter(|service| matches!(service.state, Exposed | Pending | Stopped | Failed))
}

fn cost(leases: usize, verb: &str) -> String {
    let leases = output::count(leases, "DHCP lease");
    format!("This {verb} {leases}. On the new addresses, published ports bypass this host's firewall.")
}

fn location(service: &ExposedService) -> &str {
    service.url.as_deref().or(service.name.as_deref()).unwrap_or("-")
}

fn state(service: &ExposedService) -> String {
    match service.state {
        ExposeState::Stopped => "stopped".to_owned(),
        ExposeState::Failed => "failed".to_owned(),
        ExposeState::Pending => "pending".to_owned(),
        _ => output::list(service.address),
    }
}

/// Returns the tab-separated cells of a service.
fn row(service: &ExposedService, note: &str) -> String {
    let ports = match service.port {
        Some(port) => format!("port {port}"),
        None => output::list(&service.published),
    };
    format!("{}\t{}\t{ports}\t{note}", location(service), service.container)
}

fn print_rows(rows: &[String]) -> Result<(), Error> {
    let Some((first, rest)) = rows.split_first() else { return Ok(()) };
    for line in output::columns(first, rest)?.lines() {
        output::line(line.trim_end())?;
    }
    Ok(())
}

fn print_warnings(report: &ExposeReport) {
    for service in chosen(report) {
        if let Some(reason) = &service.reason {
            output::warn(&format!("{}: {reason}", service.container));
        }
    }
    for warning in &report.warnings {
        output::warn(warning);
    }
}
