//! Failover, timeouts and fencing shared by the etcd and Consul backends.
//!
//! A [`Protocol`] implements requests to a single server, and [`Remote`] turns it into a [`Store`]. Network I/O runs on
//! a dedicated thread (see [`driver`]).

pub(crate) mod credential;
mod driver;
mod fence;
mod lanes;
pub(crate) mod net;
mod pace;
mod pool;
mod queue;
pub(crate) mod refusal;
mod revision;
mod tcp;

use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use driver::Driver;
pub(crate) use fence::FENCE_TTL;
use fence::Fence;
use lanes::Lanes;
use pool::{Member, Pool};
pub(crate) use queue::Sender;
pub(crate) use revision::RevisionTracker;
use tokio::time::{Instant, sleep, timeout};

use crate::{
    Capabilities, Commit, Entry, Error, Health, LeaseId, Maintenance, Options, Pending, Servers, Store, Txn, Watch,
    backoff,
};

/// Delay between attempts of an operation.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The failure of a request to one server, classified by whether it can be retried.
#[derive(Debug, Clone)]
pub(crate) enum RequestError {
    /// The server responded with a definitive error, which is returned to the caller.
    Final(Error),
    /// The request was not applied and may succeed later or on another server.
    Retryable(String),
    /// No response was received, so the request may have been applied.
    Lost(String),
    /// The request was not applied and a retry will not help, as with an authentication or permission error.
    Denied(String),
}

impl RequestError {
    pub(crate) fn reason(&self) -> &str {
        match self {
            RequestError::Final(_) => "answered",
            RequestError::Retryable(reason) | RequestError::Lost(reason) | RequestError::Denied(reason) => reason,
        }
    }
}

/// The outcome of a commit request that did not fail.
pub(crate) enum Outcome {
    Committed(Commit),
    /// The transaction was not applied because its fence key exists.
    Fenced,
}

/// The requests to a single server that a remote backend must implement.
pub(crate) trait Protocol: Send + Sync + Sized + 'static {
    /// A connection to one server. It is used only after a successful [probe](Protocol::probe).
    type Conn: Send + Sync + 'static;
    /// The position from which a watch starts or resumes.
    type WatchCursor: Send + 'static;
    const CAPABILITIES: Capabilities;

    fn connect(&self, endpoint: &crate::Endpoint) -> impl Future<Output = Result<Self::Conn, RequestError>> + Send;
    /// Returns the current servers, if they can differ from those that the store was opened with.
    fn servers(&self) -> Option<Vec<crate::Endpoint>> {
        None
    }
    /// Returns whether the other servers, if there are any, can take over from one that fails.
    fn is_redundant(&self) -> bool {
        true
    }
    /// Returns whether the connection appears usable, without performing I/O.
    fn is_open(&self, conn: &Self::Conn) -> bool;
    /// Checks the server's health with a read that requires a quorum.
    fn probe(&self, conn: &Self::Conn) -> impl Future<Output = Result<(), RequestError>> + Send;
    /// Checks that the server runs and has a leader, without waiting for its disk. Never completes if the protocol has
    /// no such request.
    fn ping(&self, _conn: &Self::Conn) -> impl Future<Output = Result<(), RequestError>> + Send {
        std::future::pending()
    }
    fn get(&self, conn: &Self::Conn, key: &str) -> impl Future<Output = Result<Option<Entry>, RequestError>> + Send;
    fn list(
        &self,
        conn: &Self::Conn,
        prefix: &str,
    ) -> impl Future<Output = Result<(Vec<Entry>, u64), RequestError>> + Send;
    fn commit(
        &self,
        conn: &Self::Conn,
        txn: &Txn,
        fence: &str,
    ) -> impl Future<Output = Result<Outcome, RequestError>> + Send;
    /// Creates the key `fence` with a TTL of [`FENCE_TTL`], which blocks all transactions guarded by it.
    fn fence(&self, conn: &Self::Conn, fence: &str) -> impl Future<Output = Result<(), RequestError>> + Send;
    fn grant(&self, conn: &Self::Conn, ttl: Duration) -> impl Future<Output = Result<LeaseId, RequestError>> + Send;
    fn keep_alive(&self, conn: &Self::Conn, lease: LeaseId) -> impl Future<Output = Result<(), RequestError>> + Send;
    fn revoke(&self, conn: &Self::Conn, lease: LeaseId) -> impl Future<Output = Result<(), RequestError>> + Send;
    /// Returns a cursor for watching `prefix` after revision `after`, or from now on if it is `None`.
    fn cursor(
        &self,
        conn: &Self::Conn,
        prefix: &str,
        after: Option<u64>,
    ) -> impl Future<Output = Result<Self::WatchCursor, RequestError>> + Send;
    /// Streams changes to `sender` and advances `cursor` until an error occurs. A `Final` error ends the watch. After
    /// any other error the caller reconnects.
    fn watch(
        &self,
        conn: &Self::Conn,
        cursor: &mut Self::WatchCursor,
        sender: &Sender,
    ) -> impl Future<Output = RequestError> + Send;
    fn revisions(&self) -> &RevisionTracker;
    /// Implements [`Maintenance::check_space`].
    fn check_space(&self, _conn: &Self::Conn) -> impl Future<Output = Result<(), RequestError>> + Send {
        async { Ok(()) }
    }
    /// Implements [`Maintenance::retains`].
    fn retains(&self, _conn: &Self::Conn, _revisions: u64) -> impl Future<Output = Result<bool, RequestError>> + Send {
        async { Ok(false) }
    }
    /// Implements [`Maintenance::compact`].
    fn compact(&self, _conn: &Self::Conn, _keep: u64) -> impl Future<Output = Result<bool, RequestError>> + Send {
        async { Ok(false) }
    }
}

/// A [`Store`] backed by a cluster of servers.
pub(crate) struct Remote<P: Protocol> {
    inner: Arc<Inner<P>>,
    lanes: Arc<Lanes>,
    driver: Driver,
}

struct Inner<P: Protocol> {
    protocol: Arc<P>,
    pool: Pool<P>,
    fence: Fence,
    timeout: Duration,
}

impl<P: Protocol> Remote<P> {
    pub(crate) fn start(protocol: P, servers: &Servers, options: &Options) -> Result<Remote<P>, Error> {
        let protocol = Arc::new(protocol);
        let timeout = options.timeout;
        let id = getrandom::u64().map_err(|error| Error::Unavailable {
            operation: "open store",
            object: servers.endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join(","),
            reason: format!("failed to generate a random number: {error}"),
        })?;
        let pool = Pool::new(Arc::clone(&protocol), servers.endpoints.clone(), timeout);
        let inner = Arc::new(Inner { protocol, pool, fence: Fence::new(&options.client_name, id), timeout });

        let lanes = Arc::<Lanes>::default();
        let in_flight = Arc::clone(&lanes);
        let driver = Driver::start(async move {
            let _ = self::timeout(timeout, in_flight.idle()).await;
        })?;

        let supervised = Arc::clone(&inner);
        driver.spawn(async move { supervised.pool.supervise().await });
        Ok(Remote { inner, lanes, driver })
    }

    fn enqueue(&self, txn: Txn) -> Pending {
        let (responder, pending) = Pending::channel();
        let inner = Arc::clone(&self.inner);
        self.lanes.submit(&self.driver.handle(), async move { responder.send(inner.commit(&txn).await) });
        pending
    }

    /// Runs an operation that is safe to retry, after writing any outstanding fence.
    fn call<T, F>(
        &self,
        operation: &'static str,
        object: &str,
        request: impl Fn(Arc<P>, Arc<Member<P::Conn>>) -> F + Send + Sync + 'static,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, RequestError>> + Send + 'static,
    {
        let inner = Arc::clone(&self.inner);
        let object = object.to_owned();
        self.driver.call(async move {
            let deadline = Instant::now() + inner.timeout;
            inner.ensure_fenced(operation, &object, deadline).await?;
            inner.retry(operation, &object, deadline, &request).await
        })
    }
}

impl<P: Protocol> Inner<P> {
    /// Retries `request` until it succeeds, fails permanently or reaches `deadline`.
    async fn retry<T, F: Future<Output = Result<T, RequestError>> + Send>(
        &self,
        operation: &'static str,
        object: &str,
        deadline: Instant,
        request: &(impl Fn(Arc<P>, Arc<Member<P::Conn>>) -> F + Send + Sync),
    ) -> Result<T, Error> {
        loop {
            let member = self.member(operation, object, deadline).await?;
            let future = request(Arc::clone(&self.protocol), Arc::clone(&member));
            match self.attempt(&member, deadline, future).await {
                Ok(response) => return Ok(response),
                Err(RequestError::Final(error)) => return Err(error),
                Err(RequestError::Denied(reason)) => {
                    return Err(unavailable(operation, object, member.annotate(&reason)));
                }
                Err(error) => self.backoff(operation, object, deadline, member.annotate(error.reason())).await?,
            }
        }
    }

    /// Commits `txn`. Retries only if the previous attempt is known not to have been applied.
    async fn commit(&self, txn: &Txn) -> Result<Commit, Error> {
        const OPERATION: &str = "commit";
        let deadline = Instant::now() + self.timeout;
        let object = txn.changes.first().map_or("transaction", |change| change.key());

        loop {
            self.ensure_fenced(OPERATION, object, deadline).await?;
            let member = self.member(OPERATION, object, deadline).await?;
            let fence = self.fence.key();
            match self.attempt(&member, deadline, self.protocol.commit(&member.conn, txn, &fence)).await {
                Ok(Outcome::Committed(commit)) => return Ok(commit),
                Ok(Outcome::Fenced) => {}
                Err(RequestError::Final(error)) => return Err(error),
                Err(RequestError::Denied(reason)) => {
                    return Err(unavailable(OPERATION, object, member.annotate(&reason)));
                }
                Err(RequestError::Retryable(reason)) => {
                    self.backoff(OPERATION, object, deadline, member.annotate(&reason)).await?;
                }
                Err(RequestError::Lost(reason)) => {
                    self.fence.record_lost_response();
                    let object = object.to_owned();
                    let reason = member.annotate(&reason);
                    return Err(Error::Unknown { operation: OPERATION, object, reason });
                }
            }
        }
    }

    /// Writes a fence if a commit response was lost, so that the transaction cannot be applied later.
    async fn ensure_fenced(&self, operation: &'static str, object: &str, deadline: Instant) -> Result<(), Error> {
        self.fence.ensure_fenced(|key| self.write_fence(operation, object, deadline, key)).await
    }

    async fn write_fence(
        &self,
        operation: &'static str,
        object: &str,
        deadline: Instant,
        key: String,
    ) -> Result<(), Error> {
        let request = move |protocol: Arc<P>, member: Arc<Member<P::Conn>>| {
            let key = key.clone();
            async move { protocol.fence(&member.conn, &key).await }
        };
        self.retry(operation, object, deadline, &request).await
    }

    async fn member(
        &self,
        operation: &'static str,
        object: &str,
        deadline: Instant,
    ) -> Result<Arc<Member<P::Conn>>, Error> {
        loop {
            let found = tokio::select! {
                biased;
                found = self.pool.member() => found,
                () = self.pool.pace.expired(deadline) => Err(RequestError::Lost(self.timeout_reason())),
            };
            match found {
                Ok(member) => return Ok(member),
                Err(RequestError::Retryable(reason)) => self.backoff(operation, object, deadline, reason).await?,
                Err(error) => return Err(unavailable(operation, object, error.reason().to_owned())),
            }
        }
    }

    /// Returns the last connection error, or a generic timeout message if there is none.
    fn timeout_reason(&self) -> String {
        let health = self.pool.health();
        health.error.unwrap_or_else(|| format!("{}: no response within {:?}", health.endpoint, self.timeout))
    }

    async fn attempt<T>(
        &self,
        member: &Member<P::Conn>,
        deadline: Instant,
        future: impl Future<Output = Result<T, RequestError>>,
    ) -> Result<T, RequestError> {
        let started = Instant::now();
        let outcome = tokio::select! {
            biased;
            outcome = future => outcome,
            reason = member.failed() => return Err(RequestError::Lost(reason)),
            () = self.pool.pace.expired(deadline) => {
                Err(RequestError::Lost(format!("no response within {:?}", self.timeout)))
            }
        };

        match outcome {
            // The server's other requests may still succeed, so the probe decides whether to leave it.
            Err(RequestError::Lost(reason)) if started.elapsed() > self.timeout && self.pool.pace.is_slow() => {
                Err(RequestError::Lost(format!("the server is running, but its disk or CPU is too slow ({reason})")))
            }
            Err(RequestError::Retryable(ref reason) | RequestError::Lost(ref reason)) => {
                self.pool.fail(member, reason);
                outcome
            }
            _ => outcome,
        }
    }

    async fn backoff(
        &self,
        operation: &'static str,
        object: &str,
        deadline: Instant,
        reason: String,
    ) -> Result<(), Error> {
        if Instant::now() + RETRY_DELAY >= self.pool.pace.extend(deadline) {
            return Err(unavailable(operation, object, reason));
        }
        sleep(RETRY_DELAY).await;
        Ok(())
    }

    /// Runs a watch, failing over between servers as needed. Returns the error that ended it.
    async fn watch(&self, mut cursor: P::WatchCursor, sender: &Sender) -> Error {
        let mut rollbacks = self.protocol.revisions().rollbacks();
        loop {
            // In a long outage, only the supervisor connects, so that the load does not grow with the watches.
            let Ok(member) = self.pool.member().await else {
                sender.connected(false);
                tokio::select! {
                    () = sleep(backoff::reconnect_delay(self.pool.health().since.elapsed())) => continue,
                    error = rollbacks.next() => return error,
                }
            };

            let error = tokio::select! {
                biased;
                error = rollbacks.next() => return error,
                error = self.protocol.watch(&member.conn, &mut cursor, sender) => error,
                reason = member.failed() => RequestError::Lost(reason),
            };

            sender.connected(false);
            match error {
                RequestError::Final(error) => return error,
                error => tracing::debug!(reason = error.reason(), "store watch was interrupted; reconnecting"),
            }
            sleep(RETRY_DELAY / 5).await;
        }
    }
}

fn unavailable(operation: &'static str, object: &str, reason: String) -> Error {
    Error::Unavailable { operation, object: object.to_owned(), reason }
}

impl<P: Protocol> Store for Remote<P> {
    fn get(&self, key: &str) -> Result<Option<Entry>, Error> {
        let shared = Arc::<str>::from(key);
        self.call("get", key, move |protocol, member| {
            let key = Arc::clone(&shared);
            async move { protocol.get(&member.conn, &key).await }
        })
    }

    fn list(&self, prefix: &str) -> Result<(Vec<Entry>, u64), Error> {
        let shared = Arc::<str>::from(prefix);
        self.call("list", prefix, move |protocol, member| {
            let prefix = Arc::clone(&shared);
            async move { protocol.list(&member.conn, &prefix).await }
        })
    }

    fn submit(&self, txn: Txn) -> Pending {
        match txn.validate() {
            Ok(()) => self.enqueue(txn),
            Err(error) => Pending::ready(Err(error)),
        }
    }

    fn watch(&self, prefix: &str, after: Option<u64>) -> Result<Watch, Error> {
        let shared = Arc::<str>::from(prefix);
        let cursor = self.call("watch", prefix, move |protocol, member| {
            let prefix = Arc::clone(&shared);
            async move { protocol.cursor(&member.conn, &prefix, after).await }
        })?;

        let (sender, receiver) = queue::queue(P::CAPABILITIES.several_prefixes);
        let inner = Arc::clone(&self.inner);
        self.driver.spawn(async move {
            tokio::select! {
                () = sender.closed() => {}
                error = inner.watch(cursor, &sender) => sender.end(error),
            }
        });
        Ok(Watch::new(receiver))
    }

    fn grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        if ttl.is_zero() {
            let reason = "TTL must be greater than zero".to_owned();
            return Err(Error::Invalid { object: format!("lease of {ttl:?}"), reason });
        }
        self.call("grant", "lease", move |protocol, member| async move { protocol.grant(&member.conn, ttl).await })
    }

    fn keep_alive(&self, lease: LeaseId) -> Result<(), Error> {
        self.call("renew", &format!("lease {lease}"), move |protocol, member| async move {
            protocol.keep_alive(&member.conn, lease).await
        })
    }

    fn revoke(&self, lease: LeaseId) -> Result<(), Error> {
        let attempted = Arc::<AtomicBool>::default();
        self.call("revoke", &format!("lease {lease}"), move |protocol, member| {
            let is_retry = attempted.swap(true, Ordering::Relaxed);
            async move {
                match protocol.revoke(&member.conn, lease).await {
                    // An earlier attempt revoked the lease, but its response was lost.
                    Err(RequestError::Final(Error::NoLease { .. })) if is_retry => Ok(()),
                    outcome => outcome,
                }
            }
        })
    }

    fn capabilities(&self) -> Capabilities {
        P::CAPABILITIES
    }

    fn health(&self) -> Health {
        Health { revision: Some(self.inner.protocol.revisions().highest()), ..self.inner.pool.health() }
    }

    fn maintenance(&self) -> Option<&dyn Maintenance> {
        Some(self)
    }
}

impl<P: Protocol> Maintenance for Remote<P> {
    fn check_space(&self) -> Result<(), Error> {
        self.call("check", "free space", |protocol, member| async move { protocol.check_space(&member.conn).await })
    }

    fn retains(&self, revisions: u64) -> Result<bool, Error> {
        self.call(
            "check",
            "history",
            move |protocol, member| async move { protocol.retains(&member.conn, revisions).await },
        )
    }

    fn compact(&self, keep: u64) -> Result<bool, Error> {
        self.call(
            "compact",
            "history",
            move |protocol, member| async move { protocol.compact(&member.conn, keep).await },
        )
    }

    fn commit_unchecked(&self, txn: Txn) -> Result<Commit, Error> {
        self.enqueue(txn).wait()
    }

    fn switch_server(&self) {
        let inner = Arc::clone(&self.inner);
        // Without a connection, there is no server to avoid.
        let _ = self.driver.call(async move {
            if let Ok(member) = inner.pool.member().await {
                inner.pool.avoid(&member);
            }
            Ok(())
        });
    }
}

impl<P: Protocol> fmt::Debug for Remote<P> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remote").field("health", &self.inner.pool.health()).finish_non_exhaustive()
    }
}
