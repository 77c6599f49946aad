//! Parsing and validation of user-supplied network definitions.

mod dhcp;
mod floating;
mod overlay;
#[cfg(test)]
mod tests;
mod via;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::bandwidth::{Bandwidth, Limit};
use crate::network::{Advertise, BroadcastQueue, Settings};
use crate::option::{DriverOption, Given, Protection};
use crate::{Driver, DriverKind, Error, IpvlanFlag, MacvlanMode, Name, NameKind, Parent, Subnet, Vni, option, subnet};

/// The number of times that Docker announces a new address.
const DOCKER_ANNOUNCEMENTS: u32 = 3;

/// The smallest MTU, in bytes, at which an interface has IPv6 (RFC 8200 section 5).
pub const MIN_IPV6_MTU: u32 = 1280;

/// A network definition. The fields correspond to the flags of `trunkline network create`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct NetworkSpec {
    /// Network name. Must not be empty.
    pub name: String,
    /// `macvlan` (the default), `ipvlan` or `overlay`.
    pub driver: String,
    /// Subnets in CIDR notation.
    pub subnets: Vec<String>,
    /// Whether to give endpoints no IP addresses, instead of using the parent interface's subnet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_subnet: bool,
    /// Gateway IP addresses, at most one per subnet.
    pub gateways: Vec<String>,
    /// Ranges for dynamic allocation, in CIDR notation or as `FIRST-LAST`. Each must be inside a subnet, and a
    /// subnet can have several.
    pub ip_ranges: Vec<String>,
    /// IP addresses to exclude from allocation, keyed by a descriptive name.
    pub aux_addresses: BTreeMap<String, String>,
    /// Whether to enable IPv6. Implied by an IPv6 subnet.
    pub ipv6: bool,
    /// Whether the network is internal (has no default route).
    pub internal: bool,
    /// User-defined labels.
    pub labels: BTreeMap<String, String>,
    /// Driver options, as for `-o`. For example, `{"parent": "eth0"}`.
    pub options: BTreeMap<String, String>,
}

/// A parsed network definition that has passed all checks that do not depend on the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resolved {
    /// Network name.
    pub name: Name,
    /// Settings, with defaults applied.
    pub settings: Settings,
    /// Requested parent interface.
    pub parent: Parent,
    /// Requested VNI. Overlay networks only.
    pub vni: Option<Vni>,
    /// The value of the `encrypted` option. `None` leaves the choice to the cluster's default or an existing network.
    pub encrypted: Option<bool>,
    /// Explicitly specified subnets.
    pub subnets: Vec<Subnet>,
    /// Whether to allocate a default IPv6 subnet, because IPv6 is enabled without a subnet or `accept_ra`.
    pub default_ipv6: bool,
    /// Whether to allocate a default IPv4 subnet, because no subnet was specified.
    ///
    /// Always false for macvlan and ipvlan networks that have a parent interface.
    pub default_ipv4: bool,
    /// Warnings to show to the user.
    pub warnings: Vec<String>,
}

impl Resolved {
    /// Returns whether the IPv4 subnet must be learned from the LAN's DHCP server.
    pub fn learns_ipv4(&self) -> bool {
        self.settings.dhcp && self.subnets.iter().all(Subnet::is_ipv6)
    }
}

impl NetworkSpec {
    /// Parses and validates the definition.
    ///
    /// # Errors
    /// Returns the first invalid value or conflict between options.
    pub fn resolve(&self) -> Result<Resolved, Error> {
        let name = Name::new(NameKind::Network, &self.name)?;
        let kind = if self.driver.is_empty() { DriverKind::Macvlan } else { self.driver.parse()? };
        let (options, mut warnings) = option::normalize(kind, &self.options)?;
        Protection { driver: kind, internal: self.internal, options: &self.options }.require(&self.options)?;
        let given = &Given(options);

        let parent = Parent::parse(
            given.get(option::PARENT),
            given.get(option::VLAN),
            given.get(option::VLAN_PROTOCOL),
            given.get(option::LINK),
        )?;
        reject_loopback(kind, &parent)?;
        let mut settings = self.settings(kind, given, &parent)?;
        self.check_settings(&settings, given, &parent)?;
        if given.get(option::DHCP_SERVERS).is_some_and(|servers| !servers.is_empty()) && !settings.dhcp {
            warnings.push("ignoring option dhcp_servers, which applies only with -o dhcp=true".into());
        }

        let vni = overlay::vni(given.get(option::VXLANID_LIST), &mut warnings)?;
        let onlink = given.flag(option::ONLINK)?;
        let mut subnets =
            subnet::consolidate(&self.subnets, &self.gateways, &self.ip_ranges, &self.aux_addresses, onlink)?;
        self.check_addressing(&settings, &parent, &subnets)?;
        if settings.driver.is_overlay() {
            resolve_overlay(&mut settings, &parent, vni, &mut subnets)?;
        } else {
            // Docker reserves a gateway in each subnet of a plugin, so its users have no other way to ask for none.
            if self.labels.contains_key(&crate::Runtime::Docker.network_label()) {
                for subnet in &mut subnets {
                    subnet.resolve_no_gateway();
                }
            }
            warnings.extend(lan_warnings(&settings, &parent, &subnets));
        }

        check_dns(&settings, &parent, &subnets)?;
        if !subnets.is_empty() {
            // Otherwise, the engine checks them after it has chosen the subnets.
            settings.check_floating_ips(&subnets)?;
            settings.check_via(&subnets)?;
        }

        // A default subnet would not match an existing LAN, so only isolated networks get one.
        let isolated = parent == Parent::None || settings.driver.is_overlay();
        if self.no_subnet && (isolated || settings.dhcp || !subnets.is_empty()) {
            return Err(Error::Options(
                "--no-subnet requires a macvlan or ipvlan network with a parent, and without --subnet or DHCP".into(),
            ));
        }

        Ok(Resolved {
            default_ipv4: subnets.is_empty() && isolated,
            default_ipv6: self.ipv6 && !settings.accept_ra && !subnets.iter().any(Subnet::is_ipv6),
            encrypted: if given.get(option::ENCRYPTED).is_some() { Some(settings.encrypted) } else { None },
            name,
            settings,
            parent,
            vni,
            subnets,
            warnings,
        })
    }

    /// Rejects conflicts between settings that do not involve the subnets.
    fn check_settings(&self, settings: &Settings, given: &Given, parent: &Parent) -> Result<(), Error> {
        via::check(settings)?;
        check_export_routes(settings, parent)?;
        if settings.guard && (self.no_subnet || !settings.supports_guard()) {
            return Err(Error::Options(
                "option guard requires a subnet, and macvlan_mode=bridge, private or vepa".into(),
            ));
        }

        floating::check(settings, given.get(option::MULTICAST))
    }

    /// Rejects settings under which DHCP or IPv6 would not work.
    fn check_addressing(&self, settings: &Settings, parent: &Parent, subnets: &[Subnet]) -> Result<(), Error> {
        if settings.dhcp {
            check_dhcp(settings, parent, subnets)?;
        }

        let has_ipv6 = self.ipv6 || subnets.iter().any(Subnet::is_ipv6);
        if has_ipv6 && settings.mtu.is_some_and(|mtu| mtu < MIN_IPV6_MTU) {
            return Err(Error::Options(format!("IPv6 requires an MTU of at least {MIN_IPV6_MTU}")));
        }
        Ok(())
    }

    fn settings(&self, kind: DriverKind, given: &Given, parent: &Parent) -> Result<Settings, Error> {
        let driver = match kind {
            DriverKind::Macvlan => Driver::Macvlan { mode: given.choice(option::MACVLAN_MODE)? },
            DriverKind::Ipvlan => {
                Driver::Ipvlan { mode: given.choice(option::IPVLAN_MODE)?, flag: given.choice(option::IPVLAN_FLAG)? }
            }
            DriverKind::Overlay => overlay::driver(given)?,
        };

        let host_access = given.flag(option::HOST_ACCESS)?;
        if host_access && !driver.is_overlay() {
            check_lan_host_access(driver, parent)?;
        }

        // Announcements are unnecessary when neighbor tables are populated from the store.
        let default_count = if driver.has_stored_peers() { 0 } else { DOCKER_ANNOUNCEMENTS };
        let advertise = Advertise {
            count: given.optional_number(option::ADVERTISE_ADDR_NMSGS)?.unwrap_or(default_count),
            interval_ms: given.number(option::ADVERTISE_ADDR_MS)?,
        };

        let floating_ips = floating::addresses(given)?;
        // VRRP and the announcements of a floating IP must reach every host.
        let has_floating_ips = !floating_ips.is_empty();
        let dhcp = given.flag(option::DHCP)?;
        let mdns = given.flag(option::MDNS)?;

        Ok(Settings {
            driver,
            // Docker, Podman and CNI all use 0 for the default MTU.
            mtu: if given.get(option::MTU) == Some("0") { None } else { given.optional_number(option::MTU)? },
            mac: given.choice(option::MAC)?,
            host_access,
            advertise,
            accept_ra: given.flag(option::ACCEPT_RA)?,
            dad: given.flag(option::DAD)?,
            internal: self.internal,
            probe: given.flag(option::PROBE)?,
            dhcp,
            dhcp_client: dhcp::settings(dhcp, given)?,
            dns: given.optional_flag(option::DNS)?.unwrap_or(mdns || driver.has_stored_peers()),
            mdns,
            failover: given.flag(option::FAILOVER)?,
            floating_ips,
            routers: overlay::routers(given)?,
            via: given.list(option::VIA, "an IP address without a prefix, such as 10.9.0.254", |ip| ip.parse().ok())?,
            multicast: given.flag(option::MULTICAST)? || (has_floating_ips && driver.has_stored_peers()),
            multicast_route: given.flag(option::MULTICAST_ROUTE)?,
            broadcast_queue: broadcast_queue(given)?,
            bandwidth: bandwidth(driver, given)?,
            encrypted: given.flag(option::ENCRYPTED)?,
            export_routes: given.flag(option::EXPORT_ROUTES)?,
            guard: given.flag(option::GUARD)?,
        })
    }
}

/// Validates an overlay, and adds its default gateways and implied routers.
fn resolve_overlay(
    settings: &mut Settings,
    parent: &Parent,
    vni: Option<Vni>,
    subnets: &mut [Subnet],
) -> Result<(), Error> {
    overlay::check(settings, parent, vni)?;
    overlay::check_multicast(settings)?;
    overlay::check_routers(&settings.routers, subnets)?;

    for subnet in subnets {
        // Overlay gateways are assigned to each host's bridge, so they must be inside the subnet.
        if let Some(gateway) = subnet.gateway
            && !subnet.prefix.contains(&gateway)
        {
            return Err(Error::NoMatchingSubnet { what: "gateway", value: gateway.to_string() });
        }
        if settings.driver.has_stored_peers() {
            subnet.assign_default_gateway();
        }
    }

    settings.routers.extend(settings.via.iter().copied().map(ipnet::IpNet::from));
    Ok(())
}

/// Returns warnings about macvlan and ipvlan settings that may not do what the user expects.
fn lan_warnings(settings: &Settings, parent: &Parent, subnets: &[Subnet]) -> Vec<String> {
    let mut warnings = Vec::new();
    if settings.driver == (Driver::Macvlan { mode: MacvlanMode::Source }) {
        warnings.push(
            "in source mode, a container receives traffic only from the MAC addresses on its allowlist; hint: run \
             `ip link set eth0 type macvlan macaddr add MAC` in its network namespace"
                .into(),
        );
    }

    let has_gateway = subnets.iter().any(|subnet| subnet.gateway.is_some());
    let is_internal = settings.internal || *parent == Parent::None;
    if has_gateway && settings.driver.is_routed() {
        warnings.push(
            "gateways are ignored in ipvlan l3 and l3s modes because the default route points directly at the \
             interface"
                .into(),
        );
    } else if has_gateway && is_internal && settings.via.is_empty() {
        warnings.push(
            "the network is internal, so its gateway addresses are reserved but containers get no default route".into(),
        );
    }
    warnings
}

/// Rejects the `host_access` option if the host could not reach the endpoints through a sibling interface.
fn check_lan_host_access(driver: Driver, parent: &Parent) -> Result<(), Error> {
    if driver != (Driver::Macvlan { mode: MacvlanMode::Bridge }) {
        return Err(Error::Options(
            "option host_access requires macvlan_mode=bridge because other modes block direct traffic between \
             interfaces on the same parent"
                .into(),
        ));
    }
    if *parent == Parent::None {
        return Err(Error::Options("option host_access requires a parent interface; hint: add -o parent=auto".into()));
    }
    Ok(())
}

fn bandwidth(driver: Driver, given: &Given) -> Result<Bandwidth, Error> {
    let limit = |option: DriverOption| Limit::from_option(option.key, given.get(option).unwrap_or_default());
    let limits = Bandwidth { ingress: limit(option::INGRESS_RATE)?, egress: limit(option::EGRESS_RATE)? };
    limits.check(driver)?;
    Ok(limits.effective(Bandwidth::default()))
}

fn broadcast_queue(given: &Given) -> Result<Option<BroadcastQueue>, Error> {
    let cutoff = match given.get(option::BCLIM) {
        Some(text) => Some(text.parse().map_err(|_| option::BCLIM.invalid(text, "a 32-bit integer"))?),
        None => None,
    };
    let length = given.optional_number(option::BCQUEUELEN)?;
    if cutoff.is_none() && length.is_none() {
        return Ok(None);
    }
    Ok(Some(BroadcastQueue { cutoff, length }))
}

/// Rejects settings that are incompatible with DHCP.
fn check_dhcp(settings: &Settings, parent: &Parent, subnets: &[Subnet]) -> Result<(), Error> {
    let problem = if *parent == Parent::None {
        "option dhcp requires a parent interface; hint: add -o parent=auto"
    } else if settings.driver.is_routed() {
        "option dhcp requires ipvlan_mode=l2 because the l3 and l3s modes do not carry DHCP broadcasts"
    } else if settings.host_access && !settings.floating_ips.is_empty() {
        "options host_access and floating_ips cannot be combined with dhcp because the host needs an address of \
         its own to find a floating IP; hint: use a network with an --ip-range"
    } else if subnets.iter().any(|subnet| !subnet.is_ipv6() && !subnet.ranges.is_empty()) {
        "option dhcp cannot be combined with an IPv4 --ip-range because the DHCP server assigns the addresses"
    } else {
        return Ok(());
    };
    Err(Error::Options(problem.into()))
}

/// Rejects the `export_routes` option unless other machines reach the endpoints through their host's address.
fn check_export_routes(settings: &Settings, parent: &Parent) -> Result<(), Error> {
    if !settings.export_routes {
        return Ok(());
    }

    let needed = if !settings.driver.is_routed() {
        "ipvlan_mode=l3 or l3s because containers in l2 mode are on the LAN itself"
    } else if *parent == Parent::None {
        "a parent interface; hint: add -o parent=auto"
    } else if settings.internal {
        "a default route for the containers' replies; hint: remove --internal"
    } else {
        return Ok(());
    };
    Err(Error::Options(format!("option export_routes requires {needed}")))
}

/// Rejects the `dns` and `mdns` options if endpoints cannot reach the DNS server or their addresses would be unknown.
///
/// The server listens on a sibling interface on a LAN, and on the gateway addresses in an overlay.
fn check_dns(settings: &Settings, parent: &Parent, subnets: &[Subnet]) -> Result<(), Error> {
    let option = if settings.mdns { "mdns" } else { "dns" };
    let reject = |reason: &str| Err(Error::Options(format!("option {option} requires {reason}")));
    if settings.mdns && !settings.dns {
        return reject("the DNS server; hint: remove dns=false, or set mdns=false");
    }
    if settings.mdns && settings.driver.is_routed() {
        return reject("ipvlan_mode=l2 because the l3 and l3s modes do not carry multicast");
    }
    if !settings.dns || settings.driver.has_stored_peers() {
        return Ok(());
    }

    match settings.driver {
        Driver::Macvlan { mode: MacvlanMode::Bridge } | Driver::Ipvlan { flag: IpvlanFlag::Bridge, .. } => {
            let automatic = settings.dhcp || (subnets.is_empty() && *parent == Parent::None);
            if automatic || !subnets.is_empty() { Ok(()) } else { reject("a subnet; hint: add --subnet CIDR") }
        }
        Driver::Macvlan { .. } => reject("macvlan_mode=bridge so that containers can reach the DNS server"),
        Driver::Ipvlan { .. } => reject("ipvlan_flag=bridge so that containers can reach the DNS server"),
        Driver::Overlay { .. } => {
            reject("an overlay that discovers its peers through the store; hint: remove the remote or group option")
        }
    }
}

/// Rejects a loopback parent. Checking the name is enough because it is `lo` in every namespace.
fn reject_loopback(kind: DriverKind, parent: &Parent) -> Result<(), Error> {
    if parent.base().is_some_and(|base| base.as_str() == "lo") {
        return Err(Error::LoopbackParent { driver: kind.to_string() });
    }
    Ok(())
}
