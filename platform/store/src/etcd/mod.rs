//! The etcd backend, using the v3 gRPC API. All reads are linearizable.

pub(crate) mod admin;
pub(crate) mod database;
pub mod gateway;
mod grpc;
mod messages;
mod space;
mod txn;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use grpc::{Channel, Failure, Status};
use messages::{
    AuthenticateRequest, AuthenticateResponse, LeaseGrantRequest, LeaseRequest, LeaseResponse, PutRequest,
    RangeRequest, RangeResponse, TxnResponse,
};

use crate::prefix::{INTERNAL_MARKER, Prefix};
use crate::remote::credential::Credential;
use crate::remote::net::Tls;
use crate::remote::{FENCE_TTL, Outcome, Protocol, Remote, RequestError, RevisionTracker, Sender, refusal};
use crate::{Capabilities, Change, Endpoint, Entry, Error, LeaseId, Options, Servers, Store, Txn, prefix};

/// Maximum number of entries per page of a list.
const PAGE_SIZE: u64 = 1000;

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const COMPACT: &str = "/etcdserverpb.KV/Compact";
const TXN: &str = "/etcdserverpb.KV/Txn";
const MEMBER_LIST: &str = "/etcdserverpb.Cluster/MemberList";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const AUTHENTICATE: &str = "/etcdserverpb.Auth/Authenticate";

pub(crate) struct Etcd {
    prefix: Prefix,
    tls: Tls,
    servers: Option<crate::ServerList>,
    login: Option<(String, Credential)>,
    revisions: RevisionTracker,
    /// A key that this client may write, but never does.
    scratch: String,
}

pub(crate) fn open(servers: &Servers, options: &Options) -> Result<Arc<dyn Store>, Error> {
    if options.token.is_some() {
        let reason =
            "etcd does not support token authentication; hint: configure a username and password instead".to_owned();
        return Err(Error::Invalid { object: format!("etcd{servers}"), reason });
    }

    let protocol = Etcd {
        prefix: Prefix::new(&options.prefix)?,
        tls: Tls::new(servers.tls, options, b"h2")?,
        servers: options.servers.clone(),
        login: login(servers, options),
        revisions: RevisionTracker::new(),
        scratch: prefix::fence_prefix(&options.client_name),
    };
    let remote = Remote::start(protocol, servers, options)?;
    Ok(Arc::new(remote))
}

/// Returns the username and password. Credentials in the address take precedence and are never reloaded from a file.
fn login(servers: &Servers, options: &Options) -> Option<(String, Credential)> {
    if let Some((user, password)) = &servers.login {
        return Some((user.clone(), Credential::new(password.clone(), None)));
    }
    let (user, password) = options.login.as_ref()?;
    Some((user.clone(), Credential::new(password.clone(), options.secret_file.clone())))
}

impl Etcd {
    async fn range(&self, channel: &Channel, range: &RangeRequest) -> Result<RangeResponse, RequestError> {
        let baseline = self.revisions.baseline();
        let found: RangeResponse = channel.call(RANGE, range).await.map_err(request_error)?;
        self.revisions.observe(baseline, found.header.revision);
        Ok(found)
    }

    /// Checks that the cluster has a quorum and has not been restored from a backup.
    ///
    /// Reads back the last known write at its revision. If the write is missing, the history has been replaced.
    async fn quorum_read(&self, channel: &Channel) -> Result<(), RequestError> {
        let baseline = self.revisions.baseline();
        let Some((key, revision)) = self.revisions.last_write() else {
            let key = self.prefix.full(&format!("{INTERNAL_MARKER}probe"));
            self.range(channel, &RangeRequest::single(&key)).await?;
            return Ok(());
        };

        let range = RangeRequest { revision, keys_only: true, ..RangeRequest::single(&key) };
        match channel.call::<RangeResponse>(RANGE, &range).await {
            Ok(found) => {
                let present = found.kvs.first().is_some_and(|kv| kv.mod_revision == revision);
                if present {
                    self.revisions.observe(baseline, found.header.revision);
                } else {
                    self.revisions.replaced(baseline, found.header.revision);
                }
                Ok(())
            }
            // The revision was compacted, or is in the future after a restore. Check the current revision instead.
            Err(Failure::Status(Status { code: OUT_OF_RANGE, .. })) => {
                self.range(channel, &RangeRequest { keys_only: true, ..RangeRequest::single(&key) }).await?;
                Ok(())
            }
            Err(failure) => Err(request_error(failure)),
        }
    }

    fn entry(&self, kv: messages::KeyValue) -> Option<Entry> {
        let key = self.prefix.strip(kv.key_str())?;
        Some(Entry { key, value: kv.value, revision: kv.mod_revision })
    }

    /// Connects to `endpoint`, authenticates if there is a user, and checks that the server responds.
    async fn log_in(&self, endpoint: &Endpoint) -> Result<Channel, RequestError> {
        let mut channel = Channel::connect(&self.tls, endpoint).await?;
        if let Some((user, password)) = &self.login {
            let request = AuthenticateRequest { name: user.clone(), password: password.current() };
            match channel.call::<AuthenticateResponse>(AUTHENTICATE, &request).await {
                Ok(response) => channel.set_token(&response.token)?,
                // Ignore the credentials if the server does not require them.
                Err(Failure::Status(status)) if status.message.contains("authentication is not enabled") => {}
                Err(failure) => return Err(request_error(failure)),
            }
        }

        self.ping(&channel).await?;
        Ok(channel)
    }
}

impl Protocol for Etcd {
    type Conn = Channel;
    type WatchCursor = watch::WatchCursor;
    /// etcd's minimum lease TTL is 1.5 election timeouts, rounded up to seconds: 2 s by default. Servers with a longer
    /// election timeout raise the TTL themselves.
    const CAPABILITIES: Capabilities =
        Capabilities { every_change: true, several_prefixes: true, min_ttl: Duration::from_secs(2) };

    async fn connect(&self, endpoint: &Endpoint) -> Result<Channel, RequestError> {
        match self.log_in(endpoint).await {
            Ok(channel) => Ok(channel),
            Err(error) => Err(self.tls.explain_disconnect(endpoint, error).await),
        }
    }

    fn servers(&self) -> Option<Vec<Endpoint>> {
        self.servers.as_ref().map(crate::ServerList::get)
    }

    fn is_redundant(&self) -> bool {
        self.servers.as_ref().is_none_or(crate::ServerList::is_redundant)
    }

    fn is_open(&self, channel: &Channel) -> bool {
        channel.is_open()
    }

    async fn probe(&self, channel: &Channel) -> Result<(), RequestError> {
        self.quorum_read(channel).await
    }

    async fn ping(&self, channel: &Channel) -> Result<(), RequestError> {
        // etcd lists its members from memory. A user who may not list them gets a response too.
        match channel.call::<()>(MEMBER_LIST, &()).await.map_err(request_error) {
            Err(RequestError::Denied(_)) => Ok(()),
            outcome => outcome,
        }
    }

    async fn get(&self, channel: &Channel, key: &str) -> Result<Option<Entry>, RequestError> {
        let key = self.prefix.full(key);
        let found = self.range(channel, &RangeRequest::single(&key)).await?;
        Ok(found.kvs.into_iter().find_map(|kv| self.entry(kv)))
    }

    async fn list(&self, channel: &Channel, prefix: &str) -> Result<(Vec<Entry>, u64), RequestError> {
        let full = self.prefix.full(prefix);
        let end = messages::range_end(full.as_bytes());

        // Read every page at the revision of the first, so that the list is a consistent snapshot.
        let mut entries = Vec::new();
        let mut start_key = full;
        let mut revision = 0;
        loop {
            // etcd uses "\0" to mean the start of the key space.
            let key = if start_key.is_empty() { "\0" } else { &start_key };
            let request =
                RangeRequest { range_end: end.clone(), limit: PAGE_SIZE, revision, ..RangeRequest::single(key) };
            let found = self.range(channel, &request).await?;
            if revision == 0 {
                revision = found.header.revision;
            }

            let more = found.more && !found.kvs.is_empty();
            if let Some(last) = found.kvs.last() {
                start_key = format!("{}\0", last.key_str());
            }
            entries.extend(found.kvs.into_iter().filter_map(|kv| self.entry(kv)));
            if !more {
                return Ok((entries, revision));
            }
        }
    }

    async fn commit(&self, channel: &Channel, txn: &Txn, fence: &str) -> Result<Outcome, RequestError> {
        let baseline = self.revisions.baseline();
        let response = channel.call(TXN, &txn::encode(txn, &self.prefix, fence)).await;
        let done: TxnResponse = response.map_err(|failure| match &failure {
            Failure::Status(status) if status.message.contains("requested lease not found") => no_lease(txn),
            _ => request_error(failure),
        })?;
        self.revisions.observe(baseline, done.header.revision);
        let outcome = txn::outcome(txn, &done)?;

        // A gateway confirms no single change, because its review may have dropped one.
        if let Outcome::Committed(commit) = &outcome
            && !done.responses.is_empty()
            && let Some(put) = txn.changes.iter().find(|change| is_put(change))
        {
            self.revisions.record_write(&self.prefix.full(put.key()), commit.revision);
        }
        Ok(outcome)
    }

    async fn fence(&self, channel: &Channel, fence: &str) -> Result<(), RequestError> {
        let lease = self.grant(channel, FENCE_TTL).await?;
        let request = PutRequest { key: self.prefix.full(fence).into(), value: Vec::new(), lease: lease.0 as u64 };
        channel.call(PUT, &request).await.map_err(request_error)
    }

    async fn grant(&self, channel: &Channel, ttl: Duration) -> Result<LeaseId, RequestError> {
        // The longest TTL that etcd accepts.
        const MAX_TTL: Duration = Duration::from_secs(9_000_000_000);
        if ttl > MAX_TTL {
            let reason = "TTL is too long".to_owned();
            return Err(RequestError::Final(Error::Invalid { object: format!("lease of {ttl:?}"), reason }));
        }

        let ttl = ttl.max(Self::CAPABILITIES.min_ttl);
        let seconds = ttl.as_secs() + u64::from(ttl.subsec_nanos() > 0);
        let response: LeaseResponse =
            channel.call(GRANT, &LeaseGrantRequest { ttl: seconds, id: 0 }).await.map_err(request_error)?;
        Ok(LeaseId(u128::from(response.id)))
    }

    async fn keep_alive(&self, channel: &Channel, lease: LeaseId) -> Result<(), RequestError> {
        let expired = || RequestError::Final(Error::NoLease { lease });
        let Ok(id) = u64::try_from(lease.0) else { return Err(expired()) };
        let response: LeaseResponse = channel.call(KEEP_ALIVE, &LeaseRequest { id }).await.map_err(request_error)?;
        if response.ttl > 0 { Ok(()) } else { Err(expired()) }
    }

    async fn revoke(&self, channel: &Channel, lease: LeaseId) -> Result<(), RequestError> {
        let expired = || RequestError::Final(Error::NoLease { lease });
        let Ok(id) = u64::try_from(lease.0) else { return Err(expired()) };
        match channel.call(REVOKE, &LeaseRequest { id }).await {
            Ok(()) => Ok(()),
            Err(Failure::Status(status)) if status.message.contains("requested lease not found") => Err(expired()),
            Err(failure) => Err(request_error(failure)),
        }
    }

    async fn cursor(
        &self,
        channel: &Channel,
        prefix: &str,
        after: Option<u64>,
    ) -> Result<watch::WatchCursor, RequestError> {
        self.start_watch(channel, prefix, after).await
    }

    async fn watch(&self, channel: &Channel, cursor: &mut watch::WatchCursor, sender: &Sender) -> RequestError {
        self.run_watch(channel, cursor, sender).await
    }

    fn revisions(&self) -> &RevisionTracker {
        &self.revisions
    }

    async fn check_space(&self, channel: &Channel) -> Result<(), RequestError> {
        space::check_space(channel, &self.prefix, &self.scratch).await
    }

    async fn retains(&self, channel: &Channel, revisions: u64) -> Result<bool, RequestError> {
        space::retains(channel, &self.prefix, revisions).await
    }

    async fn compact(&self, channel: &Channel, keep: u64) -> Result<bool, RequestError> {
        space::compact(channel, &self.prefix, keep).await
    }
}

fn is_put(change: &Change) -> bool {
    matches!(change, Change::Put { .. })
}

/// Builds a `NoLease` error for the first lease in `txn`, because etcd does not report which lease is missing.
fn no_lease(txn: &Txn) -> RequestError {
    let lease = txn.leases().next().unwrap_or(LeaseId(0));
    RequestError::Final(Error::NoLease { lease })
}

/// Starts the message of a [`gateway`] that has not applied a request.
const FROM_GATEWAY: &str = "trunkline: ";

// gRPC status codes.
const UNKNOWN: u32 = 2;
const INVALID_ARGUMENT: u32 = 3;
const NOT_FOUND: u32 = 5;
const PERMISSION_DENIED: u32 = 7;
const RESOURCE_EXHAUSTED: u32 = 8;
const FAILED_PRECONDITION: u32 = 9;
pub(super) const OUT_OF_RANGE: u32 = 11;
const UNIMPLEMENTED: u32 = 12;
const UNAVAILABLE: u32 = 14;
const UNAUTHENTICATED: u32 = 16;

/// Classifies a failed call by whether it may have been applied and whether it can be retried.
fn request_error(failure: Failure) -> RequestError {
    let status = match failure {
        Failure::NotSent(reason) => return RequestError::Retryable(reason),
        Failure::Lost(reason) => return RequestError::Lost(reason),
        Failure::Status(status) => status,
    };
    if let Some(reason) = status.message.strip_prefix(FROM_GATEWAY) {
        return match status.code {
            PERMISSION_DENIED => RequestError::Final(Error::Denied(reason.to_owned())),
            _ => RequestError::Retryable(reason.to_owned()),
        };
    }

    let reason = status.message.strip_prefix("etcdserver: ").unwrap_or(&status.message).to_owned();
    if status.has_old_permissions() {
        return RequestError::Retryable(reason);
    }

    match status.code {
        // The token expired or the member restarted. Reconnecting obtains a new token.
        UNAUTHENTICATED => RequestError::Retryable(reason),
        // etcd returns these errors before it proposes the request to the cluster, so a retry is safe.
        UNAVAILABLE if reason.contains("no leader") || reason.contains("not capable") => {
            RequestError::Retryable(reason)
        }
        RESOURCE_EXHAUSTED if reason.contains("too many requests") => RequestError::Retryable(reason),
        RESOURCE_EXHAUSTED if reason.contains("database space exceeded") => RequestError::Final(Error::Full { reason }),
        PERMISSION_DENIED => refusal::refused(&reason),
        INVALID_ARGUMENT if reason.contains("authentication failed") || reason.contains("user name is empty") => {
            refusal::refused(&reason)
        }
        INVALID_ARGUMENT | RESOURCE_EXHAUSTED | FAILED_PRECONDITION | OUT_OF_RANGE | UNIMPLEMENTED => {
            RequestError::Denied(reason)
        }
        _ => RequestError::Lost(reason),
    }
}

/// Feeds `bytes` to every etcd response decoder.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz_decoders(bytes: &[u8]) {
    use std::hint::black_box;

    let mut stream = grpc::FrameDecoder(bytes.to_vec());
    while let Ok(Some(_)) = stream.next() {}

    if let Ok(done) = grpc::decode(bytes) {
        let conditions = Txn::new().absent("a").exists("b").unchanged("c", 1);
        let _ = black_box(txn::outcome(&conditions, &done));
    }

    let _ = black_box((grpc::decode::<RangeResponse>(bytes), grpc::decode::<messages::WatchResponse>(bytes)));
    let _ = black_box((grpc::decode::<LeaseResponse>(bytes), grpc::decode::<AuthenticateResponse>(bytes)));
}
