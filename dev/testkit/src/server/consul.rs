//! Runs Consul servers and clusters.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{env, fs};

use rustix::process::Signal;

use super::process::Server;
use super::{Certificate, ServerLocation, StoreCluster, StoreServer};
use crate::Error;

const HTTP: u16 = 8500;
const HTTPS: u16 = 8501;

/// Options for starting a Consul server.
#[derive(Debug, Clone, Default)]
pub struct ConsulOptions {
    /// The server certificate and CA file. Enables HTTPS on port 8501 in addition to HTTP on port 8500.
    pub tls: Option<(Certificate, PathBuf)>,
    /// Whether clients must present a certificate from the server's CA.
    pub verify_clients: bool,
    /// The management token, a UUID. Enables ACLs that deny requests without a token.
    pub token: Option<String>,
    /// Whether to keep Consul's default timing, with which an election takes up to 20 seconds instead of one or two.
    pub default_timing: bool,
}

/// A Consul server, standalone or in a cluster. It is killed on drop or when this process exits.
pub struct ConsulServer<'h> {
    server: Server<'h>,
    options: ConsulOptions,
}

impl ConsulServer<'static> {
    /// Starts a server on an unused loopback address and waits until it is ready.
    pub fn start() -> Result<Self, Error> {
        ConsulServer::start_with(ServerLocation::loopback()?, ConsulOptions::default())
    }
}

impl<'h> ConsulServer<'h> {
    /// Starts a server at `site` and waits until it is ready.
    pub fn start_with(site: ServerLocation<'h>, options: ConsulOptions) -> Result<Self, Error> {
        let mut server = Self::new(site, options)?;
        server.configure(&[site])?;
        server.launch()?;
        Ok(server)
    }

    fn new(site: ServerLocation<'h>, options: ConsulOptions) -> Result<Self, Error> {
        Ok(Self { server: Server::new(site, program())?, options })
    }

    fn configure(&mut self, cluster: &[ServerLocation<'h>]) -> Result<(), Error> {
        let address = self.server.site().address();
        let others: Vec<String> = cluster.iter().map(|site| format!("\"{}\"", site.socket(8301))).collect();
        let mut lines = vec![
            format!(r#""server": true, "bootstrap_expect": {}, "retry_join": [{}]"#, cluster.len(), others.join(",")),
            format!(r#""node_name": "n-{}""#, address.to_string().replace(['.', ':'], "-")),
            format!(r#""bind_addr": "{address}", "advertise_addr": "{address}", "client_addr": "{address}""#),
            format!(r#""data_dir": "{}""#, self.server.directory().join("data").display()),
            r#""retry_interval": "1s", "disable_update_check": true, "log_level": "warn""#.to_owned(),
        ];
        if !self.options.default_timing {
            lines.push(r#""performance": {"raft_multiplier": 1}"#.to_owned());
        }
        let mut https = "-1".to_owned();
        if let Some((certificate, ca)) = &self.options.tls {
            https = HTTPS.to_string();
            lines.push(format!(
                r#""cert_file": "{}", "key_file": "{}", "ca_file": "{}""#,
                certificate.cert.display(),
                certificate.key.display(),
                ca.display()
            ));
            lines.push(format!(r#""verify_incoming_https": {}"#, self.options.verify_clients));
        }
        lines.push(format!(r#""ports": {{"dns": -1, "grpc": -1, "serf_wan": -1, "http": {HTTP}, "https": {https}}}"#));
        if let Some(token) = &self.options.token {
            lines.push(format!(
                r#""acl": {{"enabled": true, "default_policy": "deny", "tokens": {{"master": "{token}"}}}}"#
            ));
        }
        let path = self.server.directory().join("config.json");
        fs::write(&path, format!("{{{}}}\n", lines.join(",\n"))).map_err(Error::io("write Consul's configuration"))?;
        self.server.set_arguments(vec!["agent".to_owned(), format!("-config-file={}", path.display())]);
        Ok(())
    }

    /// Stops the server and keeps its data. Uses SIGINT because SIGTERM would make it leave the cluster.
    pub fn stop(&mut self) -> Result<(), Error> {
        self.server.terminate(Signal::INT).map(drop)
    }

    /// Runs `consul ARGUMENTS` against this server and returns its stdout.
    pub fn ctl(&self, arguments: &[&str]) -> Result<String, Error> {
        let mut command = self.server.command(&program(), arguments);
        command.env("CONSUL_HTTP_ADDR", self.server.site().socket(HTTP).to_string());
        if let Some(token) = &self.options.token {
            command.env("CONSUL_HTTP_TOKEN", token);
        }
        self.server.run(command)
    }

    /// Returns the index that Consul reports for the keys under `prefix`.
    pub fn index(&self, prefix: &str) -> Option<u64> {
        let response = self.server.get(HTTP, &format!("/v1/kv/{prefix}?keys")).ok()?;
        response.lines().find_map(|line| line.strip_prefix("X-Consul-Index: ")?.parse().ok())
    }

    /// Saves a snapshot of the server's data and returns its path.
    pub fn snapshot(&self) -> Result<PathBuf, Error> {
        let path = self.server.directory().join("snapshot");
        self.ctl(&["snapshot", "save", &path.display().to_string()])?;
        Ok(path)
    }

    /// Replaces the running server's data with a snapshot.
    pub fn restore(&self, snapshot: &Path) -> Result<(), Error> {
        self.ctl(&["snapshot", "restore", &snapshot.display().to_string()]).map(drop)
    }
}

impl<'h> StoreServer<'h> for ConsulServer<'h> {
    const SCHEME: &'static str = "consul";

    fn process(&self) -> &Server<'h> {
        &self.server
    }

    fn process_mut(&mut self) -> &mut Server<'h> {
        &mut self.server
    }

    fn ready(&mut self) -> Result<(), Error> {
        // A consistent read requires a leader. With ACLs, "Permission denied" also indicates readiness.
        self.server.wait_until(HTTP, "/v1/kv/ready?consistent", |response| {
            response.contains(" 404 ") || response.contains(" 200 ") || response.contains("Permission denied")
        })?;
        self.server.wait_until(HTTP, "/v1/status/leader", |response| response.contains(":8300"))
    }

    fn address(&self) -> SocketAddr {
        self.server.site().socket(if self.options.tls.is_some() { HTTPS } else { HTTP })
    }
}

/// Returns the Consul binary on `PATH`, or else the one that `cargo xtask setup` unpacks.
fn program() -> PathBuf {
    let in_path =
        env::var_os("PATH").map(|path| env::split_paths(&path).map(|dir| dir.join("consul")).find(|p| p.is_file()));
    if let Some(Some(path)) = in_path {
        return path;
    }
    crate::cached("consul-1.8/consul")
}

/// A cluster of Consul servers.
pub type ConsulCluster<'h> = StoreCluster<ConsulServer<'h>>;

impl ConsulCluster<'static> {
    /// Starts `members` servers on loopback addresses and waits until they are ready.
    pub fn start(members: usize) -> Result<Self, Error> {
        let sites = (0..members).map(|_| ServerLocation::loopback()).collect::<Result<Vec<_>, _>>()?;
        ConsulCluster::start_with(&sites, &ConsulOptions::default())
    }
}

impl<'h> ConsulCluster<'h> {
    /// Starts a server at each of `sites` and waits until they are ready.
    pub fn start_with(sites: &[ServerLocation<'h>], options: &ConsulOptions) -> Result<Self, Error> {
        let server = |site: &ServerLocation<'h>| ConsulServer::new(*site, options.clone());
        let mut members = sites.iter().map(server).collect::<Result<Vec<_>, _>>()?;
        for member in &mut members {
            member.configure(sites)?;
            member.server.launch()?;
        }
        Self::of(members)
    }
}
