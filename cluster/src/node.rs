//! This host's part in the cluster.
//!
//! [`Node::update`] is the only way to change the state, and [`Node::sync_etcd`] derives etcd's state from it.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

use engine::{Engine, StoreFirewall};
use model::HostId;
use parking_lot::Mutex;
use store::gateway::Gateway;
use store::{Address, Entry, EtcdAdmin, Options, ServerList, Servers, Store};

use crate::control::client::Remote;
use crate::control::{ClusterUpdate, Participation, Request};
use crate::error::{Error, Result};
use crate::etcd::failures::Failures;
use crate::etcd::settings::Inputs;
use crate::etcd::{Etcd, Version};
use crate::firewall::Firewall;
use crate::records::{self, Directory, Enrollment, Invitation, Member};
use crate::state::{Paths, Phase, State};
use crate::trust::Serial;
use crate::trust::authority::{Authority, Identity};
use crate::trust::signed::Signed;

/// How long a member that learns of a revocation from the store waits before it restarts etcd, per position in the
/// directory. The member that removes a host normally restarts the others sooner, one at a time.
const RESTART_DELAY: Duration = Duration::from_secs(30);
/// Minimum interval between attempts to restart an etcd that died.
const RESPAWN_INTERVAL: Duration = Duration::from_secs(2);

/// When etcd is restarted to disconnect revoked members. It checks its revocation list only for new connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Restart {
    Now,
    Staggered,
}

struct Process {
    /// The process that systemd ran at the last check.
    pid: Option<u32>,
    /// The inputs of etcd's current configuration, or `None` if etcd must be configured and started.
    applied: Option<Inputs>,
    checked: Instant,
    restart_at: Option<Instant>,
}

pub(crate) struct Node {
    pub(crate) paths: Paths,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) admin: EtcdAdmin,
    pub(crate) gateway: Gateway,
    servers: ServerList,
    /// Starting or stopping it requires the lock on `process`.
    etcd: Etcd,
    failures: Mutex<Failures>,
    /// The version that was installed when etcd was last started or exited.
    installed: Mutex<Option<Version>>,
    /// Lock order: `process`, `firewall`, `state`.
    process: Mutex<Process>,
    firewall: Mutex<Firewall>,
    state: Mutex<Arc<State>>,
    /// A member's certificate for the cluster port. It is issued at each start and never saved in the state file.
    server_identity: Mutex<Option<Identity>>,
    engine: Mutex<Option<Arc<Engine>>>,
    /// Set while this host requests its own removal, during which it must not use the store.
    detached: AtomicBool,
    /// Set when the daemon stops or switches modes. Requests that are still in progress then change nothing.
    closed: AtomicBool,
}

/// Returns the options with which a host connects to the store.
pub(crate) fn store_options(paths: &Paths) -> Options {
    Options { ca: Some(paths.ca()), cert: Some(paths.identity()), key: Some(paths.identity()), ..Options::default() }
}

pub(crate) fn store_address(endpoints: Vec<store::Endpoint>) -> Address {
    Address::Etcd(Servers { endpoints, tls: true, login: None })
}

impl Node {
    /// Opens the store client. The store need not be reachable.
    pub(crate) fn open(paths: Paths, mut state: State, etcd: Etcd, table: Arc<StoreFirewall>) -> Result<Self> {
        // The agent completes the removals that the previous daemon left unfinished.
        state.must_purge |= state.removals > 0;
        state.removals = 0;
        state.export_certificates(&paths)?;

        let servers = ServerList::default();
        servers.set(state.servers(), state.has_redundant_servers());
        let client_name = state.host.id.to_string();
        let state = Mutex::new(Arc::new(state));
        let options = Options { servers: Some(servers.clone()), client_name, ..store_options(&paths) };

        Ok(Self {
            store: store::open(&store_address(servers.get()), &options)?,
            admin: EtcdAdmin::new(&options)?,
            gateway: Gateway::new(&options)?,
            paths,
            servers,
            etcd,
            failures: Mutex::default(),
            installed: Mutex::default(),
            process: Mutex::new(Process { pid: None, applied: None, checked: Instant::now(), restart_at: None }),
            firewall: Mutex::new(Firewall::new(table)),
            state,
            server_identity: Mutex::default(),
            engine: Mutex::default(),
            detached: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        })
    }

    pub(crate) fn state(&self) -> Arc<State> {
        Arc::clone(&self.state.lock())
    }

    /// Changes and saves the state, and updates the store client.
    pub(crate) fn update(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let mut current = self.state.lock();
        self.ensure_open()?;

        let mut next = State::clone(&current);
        change(&mut next);
        if next.own_member().is_none() {
            next.authority = None;
        }
        let has_new_keys = next.identity != current.identity || next.authority != current.authority;
        if has_new_keys {
            next.renew_etcd_identity()?;
        }

        if next != **current {
            next.save(&self.paths)?;
            if has_new_keys {
                next.export_certificates(&self.paths)?;
            }
            *current = Arc::new(next);
        }

        let servers = if self.is_detached() { Vec::new() } else { current.servers() };
        self.servers.set(servers, current.has_redundant_servers());
        Ok(())
    }

    /// Saves a last change and closes the node, so that the daemon can switch modes.
    pub(crate) fn finish(&self, change: impl FnOnce(&mut State)) -> Result<()> {
        let _process = self.process.lock();
        let current = self.state.lock();

        let mut last = State::clone(&current);
        change(&mut last);
        last.save(&self.paths)?;
        self.closed.store(true, SeqCst);
        Ok(())
    }

    /// Stops all further changes. etcd keeps running.
    pub(crate) fn close(&self) {
        let _process = self.process.lock();
        let _firewall = self.firewall.lock();
        let _state = self.state.lock();
        self.closed.store(true, SeqCst);
        *self.engine.lock() = None;
    }

    pub(crate) fn ensure_open(&self) -> Result<()> {
        if self.closed.load(SeqCst) { Err(Error::restarting()) } else { Ok(()) }
    }

    /// Disconnects from the store, or reconnects to it.
    pub(crate) fn set_detached(&self, detached: bool) -> Result<()> {
        self.update(|_| self.detached.store(detached, SeqCst))
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.detached.load(SeqCst)
    }

    pub(crate) fn attach(&self, engine: Arc<Engine>) {
        *self.engine.lock() = Some(engine);
    }

    pub(crate) fn engine(&self) -> Result<Arc<Engine>> {
        self.engine.lock().clone().ok_or_else(Error::restarting)
    }

    /// Returns this host's current advertised and local address.
    pub(crate) fn addresses(&self) -> Result<(IpAddr, IpAddr)> {
        let engine = self.engine()?;
        engine.addresses().ok_or_else(|| Error::state("this host has no address"))
    }

    /// Returns the public address of the host `id` if it is behind NAT.
    pub(crate) fn nat_of(&self, id: &HostId) -> Option<IpAddr> {
        let engine = self.engine().ok()?;
        engine.find_host(&|host| host.id == *id)?.nat
    }

    /// Adopts the valid directory, enrollments and tokens among `entries`.
    pub(crate) fn merge_entries<'e>(&self, entries: impl IntoIterator<Item = &'e Entry>) -> Result<()> {
        let state = self.state();
        let mut directories = Vec::new();
        let mut hosts = Vec::new();
        let mut tokens = Vec::new();
        for Entry { key, value, .. } in entries {
            if key == records::DIRECTORY
                && *value != state.directory.to_bytes()
                && let Ok(directory) = Signed::<Directory>::parse(value, &state.ca)
            {
                directories.push(directory);
            } else if let Some(serial) = records::serial(records::HOSTS, key)
                && state.roster.get(&serial).is_none_or(|known| known.to_bytes() != *value)
                && let Ok(host) = Signed::<Enrollment>::parse(value, &state.ca)
            {
                hosts.push(host);
            } else if let Some(serial) = records::serial(records::TOKENS, key)
                && state.authority.is_some()
                && state.tokens.get(&serial).is_none_or(|known| known.to_bytes() != *value)
                && let Ok(token) = Signed::<Invitation>::parse(value, &state.ca)
            {
                tokens.push(token);
            }
        }

        if directories.is_empty() && hosts.is_empty() && tokens.is_empty() {
            return Ok(());
        }
        self.update(|state| {
            for directory in directories {
                state.merge_directory(directory);
            }
            for host in hosts {
                state.merge_host(host);
            }
            for token in tokens {
                state.merge_token(token);
            }
        })
    }

    /// Reads the enrollments from the store, and returns the state that includes them.
    pub(crate) fn load_roster(&self) -> Result<Arc<State>> {
        let (entries, _) = self.store.list(records::HOSTS)?;
        self.merge_entries(&entries)?;
        Ok(self.state())
    }

    /// Verifies and adopts records that another host sent.
    pub(crate) fn apply_update(&self, update: ClusterUpdate) -> Result<()> {
        let ca = &self.state().ca;
        let directory = update.directory.map(|directory| directory.verify(ca)).transpose()?;
        let revocation = update.revocation.map(|host| host.verify::<Enrollment>(ca)).transpose()?;

        self.update(|state| {
            if let Some(directory) = directory {
                state.merge_directory(directory);
            }
            // A host that a recovery has lost must not be able to enroll itself this way.
            if let Some(host) = revocation
                && host.revoked
            {
                state.merge_host(host);
            }
        })
    }

    /// Returns the certificate that this host presents on the cluster port.
    pub(crate) fn server_identity(&self) -> Identity {
        self.server_identity.lock().clone().unwrap_or_else(|| self.state().identity.clone())
    }

    /// Refers to a member, and not to a revoked certificate of the same host.
    pub(crate) fn member(&self, member: &Member) -> Result<Remote> {
        Ok(self.remote(&member.id, member.address)?.with_serial(member.serial))
    }

    /// Refers to any certificate of a host, even a revoked one. Use it only to exchange signed records.
    pub(crate) fn remote(&self, id: &HostId, address: IpAddr) -> Result<Remote> {
        let state = self.state();
        Remote::host(&state.ca, &state.identity, id, address)
    }

    /// Returns whether the etcd of `member` responds and has a leader. A client has to ask the member's daemon.
    pub(crate) fn participation(&self, member: &Member) -> Participation {
        let state = self.state();
        if state.authority.is_some() {
            return match self.admin.status(&state.endpoint(member)) {
                Ok(status) if status.has_leader => Participation::Active,
                Ok(_) => Participation::Leaderless,
                Err(_) => Participation::Silent,
            };
        }
        if member.serial == state.host.serial {
            return Participation::Silent;
        }

        let Ok(remote) = self.member(member) else { return Participation::Silent };
        remote.call(&Request::PingEtcd, store::DEFAULT_TIMEOUT).unwrap_or_default()
    }

    /// Runs `inspect` with the guarantee that nothing starts or stops etcd. The next sync starts it if necessary.
    pub(crate) fn with_etcd<T>(&self, inspect: impl FnOnce(&Etcd) -> T) -> T {
        let mut process = self.process.lock();
        process.applied = None;
        inspect(&self.etcd)
    }

    /// Returns etcd for questions about its files. Use [`Node::with_etcd`] to start or stop it.
    pub(crate) fn etcd_files(&self) -> &Etcd {
        &self.etcd
    }

    pub(crate) fn failures(&self) -> Failures {
        self.failures.lock().clone()
    }

    pub(crate) fn installed_etcd(&self) -> Option<Version> {
        *self.installed.lock()
    }

    /// Keeps the last known version while there is no program, as in the middle of an upgrade.
    fn detect_etcd_version(&self) {
        if let Ok(version) = Version::installed()
            && self.installed_etcd() != Some(version)
        {
            // This version may accept the data that the previous one rejected.
            *self.failures.lock() = Failures::default();
            *self.installed.lock() = Some(version);
        }
    }

    /// Lets a host connect to etcd from `address` for a short time.
    pub(crate) fn admit(&self, serial: Serial, address: IpAddr) -> Result<()> {
        let mut firewall = self.firewall.lock();
        self.ensure_open()?;
        firewall.add_candidate(serial, address);
        firewall.sync(&self.state(), self.etcd.users());
        Ok(())
    }

    /// Starts, reconfigures, restarts or retires etcd, as the state requires.
    pub(crate) fn sync_etcd(&self, restart: Restart) -> Result<()> {
        let mut process = self.process.lock();
        self.ensure_open()?;

        let outcome = self.apply_to_etcd(&mut process, restart);
        self.failures.lock().error = outcome.clone().err();
        outcome
    }

    fn apply_to_etcd(&self, process: &mut Process, restart: Restart) -> Result<()> {
        let state = self.state();
        let membership = state.own_member().zip(state.authority.as_ref());
        let incarnation = membership.map(|(member, _)| member.incarnation);
        let revoked = state.revoked().len();
        if state.data_of != incarnation {
            if state.host.revoked {
                self.etcd.erase()?;
            } else {
                self.etcd.retire()?;
            }
            self.firewall.lock().remove();
            process.applied = None;
            *self.server_identity.lock() = None;
            *self.failures.lock() = Failures::default();
            self.update(|state| {
                state.data_of = incarnation;
                state.data_version = None;
                state.enforced = revoked;
            })?;
        }

        let Some((member, authority)) = membership else { return Ok(()) };
        self.firewall.lock().sync(&state, self.etcd.users());
        if process.applied.is_none() {
            self.detect_etcd_version();
        }
        let inputs = inputs(&state, member, authority, self.installed_etcd(), process.applied.as_ref())?;
        if process.applied.as_ref().is_some_and(|applied| inputs.need_restart(applied)) {
            process.applied = None;
            self.etcd.stop()?;
        }

        let mut must_start = process.applied.is_none();
        if process.applied.as_ref() != Some(&inputs) {
            let settings = inputs.settings()?;
            self.etcd.configure(&settings)?;
            let identity = authority.member_identity(&state.directory.subject(&state.host), member.address)?;
            *self.server_identity.lock() = Some(identity);
        }

        if revoked > self.state().enforced {
            let position = state.directory.members.iter().take_while(|other| *other != member).count() as u32;
            let due = *process.restart_at.get_or_insert(Instant::now() + RESTART_DELAY * (position + 1));
            if restart == Restart::Now || Instant::now() >= due {
                self.stop_for_revocations(process, revoked, restart)?;
                must_start = true;
            }
        }

        if must_start {
            process.checked = Instant::now();
            process.pid = None;
            self.etcd.start()?;
        } else if process.checked.elapsed() >= RESPAWN_INTERVAL {
            self.supervise_etcd(process)?;
        }

        process.applied = Some(inputs);
        Ok(())
    }

    /// Stops etcd, so that its next start enforces `revoked` revocations.
    fn stop_for_revocations(&self, process: &mut Process, revoked: usize, restart: Restart) -> Result<()> {
        tracing::info!("restarting etcd to disconnect removed hosts");
        process.applied = None;
        process.restart_at = None;
        self.etcd.stop()?;
        self.detect_etcd_version();

        // The removed member may have written to this etcd since its records were deleted.
        self.update(|state| {
            state.enforced = revoked;
            state.must_purge |= restart == Restart::Staggered;
        })
    }

    /// Records whether etcd has exited, and restarts it if necessary.
    fn supervise_etcd(&self, process: &mut Process) -> Result<()> {
        process.checked = Instant::now();
        let previous_pid = process.pid;
        let has_exited = self.etcd.has_exited(&mut process.pid);
        if has_exited {
            let crash = self.etcd.last_crash();
            self.failures.lock().record_exit(crash);
        } else {
            self.failures.lock().record_running();
        }

        // systemd can start another version between two checks.
        if has_exited || process.pid != previous_pid {
            self.detect_etcd_version();
        }
        self.etcd.supervise()
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node").finish_non_exhaustive()
    }
}

/// Derives the inputs of etcd's configuration. Keeps the `previous` certificates until they are due for renewal.
fn inputs(
    state: &State,
    member: &Member,
    authority: &Authority,
    version: Option<Version>,
    previous: Option<&Inputs>,
) -> Result<Inputs> {
    let subject = state.directory.subject(&state.host);
    let local = state.address_of(member);
    let current =
        previous.filter(|previous| previous.local == local && !previous.server.needs_renewal(subject.lifetime));
    let (server, peer) = match current {
        Some(previous) => (previous.server.clone(), previous.peer.clone()),
        None => (
            authority.server_identity(&subject, &[member.address, local])?,
            authority.peer_identity(&subject, member.address)?,
        ),
    };

    // Other hosts must not see a recovered store before it has all records.
    let is_hidden = matches!(state.phase, Phase::Founding { recovering: true, .. });
    Ok(Inputs {
        version,
        data_version: if state.data_of == Some(member.incarnation) { state.data_version } else { None },
        member: member.clone(),
        directory: Directory::clone(&state.directory),
        authority: authority.clone(),
        server,
        peer,
        revoked: state.revoked(),
        is_founder: matches!(state.phase, Phase::Founding { .. }),
        local,
        listen: if is_hidden { Ipv4Addr::LOCALHOST.into() } else { local },
    })
}
