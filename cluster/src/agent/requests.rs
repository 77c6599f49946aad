//! Authorizes and handles the requests of other hosts.
//!
//! A request that changes this host carries its own proof, which is a signature or the CA key. It therefore does not
//! matter which host of the cluster delivers it.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};

use model::{ErrorCode, HostId};
use parking_lot::Mutex;
use serde_json::{Value, to_value};
use store::gateway::{Client, Gateway};

use crate::agent::clients;
use crate::agent::standby::Keepers;
use crate::control::query::Queries;
use crate::control::relay::Relay;
use crate::control::server::{Handler, Server};
use crate::control::{ClusterUpdate, Request, client, server};
use crate::error::{Error, Result};
use crate::etcd::Version;
use crate::node::{Node, Restart};
use crate::records::{Directory, Enrollment, Member};
use crate::trust::authority::Authority;
use crate::trust::signed::{Signed, Unverified};
use crate::trust::{Serial, tls};
use crate::{PEER_PORT, STORE_PORT, admission, health, removal};

/// How long a host listens on etcd's ports after a probe.
const PORT_TEST_TIME: Duration = Duration::from_secs(10);
const ADMIT_TIMEOUT: Duration = Duration::from_secs(3);

/// The cluster port, and the connections that take its place if other hosts cannot reach it.
pub(super) struct Port {
    requests: Arc<Requests>,
    servers: BTreeMap<IpAddr, Server>,
    standbys: Keepers,
}

impl Port {
    /// Tries to open the port. [`Port::maintain`] repeats the attempt and reports a failure.
    pub(super) fn open(node: &Arc<Node>, queries: Arc<Queries>) -> Self {
        let standbys = Keepers::new(node, &queries);
        let requests = Requests {
            node: Arc::clone(node),
            queries,
            relay: Relay::default(),
            port_test: Mutex::default(),
            admitting: Mutex::new(()),
        };
        let mut port = Self { requests: Arc::new(requests), servers: BTreeMap::new(), standbys };
        let _ = port.maintain();
        port
    }

    /// Listens on this host's current address, and on the one in the directory if a member has both.
    pub(super) fn maintain(&mut self) -> Result<()> {
        self.requests.port_test.lock().take_if(|(since, _)| since.elapsed() > PORT_TEST_TIME);

        let state = self.requests.node.state();
        let is_member = state.own_member().is_some();
        self.requests.relay.retain(|serial| is_member && state.roster.get(&serial).is_some_and(|host| !host.revoked));
        self.standbys.maintain()?;

        let (_, local) = self.requests.node.addresses()?;
        let wanted = [local, state.own_member().map_or(local, |member| state.address_of(member))];

        self.servers.retain(|address, _| wanted.contains(address));
        for address in wanted {
            if let Entry::Vacant(entry) = self.servers.entry(address) {
                let server = Server::start(address, self.requests.clone())?;
                entry.insert(server);
            }
        }
        Ok(())
    }
}

impl Drop for Port {
    fn drop(&mut self) {
        self.requests.relay.retain(|_| false);
    }
}

struct Requests {
    node: Arc<Node>,
    queries: Arc<Queries>,
    relay: Relay,
    /// The sockets that listen on etcd's ports during a probe.
    port_test: Mutex<Option<(Instant, [TcpListener; 2])>>,
    /// Queues admissions, which would otherwise conflict in the store.
    admitting: Mutex<()>,
}

impl Handler for Requests {
    fn tls(&self) -> Result<rustls::ServerConfig> {
        tls::server(&self.node.state().ca, &self.node.server_identity())
    }

    fn queries(&self) -> Option<&Queries> {
        Some(&self.queries)
    }

    fn gateway(&self, id: HostId, serial: Serial) -> Option<(&Gateway, Client)> {
        Some((&self.node.gateway, clients::identify(&self.node, id, serial)))
    }

    fn relay(&self, caller: Option<Serial>) -> Result<(&Relay, Serial)> {
        let caller = caller.ok_or_else(|| Error::new(ErrorCode::PermissionDenied, "a host certificate is required"))?;
        self.node.ensure_open()?;
        self.enrollment(caller)?;
        Ok((&self.relay, caller))
    }

    fn handle(&self, caller: Option<Serial>, from: IpAddr, request: Request) -> Result<Value> {
        let node = &*self.node;
        let state = self.node.state();
        let revocation = caller.and_then(|serial| state.roster.get(&serial)).filter(|host| host.revoked);

        let response = match (request, caller, revocation) {
            (Request::Preview(application), ..) => to_value(admission::preview(node, &application, from)?),
            (Request::Join(application), ..) => {
                let _turn = self.admitting.lock();
                to_value(admission::admit(node, &application)?)
            }
            (_, None, _) => return Err(Error::new(ErrorCode::PermissionDenied, "a host certificate is required")),
            (Request::Locate, _, Some(host)) => {
                to_value(ClusterUpdate { directory: None, revocation: Some(host.raw().clone()) })
            }
            (_, _, Some(_)) => {
                return Err(Error::new(ErrorCode::HostRemoved, "this host was removed from the cluster"));
            }
            (Request::Locate, ..) => {
                to_value(ClusterUpdate { directory: Some(state.directory.raw().clone()), revocation: None })
            }
            (Request::Update(update), ..) => to_value(removal::apply(node, update)?),
            (Request::Renew(request), Some(serial), _) => {
                let (host, authority) = self.enrollment(serial)?;
                to_value(state.directory.certify(&authority, &host, &request)?)
            }
            (Request::Readmit { secret, host }, Some(serial), _) => {
                let _turn = self.admitting.lock();
                to_value(admission::readmit(node, serial, &secret, host)?)
            }
            (Request::Leave, Some(serial), _) => {
                let (host, _) = self.enrollment(serial)?;
                to_value(removal::remove_enrolled(node, &host)?)
            }
            (Request::Probe { directory, etcd }, ..) => to_value(self.probe(directory, etcd)?),
            (Request::Admit, Some(serial), _) => to_value(self.admit(serial, from)?),
            (Request::PingEtcd, ..) => {
                to_value(state.own_member().map(|own| node.participation(own)).unwrap_or_default())
            }
            (Request::Diagnose, ..) => to_value(health::diagnose(node)),
            (Request::AddMember { directory, authority }, ..) => to_value(self.add_member(directory, authority)?),
        };
        Ok(response?)
    }
}

impl Requests {
    /// Returns the caller's enrollment and the CA keys. The errors make the caller try another member.
    fn enrollment(&self, serial: Serial) -> Result<(Signed<Enrollment>, Authority)> {
        let state = self.node.state();
        if let Some(host) = state.roster.get(&serial)
            && !host.revoked
            && let Some(authority) = &state.authority
        {
            return Ok((host.clone(), authority.clone()));
        }

        let message = format!("{} is not a member, or does not know this host yet", state.host.name);
        Err(Error::new(ErrorCode::ClusterUnreachable, message))
    }

    /// Admits a member or a candidate to etcd, and remembers its address for as long as it is a member.
    fn admit(&self, serial: Serial, from: IpAddr) -> Result<()> {
        let (host, _) = self.enrollment(serial)?;
        // A client becomes a member if it recovers the store from a backup.
        if host.client_only && self.node.state().directory.member(serial).is_none() {
            return Err(Error::new(ErrorCode::PermissionDenied, "a client cannot connect to etcd"));
        }

        self.node.admit(serial, from)?;
        self.node.update(|state| {
            state.sources.insert(serial, from);
        })
    }

    /// Checks that this host reaches the etcd of `voter`.
    fn probe_voter(&self, voter: &Member) -> Result<()> {
        let is_admitted = self.node.member(voter)?.call::<()>(&Request::Admit, ADMIT_TIMEOUT).is_ok();
        for port in [STORE_PORT, PEER_PORT] {
            match client::try_connect(voter.address, port) {
                Ok(_) => {}
                // The voter's daemon may be down. Until it returns, Raft uses the connections that its etcd opens.
                Err(error) if error.kind() == ErrorKind::ConnectionRefused && !is_admitted => {}
                Err(error) => return Err(client::connect_error(voter.address, port, error.kind())),
            }
        }
        Ok(())
    }

    /// Checks that this host can run etcd and reach the members.
    fn probe(&self, directory: Unverified, etcd: Version) -> Result<()> {
        // A host that has just lost its membership must first stop its old etcd.
        removal::apply(&self.node, ClusterUpdate { directory: Some(directory), revocation: None })?;
        let state = self.node.state();
        if self.node.is_detached() || state.own_member().is_some() {
            return Err(Error::state("the host is leaving the cluster, or is already a member"));
        }

        let installed = Version::installed()?;
        if !installed.can_join(etcd) {
            return Err(Error::new(
                ErrorCode::EtcdFailed,
                format!("etcd {installed} cannot join members that run {etcd}"),
            ));
        }

        for voter in state.directory.voters() {
            self.probe_voter(voter)?;
        }
        if let Some(free) = self.node.etcd_files().free_mib()
            && free < health::NEW_MEMBER_MIB
        {
            let message = format!("its disk has {free} MiB of free space, but etcd needs {}", health::NEW_MEMBER_MIB);
            return Err(Error::new(ErrorCode::EtcdFailed, message));
        }

        let (_, local) = self.node.addresses()?;
        let mut test = self.port_test.lock();
        // The sockets of an earlier probe must close before the ports can be bound again.
        *test = None;
        let opened = Instant::now();
        let store_port = server::listen(local, STORE_PORT)?;
        let peer_port = server::listen(local, PEER_PORT)?;
        *test = Some((opened, [store_port, peer_port]));
        Ok(())
    }

    fn add_member(&self, directory: Unverified, authority: Authority) -> Result<()> {
        let ca = &self.node.state().ca;
        if !authority.belongs_to(ca) {
            return Err(Error::new(ErrorCode::PermissionDenied, "the CA key is not that of this cluster"));
        }

        let directory = directory.verify::<Directory>(ca)?;
        let is_new = self.node.state().authority.is_none();
        if is_new {
            // etcd must know every revocation before it accepts its first client.
            self.node.load_roster()?;
        }

        *self.port_test.lock() = None;
        self.node.update(|state| {
            state.merge_directory(directory);
            state.authority = Some(authority);
        })?;
        self.node.sync_etcd(Restart::Staggered)?;

        // Unlike a client, a member joins overlays with host access.
        if is_new {
            let engine = self.node.engine()?;
            engine.reconcile();
        }
        Ok(())
    }
}
