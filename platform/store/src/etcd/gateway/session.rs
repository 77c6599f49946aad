//! One connection of a client, and the connection to etcd that serves it.
//!
//! Clients share no connection to etcd, because one that stops reading would use up its flow-control window.

use std::fmt::Display;
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use tokio::sync::{OnceCell, Semaphore};
use tokio::task::JoinSet;

use super::Client;
use super::account::Account;
use super::history::RecentWrites;
use crate::Endpoint;
use crate::etcd::admin::StatusResponse;
use crate::etcd::grpc::{Channel, Failure, Status};
use crate::etcd::messages::{RangeRequest, RangeResponse};
use crate::etcd::{FROM_GATEWAY, MEMBER_LIST, PERMISSION_DENIED, RANGE, UNAVAILABLE, UNKNOWN};
use crate::prefix::Prefix;
use crate::remote::net::Tls;

/// The data that etcd can send for one call before the client has read it.
const WINDOW_BYTES: u32 = 1 << 20;
/// The head start that each server has over the next one.
const STAGGER: Duration = Duration::from_secs(1);
/// The number of lists that are held in memory. Further ones wait.
const MAX_LISTS: usize = 2;
/// The number of single records that are held in memory. Further ones wait.
const MAX_GETS: usize = 64;
/// The space that etcd needs for a write, in addition to its key and value.
pub(super) const WRITE_OVERHEAD: usize = 256;

pub(super) struct Session {
    pub(super) client: Client,
    pub(super) account: Arc<Account>,
    /// Identifies this connection in the account.
    pub(super) socket: Weak<TcpStream>,
    pub(super) recent: Arc<Mutex<RecentWrites>>,
    pub(super) prefix: Prefix,
    pub(super) lists: Arc<Semaphore>,
    pub(super) gets: Arc<Semaphore>,
    tls: Tls,
    etcd: OnceCell<Channel>,
    /// The revision at which the store first confirmed the client's access.
    admitted: OnceCell<u64>,
}

impl Session {
    pub(super) fn new(
        client: Client,
        account: Arc<Account>,
        socket: Weak<TcpStream>,
        recent: Arc<Mutex<RecentWrites>>,
        tls: Tls,
        prefix: Prefix,
    ) -> Self {
        let lists = Arc::new(Semaphore::new(MAX_LISTS));
        let gets = Arc::new(Semaphore::new(MAX_GETS));
        Self {
            client,
            account,
            socket,
            recent,
            prefix,
            lists,
            gets,
            tls,
            etcd: OnceCell::new(),
            admitted: OnceCell::new(),
        }
    }

    pub(super) fn is_usable(&self) -> bool {
        self.client.rules.is_served() && self.etcd.get().is_none_or(Channel::is_open)
    }

    /// Returns the connection to etcd. Fails unless the client has access.
    pub(super) async fn etcd(&self) -> Result<&Channel, Status> {
        self.admitted.get_or_try_init(|| self.confirm_enrollment()).await?;
        self.channel().await
    }

    /// Checks that etcd has a leader. This reveals nothing else, and must not wait for a slow disk as reads do.
    pub(super) async fn ping(&self) -> Result<(), Status> {
        if !self.etcd.initialized() {
            // The first read connects. A client that gave up on a busy member would only cause more handshakes.
            self.client.rules.servers().map_err(unavailable)?;
            return Ok(());
        }
        Ok(self.channel().await?.call(MEMBER_LIST, &()).await?)
    }

    async fn channel(&self) -> Result<&Channel, Status> {
        if !self.client.rules.is_served() {
            return Err(unavailable("the member no longer serves this host"));
        }
        self.etcd.get_or_try_init(|| self.connect()).await
    }

    pub(super) async fn call<R: Message + Default>(&self, path: &str, request: &impl Message) -> Result<R, Status> {
        Ok(self.etcd().await?.call(path, request).await?)
    }

    async fn connect(&self) -> Result<Channel, Status> {
        let servers = self.client.rules.servers().map_err(unavailable)?;
        let mut attempts = JoinSet::new();
        for (server, position) in servers.into_iter().zip(0u32..) {
            attempts.spawn(try_server(self.tls.clone(), server, STAGGER * position));
        }

        let mut reasons = Vec::new();
        while let Some(attempt) = attempts.join_next().await {
            match attempt.map_err(unavailable)? {
                Ok(channel) => return Ok(channel),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(unavailable(format!("the member cannot reach etcd: {}", reasons.join(", "))))
    }

    /// Fails unless the store says that the client has access now. Returns the store's revision.
    pub(super) async fn confirm_enrollment(&self) -> Result<u64, Status> {
        let request = RangeRequest::single(&self.prefix.full(&self.client.enrollment));
        let found: RangeResponse = self.channel().await?.call(RANGE, &request).await?;
        if self.client.rules.is_enrolled(found.kvs.first().map(|kv| kv.value.as_slice())) {
            return Ok(found.header.revision);
        }
        Err(unavailable("this host is not enrolled in the cluster"))
    }

    /// Takes a write of `bytes` from the client's budget.
    pub(super) async fn charge(&self, bytes: usize) -> Result<(), Status> {
        let budget = &self.account.budget;
        if budget.lock().needs_refill(Instant::now()) {
            let status: StatusResponse = self.call("/etcdserverpb.Maintenance/Status", &()).await?;
            budget.lock().refill(Instant::now(), status.db_size_in_use);
        }

        if budget.lock().spend((bytes + WRITE_OVERHEAD) as u64) {
            return Ok(());
        }
        Err(denied("this host has written too much to the store; hint: look for containers that keep restarting"))
    }

    /// Returns a key of a request without the store's prefix.
    pub(super) fn relative<'k>(&self, key: &'k [u8]) -> Result<&'k str, Status> {
        let relative = str::from_utf8(key).ok().and_then(|key| key.strip_prefix(&self.prefix.full("")));
        relative.ok_or_else(unsupported)
    }
}

/// Connects to `server` after `delay`, and checks that it is a voter with a leader.
async fn try_server(tls: Tls, server: Endpoint, delay: Duration) -> Result<Channel, String> {
    tokio::time::sleep(delay).await;
    let connected = Channel::with_window(&tls, &server, WINDOW_BYTES).await;
    let channel = connected.map_err(|error| error.reason().to_owned())?;
    channel.call::<()>(MEMBER_LIST, &()).await.map_err(|failure| Status::from(failure).message)?;
    Ok(channel)
}

impl From<Failure> for Status {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::NotSent(reason) => unavailable(reason),
            Failure::Lost(reason) => unknown(reason),
            Failure::Status(status) => status,
        }
    }
}

/// Reports a request that was not applied, and that another gateway may accept.
pub(super) fn unavailable(reason: impl Display) -> Status {
    Status { code: UNAVAILABLE, message: format!("{FROM_GATEWAY}{reason}") }
}

/// Reports a request that may have been applied.
pub(super) fn unknown(reason: impl Display) -> Status {
    Status { code: UNKNOWN, message: reason.to_string() }
}

pub(super) fn denied(reason: impl Display) -> Status {
    Status { code: PERMISSION_DENIED, message: format!("{FROM_GATEWAY}{reason}") }
}

pub(super) fn unsupported() -> Status {
    denied("a client of the store cannot make this request")
}
