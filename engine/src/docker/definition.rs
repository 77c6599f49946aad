//! Compares the definition of a Docker network with an existing network that it could join.

use std::net::IpAddr;

use ipnet::IpNet;
use model::{ErrorCode, Network, NetworkSpec, Parent, Settings, option};

use crate::Error;
use crate::context::Context;
use crate::docker::pool_owners;
use crate::networks::{define, local_parent};
use crate::registry::addresses::pools::{PendingPool, PoolId};
use crate::registry::runtime_networks;
use crate::registry::runtime_networks::{
    DEFAULT_POOLS_LABEL, DOCKER_IPAM_HINT, DOCKER_IPAM_LABEL, DOCKER_PROVISIONAL_LABEL,
};

/// Precedes each of [`Definition::chosen_gateways`] in [`DOCKER_PROVISIONAL_LABEL`].
pub(super) const CHOSEN_GATEWAY: &str = "chosen-gateway=";

/// The settings that a Docker network requests.
pub(super) struct Definition {
    pub(super) spec: NetworkSpec,
    /// The subnets in `spec` that Trunkline chose. Any subnet of the same family can take the place of one.
    pub(super) chosen: Vec<IpNet>,
    /// The gateways in `spec` that Trunkline chose. A network that is joined can have others.
    pub(super) chosen_gateways: Vec<IpAddr>,
    /// The pools that Docker was given for the subnets.
    pub(super) pools: Vec<PoolId>,
    /// Whether a DHCP server assigns the IPv4 addresses.
    pub(super) dhcp: bool,
}

impl Definition {
    /// Builds a definition. If the network uses `dhcp`, a default IPv4 pool is only a placeholder and not a subnet.
    pub(super) fn new(mut spec: NetworkSpec, pools: &[PendingPool], dhcp: bool) -> Result<Self, Error> {
        if dhcp && spec.labels.contains_key(DOCKER_IPAM_LABEL) {
            let message = "Docker's default IPAM driver cannot get addresses from a DHCP server; hint: use \
                           --ipam-driver trunkline, which is `ipam: {driver: trunkline}` in Compose";
            return Err(Error::Invalid(ErrorCode::InvalidOption, message.into()));
        }

        let defaults = pools.iter().filter(|pool| pool.is_default).map(|pool| pool.id.subnet);
        let (unused, chosen): (Vec<_>, _) = defaults.partition(|subnet| dhcp && subnet.addr().is_ipv4());
        for subnet in unused {
            remove_subnet(&mut spec, subnet);
        }
        let chosen_gateways = pools.iter().filter_map(|pool| pool.chosen_gateway).collect();
        Ok(Self { spec, chosen, chosen_gateways, pools: pools.iter().map(|pool| pool.id).collect(), dhcp })
    }

    /// Recovers the definition that a provisional network was created from.
    pub(super) fn of_provisional(network: &Network) -> Self {
        let mut network = network.clone();
        network.subnets.retain(|subnet| !subnet.learned);
        if network.labels.get(DOCKER_PROVISIONAL_LABEL).is_none_or(|given| !given.contains(option::ENCRYPTED.key)) {
            // The option came from the cluster's default, which does not apply to a network that already exists.
            network.options.remove(option::ENCRYPTED.key);
        }

        // Each host reserves its own addresses on the parent interface, under that interface's name.
        let aux = network
            .subnets
            .iter()
            .flat_map(|subnet| &subnet.aux)
            .filter(|(name, _)| network.parent.as_ref().is_none_or(|parent| !name.starts_with(parent.as_str())));
        let aux_addresses = aux.map(|(name, address)| (name.clone(), address.to_string())).collect();

        let given = runtime_networks::listed_pools(&network, DOCKER_PROVISIONAL_LABEL);
        let subnets = network.subnets.iter().map(|subnet| subnet.prefix);
        let words = network.labels.get(DOCKER_PROVISIONAL_LABEL).into_iter().flat_map(|label| label.split(' '));
        Self {
            spec: NetworkSpec { aux_addresses, labels: network.labels.clone(), ..model::update::spec_of(&network) },
            chosen: subnets.filter(|prefix| given.iter().all(|pool| pool.subnet != *prefix)).collect(),
            chosen_gateways: words.filter_map(|word| word.strip_prefix(CHOSEN_GATEWAY)?.parse().ok()).collect(),
            pools: runtime_networks::listed_pools(&network, DEFAULT_POOLS_LABEL),
            dhcp: network.settings.dhcp,
        }
    }

    pub(super) fn subnets(&self) -> impl Iterator<Item = IpNet> {
        self.spec.subnets.iter().filter_map(|subnet| subnet.parse().ok())
    }

    /// Returns the subnets that the user specified.
    pub(super) fn given_subnets(&self) -> impl Iterator<Item = IpNet> {
        self.subnets().filter(|subnet| !self.chosen.contains(subnet))
    }

    /// Returns the pools of the subnets that the user specified.
    pub(super) fn given_pools(&self) -> impl Iterator<Item = PoolId> {
        let given = self.pools.iter().filter(|pool| !self.chosen.contains(&pool.subnet));
        given.map(PoolId::unnumbered)
    }

    /// Returns the gateways that Trunkline did not choose.
    fn given_gateways(&self) -> impl Iterator<Item = IpAddr> {
        let gateways = self.spec.gateways.iter().filter_map(|gateway| gateway.parse().ok());
        gateways.filter(|gateway| !self.chosen_gateways.contains(gateway))
    }

    pub(super) fn uses_docker_ipam(&self) -> bool {
        self.spec.labels.contains_key(DOCKER_IPAM_LABEL)
    }

    pub(super) fn has_guard(&self) -> bool {
        self.spec.driver == "macvlan" && option::effective(&self.spec.options).contains_key(option::GUARD.key)
    }

    /// Rejects a `network` without the guard that the definition asks for. This precedes the other comparisons, whose
    /// hints advise using that network as it is.
    fn check_guard(&self, network: &Network) -> Result<(), Error> {
        if !self.has_guard() || network.settings.guard {
            return Ok(());
        }

        let message = format!(
            "cannot use network {}, because it lacks the option guard; hint: create a separate network, with another \
             name and its own --ip-range",
            network.name
        );
        Err(Error::Conflict(ErrorCode::NetworkMismatch, message))
    }

    /// Returns the pools that Docker will name in its requests although `network` does not have them.
    pub(super) fn placeholders(&self, network: &Network) -> Vec<PoolId> {
        let own: Vec<PoolId> = network.subnets.iter().flat_map(|subnet| PoolId::all_of(network, subnet)).collect();
        self.pools.iter().filter(|pool| !own.contains(pool)).copied().collect()
    }

    /// Checks that the Docker network can join `network` by name. Returns the definition, completed with the values
    /// that it leaves open.
    pub(super) fn check_join(&self, cx: &Context, network: &Network) -> Result<NetworkSpec, Error> {
        self.check_guard(network)?;
        self.check_ipam(network)?;
        self.check_settings(&network.settings)?;

        let mut spec = NetworkSpec { name: network.name.to_string(), ..self.spec.clone() };
        spec.gateways = self.given_gateways().map(|gateway| gateway.to_string()).collect();
        let is_open = spec.subnets.is_empty() && network.settings.driver.is_overlay();
        let mut open = network.subnets.iter().filter(|subnet| is_open && !subnet.is_ipv6()).collect::<Vec<_>>();
        for chosen in &self.chosen {
            let family: Vec<_> = network.subnets.iter().filter(|s| s.is_ipv6() == chosen.addr().is_ipv6()).collect();
            if !family.is_empty() {
                remove_subnet(&mut spec, *chosen);
            }
            open.extend(family);
        }
        spec.subnets.extend(open.iter().map(|subnet| subnet.prefix.to_string()));

        // Docker does not reveal the ranges of its own IPAM driver.
        if self.uses_docker_ipam() {
            open.extend(network.subnets.iter().filter(|subnet| self.subnets().any(|own| own == subnet.prefix)));
            spec.ip_ranges.clear();
        }
        spec.ip_ranges.extend(open.iter().flat_map(|subnet| &subnet.ranges).map(ToString::to_string));

        define::check_joinable(cx, network, &spec)?;
        Ok(spec)
    }

    /// Checks that Docker, with this definition, would not undermine a network's `settings`.
    pub(super) fn check_settings(&self, settings: &Settings) -> Result<(), Error> {
        let problem = match settings.via.first() {
            Some(via) if self.uses_docker_ipam() => format!(
                "Docker's default IPAM driver could assign the gateway's address {via} to any container; hint: use \
                 --ipam-driver trunkline"
            ),
            Some(via) if !self.spec.internal => {
                format!("Docker would send DNS queries from the host instead of through {via}; hint: add --internal")
            }
            _ => return self.check_floating_ips(&settings.floating_ips),
        };
        Err(Error::Invalid(ErrorCode::InvalidOption, problem))
    }

    /// Rejects a floating IP that Docker's own IPAM driver could choose. The container would fail to start, and that
    /// driver would choose the same address for the next one. It does not reveal its ranges.
    fn check_floating_ips(&self, floating_ips: &[IpAddr]) -> Result<(), Error> {
        if !self.uses_docker_ipam() {
            return Ok(());
        }

        let reserved: Vec<IpAddr> =
            self.spec.aux_addresses.values().chain(&self.spec.gateways).filter_map(|text| text.parse().ok()).collect();
        let allocatable = floating_ips
            .iter()
            .find(|&address| self.subnets().any(|subnet| subnet.contains(address)) && !reserved.contains(address));
        let Some(address) = allocatable else {
            return Ok(());
        };

        let message = format!(
            "Docker's default IPAM driver could assign the floating IP {address} to a container; hint: use \
             --ipam-driver trunkline, or add --aux-address NAME={address}"
        );
        Err(Error::Invalid(ErrorCode::InvalidOption, message))
    }

    /// Rejects an overlay whose addresses Docker's own IPAM driver would assign from a subnet of its choice.
    ///
    /// That driver starts with the same address on every host, and a network driver cannot change its choice
    /// (`SetIPAddress` in libnetwork). It can work only with a subnet that the user divides among the hosts.
    fn check_ipam(&self, network: &Network) -> Result<(), Error> {
        let is_default = |subnet: IpNet| ipam::local_default_pools().iter().any(|pool| pool.has_block(&subnet));
        let is_unusable = self.uses_docker_ipam() && self.subnets().any(is_default)
            || runtime_networks::uses_docker_ipam(network)
                && network.subnets.iter().any(|subnet| is_default(subnet.prefix));
        if !is_unusable || !network.settings.driver.has_stored_peers() || self.spec.driver != "overlay" {
            return Ok(());
        }

        let message = format!(
            "cannot share overlay network {}, because Docker's default IPAM driver would assign the same addresses on \
             every host; hint: {DOCKER_IPAM_HINT}",
            network.name
        );
        Err(Error::Conflict(ErrorCode::NetworkMismatch, message))
    }

    /// Checks that the Docker network can use `network`, which it selects with `-o network`. Unlike a join by name,
    /// this accepts omitted settings.
    pub(super) fn check_selection(&self, cx: &Context, network: &Network) -> Result<(), Error> {
        let name = &network.name;
        let kind = network.settings.driver.kind();
        let requested = &self.spec.driver;
        let mismatch = |message| Err(Error::Invalid(ErrorCode::NetworkMismatch, message));
        if kind.to_string() != *requested {
            return mismatch(format!(
                "network {name} uses the {kind} driver, not {requested}; hint: use -d trunkline-{kind}"
            ));
        }
        self.check_guard(network)?;
        check_options(cx, network, &self.spec)?;
        self.check_settings(&network.settings)?;

        if let Some(subnet) = self.subnets().find(|subnet| !self.is_available(network, *subnet)) {
            let available: Vec<_> = network.subnets.iter().map(|s| s.prefix.to_string()).collect();
            // A subnet that Trunkline chose is unavailable only if the network lacks its address family.
            let hint = if !self.chosen.contains(&subnet) {
                "add --ipam-driver trunkline, and either omit --subnet or specify one of the network's subnets"
            } else if subnet.addr().is_ipv6() {
                "omit --ipv6"
            } else if available.is_empty() {
                "use --ipam-driver null"
            } else {
                "use --ipv6 with --ipv4=false, which needs Docker 28 or later"
            };
            let available = available.join(", ");
            return mismatch(format!(
                "Docker chose subnet {subnet}, but network {name} uses {available}; hint: {hint}"
            ));
        }
        if let Some(range) = self.placeholders(network).iter().find_map(|pool| pool.range) {
            return mismatch(format!("network {name} does not have the IP range {range}; hint: omit --ip-range"));
        }
        for pool in self.given_pools().filter(|pool| pool_owners::has_pool(network, pool)) {
            // The subnet's own address stands for no gateway.
            let mut gateways = self.given_gateways().filter(|it| pool.subnet.contains(it) && *it != pool.subnet.addr());
            if let Some(gateway) = gateways.find(|gateway| !runtime_networks::is_reserved(network, *gateway)) {
                return Err(other_gateway(network, gateway));
            }
        }
        if self.spec.internal && !network.settings.internal {
            return mismatch(format!("network {name} is not internal; hint: omit --internal"));
        }
        Ok(())
    }

    /// Returns whether `network` has `subnet`, or another one that can take its place.
    fn is_available(&self, network: &Network, subnet: IpNet) -> bool {
        let is_replaceable = self.chosen.contains(&subnet);
        network
            .subnets
            .iter()
            .any(|own| own.prefix == subnet || (is_replaceable && own.is_ipv6() == subnet.addr().is_ipv6()))
    }
}

/// Returns the error for a Docker network that wants to use `network` with the gateway `address`.
pub(super) fn other_gateway(network: &Network, address: IpAddr) -> Error {
    let configured = network.subnet_of(address).and_then(|subnet| subnet.gateway);
    let configured = configured.map_or_else(|| "none".into(), |gateway| gateway.to_string());
    let message =
        format!("the gateway of network {} is {configured}, not {address}; hint: omit --gateway", network.name);
    Error::Invalid(ErrorCode::NetworkMismatch, message)
}

/// Removes `subnet` and its gateway from `spec`.
pub(super) fn remove_subnet(spec: &mut NetworkSpec, subnet: IpNet) {
    spec.subnets.retain(|own| *own != subnet.to_string());
    spec.gateways.retain(|gateway| !gateway.parse::<IpAddr>().is_ok_and(|gateway| subnet.contains(&gateway)));
}

/// Rejects driver options that differ from those of the existing `network`, because they would have no effect.
fn check_options(cx: &Context, network: &Network, spec: &NetworkSpec) -> Result<(), Error> {
    let kind = network.settings.driver.kind();
    option::Protection::of(network).require(&spec.options)?;
    let (mut requested, _) = option::normalize(kind, &spec.options)?;
    let (mut configured, _) = option::normalize(kind, &network.options)?;
    configured.insert("dns", network.settings.dns.to_string());

    // The parent is a setting of each host.
    let parent = Parent::from_options(&spec.options);
    if parent != Parent::None {
        configured.remove(option::PARENT.key);
        if local_parent::accepts(cx, network, &parent) {
            requested.remove(option::PARENT.key);
        }
    }

    let differing = option::TABLE.iter().filter(|known| !known.is_ignored_by(&network.settings)).find(|known| {
        let Some(value) = requested.get(known.key) else { return false };
        let current = configured.get(known.key).map(String::as_str).or(known.default);
        current.is_none_or(|current| !known.values_match(value, current))
    });
    let Some(option::DriverOption { key, .. }) = differing else { return Ok(()) };
    let message =
        format!("option {key} differs from the setting of the existing network {}; hint: omit -o {key}", network.name);
    Err(Error::Invalid(ErrorCode::NetworkMismatch, message))
}
