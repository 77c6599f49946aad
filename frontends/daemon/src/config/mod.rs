//! The daemon's configuration. In order of precedence, settings come from flags, environment variables, a TOML file and
//! the defaults.

mod address;
mod keyring;
mod layer;
mod store;
#[cfg(test)]
mod tests;
mod wireguard;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

pub(crate) use address::GOSSIP_PORT;
pub use address::{
    Advertise, Bind, advertise as parse_advertise, bind as parse_bind, is_valid_host, listener as parse_listener,
};
use ipnet::IpNet;
pub use keyring::Keyring;
use layer::Layer;
pub use layer::{Flags, StoreFlags};
pub use store::StoreConfig;

use crate::Error;

/// The output format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One human-readable line per event.
    Text,
    /// One JSON object per event.
    Json,
}

/// The validated configuration, merged from all sources.
#[derive(Debug, Clone)]
pub struct Config {
    /// The main store, which is either shared (etcd or Consul) or embedded.
    pub store: StoreConfig,
    /// Path of the embedded database for host-local state. Without a shared store, this is also the main store.
    pub local: PathBuf,
    /// Directory for state that persists across reboots.
    pub state_dir: PathBuf,
    /// Directory for runtime state, which is cleared on reboot.
    pub run_dir: PathBuf,
    /// Path of the API socket.
    pub socket: PathBuf,
    /// Path of the read-only socket for all users. If `None`, that socket is served only if systemd passes it.
    pub public_socket: Option<PathBuf>,
    /// Output format of the log.
    pub log_format: LogFormat,
    /// This host's unique name in the cluster.
    pub host_name: String,
    /// Address or interface at which other hosts reach this host. Detected automatically if `None`.
    pub advertise: Option<Setting<Advertise>>,
    /// Listen address for gossip. Defaults to port 7946 on the advertised address.
    pub bind: Option<Setting<Bind>>,
    /// Gossip members to join. If empty, the daemon joins the hosts registered in the store.
    pub join: Vec<String>,
    /// The keys that encrypt gossip.
    pub keyring: Option<Keyring>,
    /// Additional subnets in which networks created by other hosts may assign this host a host access address.
    pub host_access: Vec<IpNet>,
    /// Whether this host joins other hosts' overlays that have host access and private subnets. If `None`, it does
    /// unless it is a client of a managed cluster.
    pub auto_host_access: Option<bool>,
    /// Settings for encrypted overlays.
    pub wireguard: engine::WireguardConfig,
    /// Whether root on other hosts may capture the packets of this host's containers.
    pub remote_capture: bool,
    /// Address pool for the overlay egress bridge.
    pub egress_pool: Option<IpNet>,
    /// ID of the routing table for exported routes.
    pub route_table: u32,
    /// TCP listen address for metrics.
    pub metrics: Option<Setting<SocketAddr>>,
    /// Maximum number of endpoints that get their own series in the metrics.
    pub metrics_endpoints: usize,
    /// Host addresses on which the DNS server also listens, for clients on this host or the LAN.
    pub dns_listen: Vec<SocketAddr>,
    /// Directory for the Docker plugin sockets. If `None`, the plugins are served only if systemd passes their sockets.
    pub docker_plugins: Option<PathBuf>,
    /// Path of the Docker API socket for looking up container and network names. `None` disables the lookups.
    pub docker_socket: Option<PathBuf>,
    /// Podman's API socket, from which labels are read.
    pub podman_socket: Option<PathBuf>,
    /// The networks that users may use with rootless Podman.
    pub rootless: Vec<model::rootless::Grant>,
}

/// A configuration value and its source, which error messages refer to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting<T> {
    /// The configured value.
    pub value: T,
    /// Source of the value: the command line, the environment or a file path.
    pub place: String,
}

const DEFAULT_STATE_DIR: &str = "/var/lib/trunkline";
/// File name of the embedded store in the state directory.
const STORE_FILE: &str = "trunkline.redb";

const COMMAND_LINE: &str = "the command line";
const ENVIRONMENT: &str = "the environment";

/// The name and settings of each configuration source, highest precedence first.
struct Layers(Vec<(String, Layer)>);

impl Layers {
    fn read(flags: &Flags, socket: Option<&Path>, environment: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        let file = flags.config.clone().or_else(|| environment("TRUNKLINE_CONFIG").map(PathBuf::from));
        let variables =
            layer::from_environment(&environment).map_err(|e| setting("variable", ENVIRONMENT, e.to_string()))?;

        let mut layers =
            vec![(COMMAND_LINE.to_owned(), layer::from_flags(flags, socket)), (ENVIRONMENT.to_owned(), variables)];
        if let Some(path) = file.filter(|path| !path.as_os_str().is_empty()) {
            let from_file = layer::from_file(&path)?;
            layers.push((path.display().to_string(), from_file));
        }
        Ok(Self(layers))
    }

    /// Returns a setting from the highest-precedence source that defines it.
    fn get<T: Clone>(&self, get: impl Fn(&Layer) -> &Option<T>) -> Option<Setting<T>> {
        self.0.iter().find_map(|(place, layer)| get(layer).clone().map(|value| Setting { value, place: place.clone() }))
    }

    fn value<T: Clone>(&self, get: impl Fn(&Layer) -> &Option<T>) -> Option<T> {
        self.get(get).map(|setting| setting.value)
    }

    /// Parses the setting `name`, if any source defines it.
    fn parse<T>(
        &self,
        name: &str,
        get: impl Fn(&Layer) -> &Option<String>,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<Setting<T>>, Error> {
        self.get(get).map(|setting| setting.parse(name, parse)).transpose()
    }

    /// Works like [`Self::parse`], but omits the source.
    fn parse_value<T>(
        &self,
        name: &str,
        get: impl Fn(&Layer) -> &Option<String>,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Error> {
        let parsed = self.parse(name, get, parse)?;
        Ok(parsed.map(|setting| setting.value))
    }

    /// Returns the setting `name`, which must refer to a readable file if any source defines it.
    fn file(&self, name: &str, get: impl Fn(&Layer) -> &Option<PathBuf>) -> Result<Option<Setting<PathBuf>>, Error> {
        match self.get(get) {
            Some(file) => Ok(Some(readable(name, file)?)),
            None => Ok(None),
        }
    }

    /// Returns the path of a socket, unless it is disabled with `none`.
    fn optional_socket(&self, get: impl Fn(&Layer) -> &Option<PathBuf>, default: PathBuf) -> Option<PathBuf> {
        let path = self.value(get).unwrap_or(default);
        (path != Path::new("none")).then_some(path)
    }
}

impl Setting<String> {
    /// Parses the value. An error includes the setting's name and source.
    fn parse<T>(self, name: &str, parse: impl FnOnce(&str) -> Result<T, String>) -> Result<Setting<T>, Error> {
        match parse(&self.value) {
            Ok(value) => Ok(Setting { value, place: self.place }),
            Err(reason) => Err(setting(name, &self.place, reason)),
        }
    }
}

/// Creates an error for the setting `name`, whose value came from `place`.
pub(crate) fn setting(name: &str, place: &str, reason: String) -> Error {
    Error::Setting { name: name.into(), place: place.into(), reason }
}

impl Config {
    /// Returns the directory in which `network migrate` keeps `NETWORK.json` for each unfinished migration. The command
    /// locks the directory while it runs.
    pub fn migrations_dir(&self) -> PathBuf {
        self.state_dir.join("migrations")
    }

    /// Loads and validates the configuration. `socket` is the global `--socket` flag, and `environment` looks up an
    /// environment variable.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or a setting is invalid. The error says where that setting came from.
    pub fn load(
        flags: &Flags,
        socket: Option<&Path>,
        environment: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, Error> {
        let layers = Layers::read(flags, socket, environment)?;
        Self::merge(&layers)
    }

    fn merge(layers: &Layers) -> Result<Self, Error> {
        let state_dir = layers.value(|l| &l.state_dir).unwrap_or_else(|| DEFAULT_STATE_DIR.into());
        let run_dir = layers.value(|l| &l.run_dir).unwrap_or_else(|| "/run/trunkline".into());
        let default_store = state_dir.join(STORE_FILE);
        let store = store::load(layers)?.unwrap_or_else(|| StoreConfig::file(default_store.clone()));

        let config = Self {
            local: store.path().map_or(default_store, Path::to_path_buf),
            store,
            socket: layers.value(|l| &l.socket).unwrap_or_else(|| run_dir.join("trunkline.sock")),
            public_socket: layers.optional_socket(|l| &l.public_socket, run_dir.join(api::PUBLIC_SOCKET)),
            log_format: layers.parse_value("log_format", |l| &l.log_format, log_format)?.unwrap_or(LogFormat::Text),
            host_name: match layers.parse_value("host_name", |l| &l.host_name, host_name)? {
                Some(name) => name,
                None => system_host_name()?,
            },
            advertise: layers.parse("advertise", |l| &l.advertise, address::advertise)?,
            bind: layers.parse("bind", |l| &l.bind, address::bind)?,
            join: parse_join(layers)?,
            keyring: read_keyring(layers)?,
            host_access: parse_host_access(layers)?,
            egress_pool: layers.parse_value("egress_pool", |l| &l.egress_pool, egress_pool)?,
            route_table: layers
                .parse_value("route_table", |l| &l.route_table, route_table)?
                .unwrap_or(engine::EngineConfig::DEFAULT_ROUTE_TABLE),
            metrics: layers.parse("metrics", |l| &l.metrics, address::listener)?,
            dns_listen: parse_dns_listen(layers)?,
            wireguard: wireguard::load(layers, &state_dir)?,
            remote_capture: layers.parse_value("remote_capture", |l| &l.remote_capture, boolean)?.unwrap_or(false),
            auto_host_access: layers.parse_value("auto_host_access", |l| &l.auto_host_access, boolean)?,
            metrics_endpoints: layers.parse_value("metrics_endpoints", |l| &l.metrics_endpoints, count)?.unwrap_or(0),
            docker_plugins: layers.value(|l| &l.docker_plugins),
            docker_socket: layers.optional_socket(|l| &l.docker_socket, "/run/docker.sock".into()),
            podman_socket: layers.optional_socket(|l| &l.podman_socket, "/run/podman/podman.sock".into()),
            rootless: layers.value(|l| &l.rootless).unwrap_or_default(),
            state_dir,
            run_dir,
        };

        if ::cluster::is_configured(&config.state_dir)
            && config.is_shared()
            && let Some(given) = layers.get(|l| &l.store)
        {
            let reason =
                "this host is in a managed cluster; hint: remove the setting and run `trunkline cluster leave`";
            return Err(setting("store", &given.place, reason.into()));
        }
        Ok(config)
    }

    /// Returns whether the store is shared with other hosts (etcd or Consul).
    pub fn is_shared(&self) -> bool {
        self.store.path().is_none()
    }
}

fn parse_host_access(layers: &Layers) -> Result<Vec<IpNet>, Error> {
    let Some(given) = layers.get(|l| &l.host_access) else { return Ok(Vec::new()) };

    let mut subnets = Vec::new();
    for text in &given.value {
        let Ok(subnet) = text.parse::<IpNet>() else {
            let reason = format!("{text:?} is not a subnet; hint: use CIDR notation, such as 192.168.5.0/24");
            return Err(setting("host_access", &given.place, reason));
        };
        subnets.push(subnet);
    }
    Ok(subnets)
}

const DNS_PORT: u16 = 53;

fn parse_dns_listen(layers: &Layers) -> Result<Vec<SocketAddr>, Error> {
    let Some(given) = layers.get(|l| &l.dns_listen) else { return Ok(Vec::new()) };
    given
        .value
        .iter()
        .map(|text| dns_address(text).map_err(|reason| setting("dns_listen", &given.place, reason)))
        .collect()
}

fn dns_address(text: &str) -> Result<SocketAddr, String> {
    let address = text.parse().or_else(|_| text.parse().map(|ip: IpAddr| SocketAddr::new(ip, DNS_PORT)));
    // A wildcard address would also cover container-facing addresses and those used by other DNS servers.
    if let Ok(address) = address
        && !address.ip().is_unspecified()
        && address.port() != 0
    {
        return Ok(address);
    }

    let hint = "use an IP address of this host, such as 192.168.1.10 or 127.0.0.1:5300";
    Err(format!("{text:?} is not a valid listen address; hint: {hint}"))
}

/// Parses an IPv4 pool that is large enough for the egress bridge and several endpoints.
fn egress_pool(text: &str) -> Result<IpNet, String> {
    match text.parse::<IpNet>() {
        Ok(pool) if pool.addr().is_ipv4() && pool.prefix_len() <= 28 => Ok(pool.trunc()),
        _ => Err(format!("{text:?} is not an IPv4 subnet of size /28 or larger, such as 100.64.0.0/16")),
    }
}

/// Parses the ID of a routing table. Rejects the tables `default`, `main` and `local`, which the host itself uses.
fn route_table(text: &str) -> Result<u32, String> {
    match text.parse::<u32>() {
        Ok(0 | 253..=255) | Err(_) => {
            Err(format!("{text:?} is not a spare routing table; hint: use a number from 1 to 252, or above 255"))
        }
        Ok(table) => Ok(table),
    }
}

fn boolean(text: &str) -> Result<bool, String> {
    match text {
        "true" | "1" => Ok(true),
        "false" | "0" => Ok(false),
        _ => Err(format!("{text:?} is not a boolean; hint: use true or false")),
    }
}

fn count(text: &str) -> Result<usize, String> {
    text.parse().map_err(|_| format!("{text:?} is not a count; hint: use a number such as 200"))
}

fn log_format(text: &str) -> Result<LogFormat, String> {
    match text {
        "text" => Ok(LogFormat::Text),
        "json" => Ok(LogFormat::Json),
        _ => Err(format!("{text:?} is not a log format; hint: use text or json")),
    }
}

/// Validates a host name, which must be usable as a command-line argument and as a gossip member name.
fn host_name(text: &str) -> Result<String, String> {
    if (1..=128).contains(&text.len()) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
        Ok(text.into())
    } else {
        Err(format!("{text:?} is not a valid host name; hint: use 1-128 letters, digits, '-', '.' or '_'"))
    }
}

/// Returns the system's hostname, or an error if it is not a valid Trunkline host name.
fn system_host_name() -> Result<String, Error> {
    let name = kernel::hostname();
    host_name(&name).map_err(|_| {
        setting("host_name", "the kernel", format!("{name:?} is not a valid host name; hint: set host_name"))
    })
}

fn parse_join(layers: &Layers) -> Result<Vec<String>, Error> {
    let Some(given) = layers.get(|l| &l.join) else { return Ok(Vec::new()) };
    if let Some(invalid) = given.value.iter().find(|address| !address::is_valid_host(address)) {
        let reason = format!("{invalid:?} is not a valid host; hint: use HOST, HOST:PORT or [IPV6]:PORT");
        return Err(setting("join", &given.place, reason));
    }
    Ok(given.value)
}

fn read_keyring(layers: &Layers) -> Result<Option<Keyring>, Error> {
    let Some(file) = layers.file("keyring", |l| &l.keyring)? else { return Ok(None) };
    let keyring = Keyring::read(&file.value).map_err(|reason| setting("keyring", &file.place, reason))?;
    Ok(Some(keyring))
}

/// Verifies that a setting refers to a readable regular file.
fn readable(name: &str, file: Setting<PathBuf>) -> Result<Setting<PathBuf>, Error> {
    if file.value.to_string_lossy().contains("-----BEGIN") {
        return Err(setting(name, &file.place, "expected the path of a file, not its contents".into()));
    }
    match std::fs::File::open(&file.value).and_then(|f| f.metadata()) {
        Ok(found) if found.is_file() => Ok(file),
        Ok(_) => Err(setting(name, &file.place, format!("{} is not a regular file", file.value.display()))),
        Err(error) => Err(setting(name, &file.place, format!("failed to read {}: {error}", file.value.display()))),
    }
}
