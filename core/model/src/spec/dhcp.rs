//! Parsing of the DHCP client's options.

use super::{boolean, number, value_error};
use crate::{DhcpSettings, Error};

const SERVERS: &str = "dhcp_servers";
const ROUTES: &str = "dhcp_routes";
const TIMEOUT: &str = "dhcp_timeout";

/// Parses the `dhcp_*` options. Fails if one differs from its default although DHCP is not `enabled`.
pub(super) fn settings<'a>(enabled: bool, get: &impl Fn(&str) -> Option<&'a str>) -> Result<DhcpSettings, Error> {
    let default = DhcpSettings::default();
    let server =
        |text: &str| text.trim().parse().map_err(|_| value_error(SERVERS, text, "IPv4 addresses, separated by commas"));
    let mut servers =
        get(SERVERS).iter().flat_map(|list| list.split(',')).map(server).collect::<Result<Vec<_>, _>>()?;
    servers.sort_unstable();
    servers.dedup();
    let settings = DhcpSettings {
        servers,
        routes: get(ROUTES).is_none() || boolean(ROUTES, get(ROUTES))?,
        timeout: number(TIMEOUT, get, 1..=3600)?.unwrap_or(default.timeout),
    };
    match [SERVERS, ROUTES, TIMEOUT].into_iter().find(|key| get(key).is_some()) {
        Some(key) if !enabled && settings != default => {
            Err(Error::Options(format!("option {key} requires DHCP; hint: add -o dhcp=true")))
        }
        _ => Ok(settings),
    }
}
