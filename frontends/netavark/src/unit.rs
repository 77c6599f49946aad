//! Finds out whether systemd is starting a Quadlet again because it has exited.
//!
//! Each start of a Quadlet creates a new container, so Podman knows nothing of its restarts. The plugin asks systemd,
//! and the daemon does not, because only the plugin runs as the user whose systemd has a rootless Quadlet.

use std::env;
use std::process::Command;
use std::time::Duration;

use model::request::RestartingUnit;

/// The variable in which a Quadlet's unit passes its name to Podman, from which the plugin inherits it.
const UNIT_ENV: &str = "PODMAN_SYSTEMD_UNIT";
/// The delay from which `Restart=always` is taken for a periodic job.
const JOB_DELAY: Duration = Duration::from_secs(60);
/// The longest delay of any unit. During it, the daemon cannot tell whether the unit has been stopped or has succeeded.
const MAX_DELAY: Duration = Duration::from_secs(180);

/// Returns the unit that has started Podman, if systemd has restarted that by itself.
pub(crate) fn restarting(is_rootless: bool) -> Option<RestartingUnit> {
    let name = env::var(UNIT_ENV).ok()?;
    let manager = if is_rootless { "--user" } else { "--system" };
    let properties = "--property=NRestarts,Restart,RestartUSec,RestartUSecNext";
    // The container starts only after this, so a systemd that does not respond gets one second.
    let output = Command::new("timeout").args(["1", "systemctl", manager, "show", properties, "--", &name]).output();
    parse(name, &String::from_utf8_lossy(&output.ok()?.stdout))
}

fn parse(name: String, properties: &str) -> Option<RestartingUnit> {
    let property = |key: &str| properties.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    // A start by hand or by a timer resets this count.
    if property("NRestarts")? == "0" {
        return None;
    }

    let unit = RestartingUnit { name, delay: property("RestartUSec")?.to_owned() };
    let unit = match property("Restart")? {
        "on-success" => return None,
        "always" if unit.parsed_delay()? >= JOB_DELAY => return None,
        // Since systemd 254, the delay can grow with each restart.
        _ => RestartingUnit { delay: property("RestartUSecNext").unwrap_or(&unit.delay).to_owned(), ..unit },
    };
    (unit.parsed_delay()? <= MAX_DELAY).then_some(unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_automatic_restart_of_a_service_counts() {
        for (properties, milliseconds) in [
            ("NRestarts=3 Restart=on-failure RestartUSec=15s", Some(15_000)),
            ("NRestarts=3 Restart=on-failure RestartUSec=1min_30s", Some(90_000)),
            ("NRestarts=3 Restart=always RestartUSec=100ms", Some(100)),
            ("NRestarts=3 Restart=always RestartUSec=1.500000s", Some(1500)),
            ("NRestarts=3 Restart=always RestartUSec=0", Some(0)),
            ("NRestarts=3 Restart=always RestartUSec=1s RestartUSecNext=2min", Some(120_000)),
            ("NRestarts=3 Restart=always RestartUSec=1min", None),
            ("NRestarts=3 Restart=on-failure RestartUSec=30min", None),
            ("NRestarts=3 Restart=on-success RestartUSec=15s", None),
            ("NRestarts=0 Restart=on-failure RestartUSec=15s", None),
            ("", None),
        ] {
            let unit = parse("shop.service".into(), &properties.replace(' ', "\n").replace('_', " "));
            assert_eq!(unit.map(|unit| unit.parsed_delay().unwrap().as_millis()), milliseconds, "{properties}");
        }
    }
}
