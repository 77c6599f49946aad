//! The cluster commands.
//!
//! `init`, `join`, `leave` and `recover` check what they can while the engine runs, save a new
//! [phase](crate::state::Phase) and request a switch. The daemon then stops its engine, calls [`Cluster::resume`] to
//! complete that phase, and starts a new engine. It does the same at startup, so a crash only delays the command.

mod found;
mod join;
mod leave;
mod queries;
mod status;
mod switch;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use engine::{Engine, StoreFirewall, StoreMonitor};
use model::ErrorCode;
use model::cluster::{
    ClusterView, InitRequest, JoinToken, Outcome, RecoverRequest, SwitchError, TokenRequest, TokenView,
};
use parking_lot::Mutex;
use store::Store;

use crate::agent::Agent;
use crate::backup::Backup;
use crate::control::query::{Queries, Service};
use crate::error::{Error, Result};
use crate::etcd::Etcd;
use crate::node::Node;
use crate::state::Paths;
use crate::trust::token::Token;
use crate::{node, removal, tokens};

/// The daemon's settings that the cluster depends on.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The daemon's directory for persistent state.
    pub state_dir: PathBuf,
    /// The daemon's directory for runtime state.
    pub run_dir: PathBuf,
    /// This host's name.
    pub host_name: String,
    /// Whether the daemon is configured with an etcd or Consul store that the operator runs.
    pub has_external_store: bool,
}

/// The address at which other hosts reach this host.
#[derive(Debug, Clone, Copy)]
pub struct Advertised {
    /// The address that other hosts connect to.
    pub address: IpAddr,
    /// The address on which this host listens. It differs from `address` only behind one-to-one NAT.
    pub local: IpAddr,
}

impl Advertised {
    fn translated(self) -> Option<IpAddr> {
        (self.local != self.address).then_some(self.local)
    }
}

/// The store that the engine must use while this host is in a managed cluster.
#[derive(Debug)]
pub struct ManagedStore {
    /// A client that follows the store's members as they change.
    pub store: Arc<dyn Store>,
    /// The store's current servers.
    pub address: store::Address,
}

#[derive(Default)]
struct Switch {
    /// Whether a command is being checked.
    is_preparing: bool,
    is_requested: bool,
    error: Option<Error>,
}

/// This host's relation to a managed cluster. It exists for as long as the daemon runs, in every mode.
pub struct Cluster {
    settings: Settings,
    paths: Paths,
    /// The embedded store.
    local: Arc<dyn Store>,
    firewall: Arc<StoreFirewall>,
    node: Mutex<Option<Arc<Node>>>,
    agent: Mutex<Option<Agent>>,
    queries: Mutex<Option<queries::Running>>,
    switch: Mutex<Switch>,
    request_switch: Box<dyn Fn() + Send + Sync>,
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cluster").field("settings", &self.settings).finish_non_exhaustive()
    }
}

impl Cluster {
    /// Creates the handle. A command calls `request_switch` when the daemon must restart its engine.
    pub fn new(
        settings: Settings,
        local: Arc<dyn Store>,
        firewall: StoreFirewall,
        request_switch: impl Fn() + Send + Sync + 'static,
    ) -> Self {
        Self {
            paths: Paths::new(&settings.state_dir),
            settings,
            local,
            firewall: Arc::new(firewall),
            node: Mutex::default(),
            agent: Mutex::default(),
            queries: Mutex::default(),
            switch: Mutex::default(),
            request_switch: Box::new(request_switch),
        }
    }

    /// Completes any pending command and starts etcd if this host is a member. No engine may be running.
    ///
    /// Returns `None` unless the host is in a managed cluster. A command that fails is rolled back and reported by
    /// [`Cluster::status`]. This fails only if the cluster's files are unusable.
    pub fn resume(&self) -> Result<Option<ManagedStore>> {
        let (node, error) = switch::resume(self)?;
        *self.switch.lock() = Switch { error, ..Switch::default() };
        self.node.lock().clone_from(&node);

        let Some(node) = node else { return Ok(None) };
        let state = node.state();
        let address = node::store_address(state.directory.members.iter().map(|member| member.endpoint()).collect());
        Ok(Some(ManagedStore { store: Arc::clone(&node.store), address }))
    }

    /// Returns the [credential](model::Host::credential) that the next engine must publish, or `None` on a standalone
    /// host. Call this after [`Cluster::resume`].
    ///
    /// # Errors
    /// Fails if this host's certificate cannot be read or created.
    pub fn credential(&self) -> Result<Option<String>> {
        match self.node.lock().as_ref() {
            Some(node) => Ok(Some(node.state().host.serial.to_string())),
            None => {
                let identity = queries::self_signed(self)?;
                Ok(identity.map(|identity| identity.credential()))
            }
        }
    }

    /// Returns the source of the next engine's findings about the store's members. Call this after [`Cluster::resume`].
    pub fn monitor(&self) -> Option<Arc<dyn StoreMonitor>> {
        self.node.lock().clone().map(|node| node as _)
    }

    /// Returns the table in front of etcd, which the engine must maintain.
    pub fn firewall(&self) -> Arc<StoreFirewall> {
        Arc::clone(&self.firewall)
    }

    /// Returns whether this host is in a managed cluster.
    pub fn is_managed(&self) -> bool {
        self.paths.state().exists()
    }

    /// Starts serving queries with `service` if the store is shared, and the background threads of a managed cluster.
    ///
    /// # Errors
    /// Fails if the cluster's port cannot be opened, or a thread cannot be started.
    pub fn start(&self, engine: &Arc<Engine>, service: impl Service) -> Result<()> {
        *self.queries.lock() = queries::start(self, engine, Box::new(service))?;

        let Some(node) = self.node.lock().clone() else { return Ok(()) };
        let Some(queries) = self.queries() else { return Ok(()) };
        node.attach(Arc::clone(engine));
        *self.agent.lock() = Some(Agent::start(node, queries)?);
        Ok(())
    }

    /// Returns the client for queries to other hosts, or `None` on a standalone host.
    pub fn queries(&self) -> Option<Arc<Queries>> {
        self.queries.lock().as_ref().map(|running| Arc::clone(&running.queries))
    }

    /// Returns the addresses of the members, through which queries can pass.
    pub fn relays(&self) -> Vec<IpAddr> {
        let Some(node) = self.node.lock().clone() else { return Vec::new() };
        node.state().directory.members.iter().map(|member| member.address).collect()
    }

    /// Stops the background threads. etcd keeps running.
    pub fn stop(&self) {
        let mut queries = self.queries.lock();
        let mut agent = self.agent.lock();
        let mut node = self.node.lock();

        *queries = None;
        *agent = None;
        *node = None;
    }

    /// Returns whether this host is in a cluster already, so that `request` needs no [`Cluster::init`]. `address` is
    /// the one that the request names. Fails if that cluster differs from the requested one.
    pub fn is_initialized(&self, request: &InitRequest, address: Option<IpAddr>) -> Result<bool> {
        let Some(node) = self.node.lock().clone() else { return Ok(false) };
        found::check_repetition(&node, request, address)?;
        Ok(true)
    }

    /// Starts creating a cluster. Fails if etcd cannot run here, or if an overlay would be unencrypted by accident.
    pub fn init(&self, request: &InitRequest, advertised: Advertised) -> Result<Outcome> {
        self.switch_after(|node| {
            if node.is_some() {
                return Err(Error::state("this host is already in a cluster"));
            }
            found::init(self, request, advertised)?;
            Ok(Vec::new())
        })
    }

    /// Enrolls this host and starts joining. Fails without using the token if the host's networks conflict.
    pub fn join(&self, token: &Token, advertised: Advertised) -> Result<Outcome> {
        self.switch_after(|node| {
            match node {
                None => join::join(self, token, advertised)?,
                Some(node) => join::rejoin(node, token, advertised)?,
            }
            Ok(Vec::new())
        })
    }

    /// Has the cluster remove this host, and starts returning to standalone mode. With `force`, the host leaves even
    /// if the cluster cannot be reached.
    ///
    /// # Errors
    /// Fails if this host is not in a cluster, another change is under way, or the cluster does not remove it.
    pub fn leave(&self, force: bool) -> Result<Outcome> {
        self.switch_after(|node| {
            let node = node.ok_or_else(not_joined)?;
            leave::leave(self, node, force)
        })
    }

    /// Starts rebuilding the store with this host as its only voter. Fails if the old store still has a quorum.
    pub fn recover(&self, request: &RecoverRequest, advertised: Advertised) -> Result<Outcome> {
        self.switch_after(|node| {
            found::recover(self, node, request, advertised)?;
            Ok(Vec::new())
        })
    }

    /// Creates a join token. Fails unless this host is a member and the store has a quorum.
    ///
    /// `addresses` are all of this host's addresses, which the token lists after those of the members.
    pub fn token(&self, request: &TokenRequest, addresses: &[IpAddr]) -> Result<JoinToken> {
        let node = self.node()?;
        tokens::create(&node, request, addresses)
    }

    /// Lists the tokens that can still admit a host. Fails unless this host is a member and the store has a quorum.
    pub fn tokens(&self) -> Result<Vec<TokenView>> {
        let node = self.node()?;
        tokens::list(&node)
    }

    /// Revokes an unused token. Fails unless this host is a member and the store has a quorum.
    pub fn revoke_token(&self, id: &str) -> Result<TokenView> {
        let node = self.node()?;
        tokens::revoke(&node, id)
    }

    /// Revokes a host's access, releases its resources, and returns its ID and warnings. Fails on a client.
    pub fn remove(&self, reference: &str, force: bool) -> Result<(model::HostId, Vec<String>)> {
        let node = self.node()?;
        removal::remove(&node, reference, force)
    }

    /// Returns a backup that includes the CA keys. Fails unless this host is a member and the store has a quorum.
    pub fn backup(&self) -> Result<impl serde::Serialize + use<>> {
        let node = self.node()?;
        let authority = node.state().require_authority("backup")?.clone();
        let mut backup = Backup::take(&node)?;
        backup.authority = Some(authority);
        Ok(backup)
    }

    /// Describes the cluster. This works in every mode, and without a quorum.
    pub fn status(&self, engine: &Engine) -> ClusterView {
        let switch = self.switch.lock();
        let switching = switch.is_requested;
        let error = switch.error.clone();
        drop(switch);

        let node = self.node.lock().clone();
        let view = if switching {
            ClusterView::default()
        } else if let Some(node) = node {
            status::managed(&node, engine)
        } else {
            status::unmanaged(engine, self.settings.has_external_store)
        };

        ClusterView {
            switching,
            switch_error: error.map(|Error { code, message }| SwitchError { code, message }),
            ..view
        }
    }

    /// Runs `prepare`, which saves a new phase and returns warnings, and then requests a switch.
    fn switch_after(&self, prepare: impl FnOnce(Option<&Node>) -> Result<Vec<String>>) -> Result<Outcome> {
        self.ensure_not_external()?;
        {
            let mut switch = self.switch.lock();
            if switch.is_preparing || switch.is_requested {
                return Err(Error::new(ErrorCode::Busy, "another cluster command is in progress; hint: try again"));
            }
            *switch = Switch { is_preparing: true, ..Switch::default() };
        }

        let node = self.node.lock().clone();
        let outcome = prepare(node.as_deref());
        *self.switch.lock() = Switch { is_requested: outcome.is_ok(), ..Switch::default() };
        let warnings = outcome?;

        (self.request_switch)();
        Ok(Outcome { warnings })
    }

    fn node(&self) -> Result<Arc<Node>> {
        self.ensure_not_external()?;
        self.node.lock().clone().ok_or_else(not_joined)
    }

    fn ensure_not_external(&self) -> Result<()> {
        if self.settings.has_external_store {
            let message = "this host uses an external store; hint: manage that store with its own tools, or \
                           remove the `store` setting";
            return Err(Error::state(message));
        }
        Ok(())
    }

    fn etcd(&self) -> Etcd {
        Etcd::new(&self.settings.state_dir, &self.settings.run_dir)
    }

    /// Opens a client for the store at `address`.
    fn connect(&self, address: IpAddr) -> Result<Arc<dyn Store>> {
        let address = node::store_address(vec![crate::records::endpoint(address)]);
        Ok(store::open(&address, &node::store_options(&self.paths))?)
    }
}

fn not_joined() -> Error {
    Error::state("this host is not in a cluster; hint: create one with `trunkline cluster init`")
}
