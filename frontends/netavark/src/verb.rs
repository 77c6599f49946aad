//! The netavark plugin commands. Each is idempotent, because it may be repeated after a crash.

use std::net::IpAddr;
use std::path::Path;

use api::{Client, ClientError, call};
use model::request::{ConnectRequest, DisconnectRequest, EndpointSpec, Target};
use model::view::{EndpointView, NetworkView};
use model::{DriverKind, NetworkSpec, Owner, Runtime};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::document::{Attachment, Network, Status};
use crate::rootless::Pause;
use crate::spec::{self, DHCP, GATEWAY, IPAM_DRIVER, NO_GATEWAY, NO_IPAM, NetworkTarget};
use crate::{API_VERSION, Error, ancestry, creation, unit};

const NOT_FOUND: Option<u16> = Some(404);
const CONFLICT: Option<u16> = Some(409);

/// A plugin instance for one network driver.
#[derive(Debug, Clone, Copy)]
pub struct Plugin<'a> {
    /// The driver that this instance implements.
    pub driver: DriverKind,
    /// The daemon's socket.
    pub socket: &'a Path,
    /// Podman's pause process, if it runs without root.
    pub rootless: Option<Pause>,
}

/// Returns the `info` response, which contains the plugin and API versions.
pub fn info() -> Value {
    json!({ "version": env!("CARGO_PKG_VERSION"), "api_version": API_VERSION })
}

/// Parses the JSON input of the command `verb`.
///
/// # Errors
/// Returns [`Error::Input`] if the input is malformed.
pub fn read<T: DeserializeOwned>(verb: &'static str, input: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(input).map_err(|error| Error::Input { verb, reason: error.to_string() })
}

impl Plugin<'_> {
    /// Creates, updates or looks up the Trunkline network and returns the definition for Podman to store.
    ///
    /// # Errors
    /// Fails if the network cannot be created, or if it exists with different settings and cannot be updated.
    pub fn create(&self, input: &[u8]) -> Result<Value, Error> {
        let mut document: Map<String, Value> = read("create", input)?;
        let mut network: Network = read("create", input)?;
        creation::prepare(self.driver, &mut network)?;
        document.insert("options".into(), json!(network.options));
        let target = self.target(&network)?;

        let mut daemon = self.connect()?;
        let mut found = match &target {
            NetworkTarget::Defined(definition) => define_network(&mut daemon, definition)?,
            NetworkTarget::Bound { name, internal } => {
                let found = daemon.send(&call::network(name))?;
                if let Some(other) = self.mismatch_hint(&network, *internal, &found) {
                    let reason = format!("cannot change the settings of existing network {name}; hint: {other}");
                    return Err(Error::Unsupported { name: network.name, reason });
                }
                found
            }
        };

        // Podman passes its copy back at every start, where a learned subnet would count as the user's choice.
        found.subnets.retain(|used| !used.subnet.learned);
        Ok(resolved_document(document, &found))
    }

    fn connect(&self) -> Result<Client, Error> {
        match self.rootless {
            Some(pause) => pause.connect(self.socket),
            None => Ok(Client::connect(self.socket)?),
        }
    }

    fn target(&self, network: &Network) -> Result<NetworkTarget, Error> {
        let target = spec::network(self.driver, network)?;
        if self.rootless.is_some() && target.definition().is_some() {
            let reason = "rootless Podman cannot define networks; hint: join a granted one with only -o network=NAME";
            return Err(Error::Unsupported { name: network.name.clone(), reason: reason.into() });
        }
        Ok(target)
    }

    /// Compares Podman's settings with an existing network and returns a hint for fixing the first mismatch.
    fn mismatch_hint(&self, network: &Network, internal: bool, found: &NetworkView) -> Option<String> {
        if found.driver != self.driver {
            return Some(format!("use -d {}", spec::file_name(found.driver)));
        }
        if internal && !found.internal {
            return Some("remove --internal".into());
        }
        if creation::disables_dns(network) && found.settings.dns {
            return Some("remove --disable-dns".into());
        }

        for given in network.subnets.iter().flatten() {
            let prefix = given.subnet.trunc();
            if !found.subnets.iter().any(|used| used.subnet.prefix == prefix) {
                return Some(format!("remove --subnet {prefix}"));
            }
        }
        None
    }

    /// Attaches the network namespace at `path`. Recreates a network defined by Podman if it is missing.
    ///
    /// # Errors
    /// Fails if the input is invalid or the request to the daemon fails.
    pub fn setup(&self, path: &Path, input: &[u8]) -> Result<Status, Error> {
        let mut attachment: Attachment = read("setup", input)?;
        spec::remove_invented_gateways(&mut attachment.network);
        // Rootless Podman publishes ports on the host itself, with the user's privileges.
        if self.rootless.is_some() && self.driver == DriverKind::Overlay {
            attachment.port_mappings = None;
        }

        let target = self.target(&attachment.network)?;
        let request = ConnectRequest {
            target: Target::Path(self.rootless.map_or_else(|| path.to_owned(), |pause| pause.path(path))),
            endpoint: EndpointSpec {
                is_restart: ancestry::is_cleanup(),
                restarting_unit: unit::restarting(self.rootless.is_some()),
                ..spec::endpoint(&attachment)?
            },
            define: target.definition().cloned(),
        };
        let mut daemon = self.connect()?;
        let endpoint = attach(&mut daemon, target.name(), &request)?;

        let has_ports = attachment.port_mappings.as_ref().is_some_and(|mappings| !mappings.is_empty());
        if has_ports && !spec::publishes(&attachment.network) {
            let name = &attachment.network.name;
            eprintln!("warning: network {name}: published ports have no effect: the network is internal");
        }
        let mut added = attachment.network.network_dns_servers.iter().flatten();
        if !endpoint.name_servers.is_empty()
            && let Some(server) = added.find(|server| !endpoint.name_servers.contains(server))
        {
            eprintln!("warning: {}", model::dns::replaced_server_warning(&attachment.network.name, *server));
        }
        Ok(spec::status(&attachment, &endpoint))
    }

    /// Detaches a container. Succeeds if the endpoint, its namespace or the network no longer exists.
    ///
    /// # Errors
    /// Fails if the input is invalid or the request to the daemon fails. The endpoint may then remain until the daemon
    /// detects that its namespace was deleted.
    pub fn teardown(&self, input: &[u8]) -> Result<(), Error> {
        let attachment: Attachment = read("teardown", input)?;
        let target = self.target(&attachment.network)?;
        let mut daemon = self.connect()?;
        detach(&mut daemon, target.name(), spec::owner(&attachment))?;
        Ok(())
    }
}

/// Creates or updates the network that `definition` describes, and returns the settings for Podman to store.
fn define_network(daemon: &mut Client, definition: &NetworkSpec) -> Result<NetworkView, Error> {
    let mut spec = match daemon.send(&call::plan_network(definition)) {
        Ok(planned) => spec::with_gateways(definition, &planned.subnets),
        // Planning fails if the network exists. The next request reports any other error.
        Err(_) => definition.clone(),
    };
    spec.labels.insert(Runtime::Podman.network_label(), spec.name.clone());

    let defined = daemon.send(&call::define_network(&spec))?;
    for warning in &defined.warnings {
        eprintln!("warning: {warning}");
    }

    let mut network = daemon.send(&call::network(defined.id.as_str()))?;
    let Ok(resolved) = definition.resolve() else { return Ok(network) };

    // Keep the user's values. A mix of these and the values of a later update would look like a new definition.
    if resolved.learns_ipv4() {
        network.subnets.retain(|used| used.subnet.is_ipv6());
    }
    for given in resolved.subnets {
        if let Some(used) = network.subnets.iter_mut().find(|used| used.subnet.prefix == given.prefix) {
            used.subnet = model::Subnet { gateway: given.gateway.or(used.subnet.gateway), ..given };
        }
    }
    Ok(network)
}

fn attach(daemon: &mut Client, name: &str, request: &ConnectRequest) -> Result<EndpointView, Error> {
    let conflict = match daemon.send(&call::connect(name, request)) {
        Err(error) if error.status() == CONFLICT => error,
        done => return Ok(done?),
    };

    // An interrupted setup may have left an endpoint behind. Replace it, because the same path may now refer to a
    // different namespace. The container gets its addresses back, as after a restart.
    let Some(owner) = request.endpoint.owner.clone() else { return Err(conflict.into()) };
    let endpoints = daemon.send(&call::network(name)).map(|network| network.endpoints).unwrap_or_default();
    if !endpoints.iter().any(|endpoint| endpoint.owner.as_ref() == Some(&owner)) {
        return Err(conflict.into());
    }

    detach(daemon, name, owner)?;
    Ok(daemon.send(&call::connect(name, request))?)
}

/// Detaches an endpoint, succeeding if it does not exist.
fn detach(daemon: &mut Client, network: &str, owner: Owner) -> Result<(), ClientError> {
    let request = DisconnectRequest { target: Target::Owner(owner), reload_pid: ancestry::reloading_podman() };
    match daemon.send(&call::disconnect(network, &request)) {
        Err(error) if error.status() == NOT_FOUND => Ok(()),
        done => done.map(drop),
    }
}

/// Updates Podman's network definition with the resolved settings, and disables Podman's own IPAM and DNS server.
fn resolved_document(mut document: Map<String, Value>, network: &NetworkView) -> Value {
    document.retain(|_, value| !value.is_null());
    let subnets = serde_json::to_value(spec::subnets(network)).unwrap_or_default();
    document.insert("subnets".into(), subnets);

    let options = document.entry("options").or_insert_with(|| json!({})).as_object_mut();
    if let Some(gateway) = gateway_outside_subnet(network)
        && let Some(options) = options
        && !options.contains_key("network")
    {
        options.insert(GATEWAY.into(), gateway.to_string().into());
    }

    // `--ipv6` can stand for `accept_ra`, so it must stay in the definition even without an IPv6 subnet.
    let implies_accept_ra = network.settings.accept_ra && document.get("ipv6_enabled") == Some(&Value::Bool(true));
    document.insert("ipv6_enabled".into(), (network.ipv6 || implies_accept_ra).into());
    document.insert("internal".into(), network.internal.into());
    document.insert("dns_enabled".into(), false.into());

    let ipam = document.entry("ipam_options").or_insert_with(|| json!({}));
    if let Some(ipam) = ipam.as_object_mut() {
        let driver = if network.settings.dhcp {
            DHCP
        } else if network.subnets.is_empty() {
            NO_IPAM
        } else {
            IPAM_DRIVER
        };
        ipam.insert("driver".into(), driver.into());

        if network.driver == DriverKind::Overlay && !network.settings.driver.has_stored_peers() {
            let bare = network.subnets.iter().filter(|used| used.subnet.gateway.is_none());
            let prefixes: Vec<String> = bare.map(|used| used.subnet.prefix.to_string()).collect();
            ipam.insert(NO_GATEWAY.into(), prefixes.join(",").into());
        }
    }
    Value::Object(document)
}

/// Returns the first gateway that is not within its own subnet.
fn gateway_outside_subnet(network: &NetworkView) -> Option<IpAddr> {
    for used in &network.subnets {
        if let Some(gateway) = used.subnet.gateway
            && !used.subnet.prefix.contains(&gateway)
        {
            return Some(gateway);
        }
    }
    None
}

/// Builds netavark's error object, replacing any control characters that came from the input.
pub fn failure(error: &Error) -> Value {
    json!({ "error": error.code().annotate(&error.to_string()).replace(char::is_control, " ") })
}

/// Serializes a response as JSON.
///
/// # Errors
/// Fails if serialization fails, which is not expected for the plugin's response types.
pub fn write(document: &impl Serialize) -> Result<String, Error> {
    serde_json::to_string(document)
        .map_err(|error| Error::Process { operation: "write the response", source: error.into() })
}
