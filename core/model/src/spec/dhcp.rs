//! Parsing of the DHCP client's options.

use crate::option::{DHCP_ROUTES, DHCP_SERVERS, DHCP_TIMEOUT, Given, VENDOR_CLASS};
use crate::{DhcpSettings, Error, VendorClass};

/// Parses the options of the DHCP client. Fails if one tunes the client although DHCP is not `enabled`.
pub(super) fn settings(enabled: bool, given: &Given) -> Result<DhcpSettings, Error> {
    let mut settings = DhcpSettings {
        servers: given.list(DHCP_SERVERS, "IPv4 addresses, separated by commas", |text| text.parse().ok())?,
        routes: given.flag(DHCP_ROUTES)?,
        timeout: given.number(DHCP_TIMEOUT)?,
        vendor_class: VendorClass::from_option(given.get(VENDOR_CLASS).unwrap_or_default())?,
    };
    if !enabled {
        // A network without DHCP takes a lease from no server, so it gives all the protection that the list asks for.
        settings.servers.clear();
    }
    if enabled || settings.is_default() {
        return Ok(settings);
    }

    for option in [DHCP_ROUTES, DHCP_TIMEOUT, VENDOR_CLASS] {
        if given.get(option).is_some() {
            return Err(Error::Options(format!("option {} requires DHCP; hint: add -o dhcp=true", option.key)));
        }
    }
    Ok(settings)
}
