//! Reads unvalidated settings from flags, environment variables or a file.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer};

use crate::Error;

/// The flags of `trunkline daemon`, except for the global `--socket` flag.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct Flags {
    /// The store.
    #[command(flatten)]
    pub store: StoreFlags,
    /// IP address that other hosts use to reach this host, or the interface that has this address. Behind one-to-one
    /// NAT, this is the public address [env: TRUNKLINE_ADVERTISE] [default: the source address of the route to the
    /// store]
    #[arg(long, value_name = "INTERFACE|IP", help_heading = "Cluster options")]
    pub advertise: Option<String>,
    /// Listen address for gossip (TCP and UDP), which runs only with an external store [env: TRUNKLINE_BIND] [default:
    /// port 7946 on the advertised address]
    #[arg(long, value_name = "IP[:PORT]", help_heading = "Cluster options")]
    pub bind: Option<String>,
    /// Hosts to contact when joining the gossip of an external store [env: TRUNKLINE_JOIN] [default: the hosts
    /// registered in the store]
    #[arg(long, value_name = "HOST[:PORT]", num_args = 1.., value_delimiter = ',', help_heading = "Cluster options")]
    pub join: Option<Vec<String>>,
    /// File with gossip encryption keys in Serf format: a JSON array of base64 keys, primary key first. The keys do not
    /// encrypt container traffic [env: TRUNKLINE_KEYRING]
    #[arg(long, value_name = "FILE", help_heading = "Cluster options")]
    pub keyring: Option<PathBuf>,
    /// Name of this host, which must be unique in the cluster [env: TRUNKLINE_HOST_NAME] [default: the system hostname]
    #[arg(long, value_name = "NAME", help_heading = "Cluster options")]
    pub host_name: Option<String>,
    /// Additional subnets in which this host may be assigned a host access IP address. Applies to networks that other
    /// hosts created with `-o host_access=true`. Subnets that this host is already on are always allowed [env:
    /// TRUNKLINE_HOST_ACCESS]
    #[arg(long, value_name = "CIDR", num_args = 1.., value_delimiter = ',', help_heading = "Cluster options")]
    pub host_access: Option<Vec<String>>,
    /// Take an IP address on every overlay that has `-o host_access=true` and private subnets. If false, do so only on
    /// overlays that this host created or that `--host-access` allows [env: TRUNKLINE_AUTO_HOST_ACCESS] [default:
    /// false on the clients of a managed cluster, and otherwise true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = "Cluster options")]
    pub auto_host_access: Option<String>,
    /// UDP port for the WireGuard tunnel of encrypted overlays [env: TRUNKLINE_WIREGUARD_PORT] [default: 4799]
    #[arg(long, value_name = "PORT", help_heading = "Cluster options")]
    pub wireguard_port: Option<String>,
    /// Public address to which other hosts send WireGuard packets, if this host is behind one-to-one NAT or a forwarded
    /// port [env: TRUNKLINE_WIREGUARD_ENDPOINT] [default: the advertised address and the WireGuard port]
    #[arg(long, value_name = "IP[:PORT]", help_heading = "Cluster options")]
    pub wireguard_endpoint: Option<String>,
    /// Allow root on the other hosts of the cluster to capture the packets of this host's containers with `trunkline
    /// capture` [env: TRUNKLINE_REMOTE_CAPTURE] [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = "Cluster options")]
    pub remote_capture: Option<String>,
    /// IPv4 address pool for the overlay egress (NAT) bridge, /28 or larger [env: TRUNKLINE_EGRESS_POOL] [default: the
    /// last free subnet in Docker's default address pools]
    #[arg(long, value_name = "CIDR")]
    pub egress_pool: Option<String>,
    /// Kernel routing table for the routes of networks with `-o export_routes`. No policy rule should refer to it [env:
    /// TRUNKLINE_ROUTE_TABLE] [default: 242]
    #[arg(long, value_name = "NUMBER")]
    pub route_table: Option<String>,
    /// TCP listen address for Prometheus metrics. Metrics are always available on the API socket [env:
    /// TRUNKLINE_METRICS]
    #[arg(long, value_name = "IP:PORT")]
    pub metrics: Option<String>,
    /// Maximum number of containers that get their own traffic series in the metrics, oldest first. The series reveal
    /// container names to anyone who can read the metrics [env: TRUNKLINE_METRICS_ENDPOINTS] [default: 0]
    #[arg(long, value_name = "COUNT")]
    pub metrics_endpoints: Option<String>,
    /// Additional addresses on which the DNS server listens, so that this host or your LAN can resolve container names.
    /// The port defaults to 53 [env: TRUNKLINE_DNS_LISTEN]
    #[arg(long, value_name = "IP[:PORT]", num_args = 1.., value_delimiter = ',')]
    pub dns_listen: Option<Vec<String>>,
    /// Start `trunkline docker-relay` with its plugin sockets in this directory, normally `/run/docker/plugins`. The
    /// relay keeps running when the daemon stops. Not needed with the packages, which run it as a service
    /// [env: TRUNKLINE_DOCKER_PLUGINS]
    #[arg(long, value_name = "DIR")]
    pub docker_plugins: Option<PathBuf>,
    /// Path to the Docker API socket, or `none` to disable it. The daemon reads container and network names from it
    /// [env: TRUNKLINE_DOCKER_SOCKET] [default: /run/docker.sock]
    #[arg(long, value_name = "PATH")]
    pub docker_socket: Option<PathBuf>,
    /// Path to the Podman API socket, or `none` to disable it. The daemon reads labels, `--dns` flags and published
    /// ports from it [env: TRUNKLINE_PODMAN_SOCKET] [default: /run/podman/podman.sock]
    #[arg(long, value_name = "PATH")]
    pub podman_socket: Option<PathBuf>,
    /// Directory for persistent state [env: TRUNKLINE_STATE_DIR] [default: /var/lib/trunkline]
    #[arg(long, value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// Directory for runtime state, such as sockets and container logs (cleared on reboot) [env: TRUNKLINE_RUN_DIR]
    /// [default: /run/trunkline]
    #[arg(long, value_name = "DIR")]
    pub run_dir: Option<PathBuf>,
    /// Path to the read-only API socket that all users can open, or `none` to disable it [env: TRUNKLINE_PUBLIC_SOCKET]
    /// [default: RUN_DIR/public.sock]
    #[arg(long, value_name = "PATH|none")]
    pub public_socket: Option<PathBuf>,
    /// Log format: `text` or `json` [env: TRUNKLINE_LOG_FORMAT] [default: text]
    #[arg(long, value_name = "FORMAT")]
    pub log_format: Option<String>,
    /// Path to the configuration file; see trunkline.toml(5) [env: TRUNKLINE_CONFIG]
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}

/// The flags for a store's location, TLS files and credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, clap::Args)]
pub struct StoreFlags {
    /// Store location: `redb:PATH` for the embedded store, or `etcd://HOST:PORT` or `consul://HOST:PORT` for a shared
    /// store. Separate multiple `HOST:PORT` pairs with commas. For TLS, use `etcds://` or `consuls://` [env:
    /// TRUNKLINE_STORE] [default: redb:STATE_DIR/trunkline.redb]
    #[arg(long, value_name = "URL", help_heading = "Store options")]
    pub store: Option<String>,
    /// Key prefix in the shared store [env: TRUNKLINE_STORE_PREFIX] [default: trunkline/v1]
    #[arg(long, value_name = "PREFIX", help_heading = "Store options")]
    pub store_prefix: Option<String>,
    /// CA certificates for verifying the store's servers (PEM) [env: TRUNKLINE_STORE_CA] [default: the system CA
    /// certificates]
    #[arg(long, value_name = "FILE", help_heading = "Store options")]
    pub store_ca: Option<PathBuf>,
    /// TLS client certificate for the store (PEM) [env: TRUNKLINE_STORE_CERT]
    #[arg(long, value_name = "FILE", help_heading = "Store options")]
    pub store_cert: Option<PathBuf>,
    /// Private key for the TLS client certificate (PEM) [env: TRUNKLINE_STORE_KEY]
    #[arg(long, value_name = "FILE", help_heading = "Store options")]
    pub store_key: Option<PathBuf>,
    /// Username for etcd. Supply the password in a password file or in `TRUNKLINE_STORE_PASSWORD` [env:
    /// TRUNKLINE_STORE_USER]
    #[arg(long, value_name = "NAME", help_heading = "Store options")]
    pub store_user: Option<String>,
    /// File that contains the etcd password [env: TRUNKLINE_STORE_PASSWORD_FILE]
    #[arg(long, value_name = "FILE", help_heading = "Store options")]
    pub store_password_file: Option<PathBuf>,
    /// File that contains the Consul ACL token. Alternatively, set `TRUNKLINE_STORE_TOKEN` [env:
    /// TRUNKLINE_STORE_TOKEN_FILE]
    #[arg(long, value_name = "FILE", help_heading = "Store options")]
    pub store_token_file: Option<PathBuf>,
}

/// A string that is redacted in `Debug` output.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Secret(pub(super) String);

impl<'de> Deserialize<'de> for Secret {
    /// Replaces serde's message about another type, which quotes the value.
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(Self).map_err(|_| serde::de::Error::custom("expected a string in quotes"))
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// The settings from one configuration source.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Layer {
    pub(super) store: Option<Secret>,
    pub(super) store_prefix: Option<String>,
    pub(super) store_ca: Option<PathBuf>,
    pub(super) store_cert: Option<PathBuf>,
    pub(super) store_key: Option<PathBuf>,
    pub(super) store_user: Option<String>,
    pub(super) store_password: Option<Secret>,
    pub(super) store_password_file: Option<PathBuf>,
    pub(super) store_token: Option<Secret>,
    pub(super) store_token_file: Option<PathBuf>,
    pub(super) advertise: Option<String>,
    pub(super) bind: Option<String>,
    #[serde(deserialize_with = "list")]
    pub(super) join: Option<Vec<String>>,
    pub(super) keyring: Option<PathBuf>,
    pub(super) host_name: Option<String>,
    #[serde(deserialize_with = "list")]
    pub(super) host_access: Option<Vec<String>>,
    #[serde(deserialize_with = "scalar")]
    pub(super) auto_host_access: Option<String>,
    #[serde(deserialize_with = "scalar")]
    pub(super) wireguard_port: Option<String>,
    pub(super) wireguard_endpoint: Option<String>,
    #[serde(deserialize_with = "scalar")]
    pub(super) remote_capture: Option<String>,
    pub(super) egress_pool: Option<String>,
    #[serde(deserialize_with = "scalar")]
    pub(super) route_table: Option<String>,
    pub(super) metrics: Option<String>,
    #[serde(deserialize_with = "scalar")]
    pub(super) metrics_endpoints: Option<String>,
    #[serde(deserialize_with = "list")]
    pub(super) dns_listen: Option<Vec<String>>,
    pub(super) docker_plugins: Option<PathBuf>,
    pub(super) docker_socket: Option<PathBuf>,
    pub(super) podman_socket: Option<PathBuf>,
    pub(super) state_dir: Option<PathBuf>,
    pub(super) run_dir: Option<PathBuf>,
    pub(super) socket: Option<PathBuf>,
    pub(super) public_socket: Option<PathBuf>,
    pub(super) log_format: Option<String>,
    pub(super) rootless: Option<Vec<model::rootless::Grant>>,
}

/// Deserializes an array of strings, or a single string of items separated by commas or spaces.
fn list<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or an array of strings")]
    enum Either {
        One(String),
        Many(Vec<String>),
    }

    Ok(Some(match Either::deserialize(deserializer)? {
        Either::One(text) => text.split([',', ' ']).filter(|part| !part.is_empty()).map(str::to_owned).collect(),
        Either::Many(all) => all,
    }))
}

/// Deserializes a string, number or boolean as text, so that all sources share one parser.
fn scalar<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Ok(Some(match toml::Value::deserialize(deserializer)? {
        toml::Value::String(text) => text,
        other => other.to_string(),
    }))
}

pub(super) fn from_flags(flags: &Flags, socket: Option<&Path>) -> Layer {
    let store = flags.store.clone();
    Layer {
        store: store.store.map(Secret),
        store_prefix: store.store_prefix,
        store_ca: store.store_ca,
        store_cert: store.store_cert,
        store_key: store.store_key,
        store_user: store.store_user,
        store_password: None,
        store_password_file: store.store_password_file,
        store_token: None,
        store_token_file: store.store_token_file,
        advertise: flags.advertise.clone(),
        bind: flags.bind.clone(),
        join: flags.join.clone(),
        keyring: flags.keyring.clone(),
        host_name: flags.host_name.clone(),
        host_access: flags.host_access.clone(),
        auto_host_access: flags.auto_host_access.clone(),
        wireguard_port: flags.wireguard_port.clone(),
        wireguard_endpoint: flags.wireguard_endpoint.clone(),
        remote_capture: flags.remote_capture.clone(),
        egress_pool: flags.egress_pool.clone(),
        route_table: flags.route_table.clone(),
        metrics: flags.metrics.clone(),
        metrics_endpoints: flags.metrics_endpoints.clone(),
        dns_listen: flags.dns_listen.clone(),
        docker_plugins: flags.docker_plugins.clone(),
        docker_socket: flags.docker_socket.clone(),
        podman_socket: flags.podman_socket.clone(),
        state_dir: flags.state_dir.clone(),
        run_dir: flags.run_dir.clone(),
        socket: socket.map(Path::to_path_buf),
        public_socket: flags.public_socket.clone(),
        log_format: flags.log_format.clone(),
        rootless: None,
    }
}

/// Reads each setting from `TRUNKLINE_KEY`, where `KEY` is its key in the file in upper case.
pub(super) fn from_environment(get: &impl Fn(&str) -> Option<String>) -> Result<Layer, toml::de::Error> {
    let flags = <Flags as clap::Args>::augment_args(clap::Command::new("daemon"));
    let keys = flags.get_arguments().map(|flag| flag.get_id().as_str()).filter(|key| *key != "config");

    let mut table = toml::Table::new();
    for key in keys.chain(["socket", "store_password", "store_token"]) {
        // By shell convention, an empty variable is treated as unset.
        if let Some(value) = get(&format!("TRUNKLINE_{}", key.to_uppercase()))
            && !value.is_empty()
        {
            table.insert(key.to_owned(), toml::Value::String(value));
        }
    }
    table.try_into()
}

pub(super) fn from_file(path: &Path) -> Result<Layer, Error> {
    let invalid = |reason: String| Error::File { path: path.into(), reason };
    let text = std::fs::read_to_string(path).map_err(|error| invalid(error.to_string()))?;
    toml::from_str(&text).map_err(|error| {
        let line = error.span().map(|span| text[..span.start].matches('\n').count() + 1);
        let location = line.map(|n| format!("line {n}: ")).unwrap_or_default();
        invalid(format!("{location}{}", with_nearest_key(error.message()).replace(char::is_control, " ")))
    })
}

/// Replaces the list of all keys in serde's message about an unknown one, if one of them is similar.
fn with_nearest_key(message: &str) -> String {
    let Some((key, known)) = message.strip_prefix("unknown field `").and_then(|rest| rest.split_once('`')) else {
        return message.to_owned();
    };
    match model::option::nearest(key, known.split('`').skip(1).step_by(2)) {
        Some(nearest) => format!("unknown field `{key}`; hint: did you mean {nearest}?"),
        None => message.to_owned(),
    }
}
