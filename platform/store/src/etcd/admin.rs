//! etcd's membership and maintenance calls, for the program that runs the servers.

use std::time::Duration;

use prost::Message;

use super::grpc::{Channel, Failure};
use super::messages::{RangeRequest, RangeResponse};
use super::{PAGE_SIZE, RANGE, messages};
use crate::prefix::Prefix;
use crate::remote::RequestError;
use crate::remote::net::Tls;
use crate::{Endpoint, Entry, Error, Options};

/// Time limit for reading all keys.
const DUMP_TIMEOUT: Duration = Duration::from_secs(120);

/// A member of an etcd cluster (`Member` in rpc.proto).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct EtcdMember {
    /// The ID that etcd assigned.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The member's name, which is empty until it has started for the first time.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The URLs to which the other members send Raft messages.
    #[prost(string, repeated, tag = "3")]
    pub peer_urls: Vec<String>,
    /// Whether the member receives the log without voting.
    #[prost(bool, tag = "5")]
    pub is_learner: bool,
}

/// The state of an etcd server that responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EtcdStatus {
    /// Whether the server follows a leader, or is the leader.
    pub has_leader: bool,
}

#[derive(Message)]
struct MemberListResponse {
    #[prost(message, repeated, tag = "2")]
    members: Vec<EtcdMember>,
}

#[derive(Message)]
struct MemberAddRequest {
    #[prost(string, tag = "1")]
    peer_url: String,
    #[prost(bool, tag = "2")]
    is_learner: bool,
}

#[derive(Message)]
struct MemberAddResponse {
    #[prost(message, required, tag = "2")]
    member: EtcdMember,
}

/// `MemberPromoteRequest`, `MemberRemoveRequest` or `MemberUpdateRequest`.
#[derive(Message)]
struct MemberRequest {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(string, optional, tag = "2")]
    peer_url: Option<String>,
}

#[derive(Message)]
pub(super) struct StatusResponse {
    #[prost(string, tag = "2")]
    version: String,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(uint64, tag = "9")]
    pub(super) db_size_in_use: u64,
}

/// A blocking client that opens a new connection for each call and never retries.
///
/// Every call fails with [`Error::Unavailable`] if the server rejects it or does not respond within
/// [`Options::timeout`]. A change may still have been applied, so the caller must list the members again.
pub struct EtcdAdmin {
    tls: Tls,
    prefix: Prefix,
    timeout: Duration,
}

impl EtcdAdmin {
    /// Creates a client with the TLS files, key prefix and timeout in `options`.
    ///
    /// # Errors
    /// Fails if a TLS file is unusable, or the prefix is invalid.
    pub fn new(options: &Options) -> Result<Self, Error> {
        let requires_tls = false;
        let tls = Tls::new(requires_tls, options, b"h2")?;
        let prefix = Prefix::new(&options.prefix)?;
        Ok(Self { tls, prefix, timeout: options.timeout })
    }

    /// Returns the state of one server, which may be a learner.
    ///
    /// # Errors
    /// Fails if the server cannot be reached in time.
    pub fn status(&self, server: &Endpoint) -> Result<EtcdStatus, Error> {
        self.call("query", server, self.timeout, async |channel| {
            match channel.call::<StatusResponse>("/etcdserverpb.Maintenance/Status", &()).await {
                Ok(status) => Ok(EtcdStatus { has_leader: status.leader != 0 }),
                Err(Failure::Status(_)) => Ok(EtcdStatus { has_leader: false }),
                Err(failure) => Err(failure),
            }
        })
    }

    /// Returns the version of a server, such as `3.5.16`. Fails unless it has a leader.
    pub fn version(&self, server: &Endpoint) -> Result<String, Error> {
        self.call("query", server, self.timeout, async |channel| {
            let status: StatusResponse = channel.call("/etcdserverpb.Maintenance/Status", &()).await?;
            Ok(status.version)
        })
    }

    /// Lists the members. Fails unless `server` is a voter with a quorum.
    pub fn members(&self, server: &Endpoint) -> Result<Vec<EtcdMember>, Error> {
        self.call("list the members of", server, self.timeout, async |channel| {
            // etcd 3.4 lists members from its local state. A linearizable read first brings that state up to date.
            channel.call::<RangeResponse>(RANGE, &RangeRequest::single("members")).await?;
            let response: MemberListResponse = channel.call("/etcdserverpb.Cluster/MemberList", &()).await?;
            Ok(response.members)
        })
    }

    /// Adds a learner that will listen at `peer_url`, and returns its ID.
    ///
    /// # Errors
    /// Fails if the server refuses, or does not respond in time. In the latter case, the change may have happened.
    pub fn add_learner(&self, server: &Endpoint, peer_url: &str) -> Result<u64, Error> {
        let request = MemberAddRequest { peer_url: peer_url.to_owned(), is_learner: true };
        self.call("add a learner through", server, self.timeout, async |channel| {
            let response: MemberAddResponse = channel.call("/etcdserverpb.Cluster/MemberAdd", &request).await?;
            Ok(response.member.id)
        })
    }

    /// Makes a learner a voter. etcd rejects this until the learner has caught up with the leader.
    ///
    /// # Errors
    /// Fails if the server refuses, or does not respond in time. In the latter case, the change may have happened.
    pub fn promote(&self, server: &Endpoint, id: u64) -> Result<(), Error> {
        self.call("promote a learner through", server, self.timeout, async |channel| {
            channel.call("/etcdserverpb.Cluster/MemberPromote", &MemberRequest { id, peer_url: None }).await
        })
    }

    /// Replaces the URLs at which the other members reach a member.
    ///
    /// # Errors
    /// Fails if the server refuses, or does not respond in time. In the latter case, the change may have happened.
    pub fn set_peer_url(&self, server: &Endpoint, id: u64, peer_url: String) -> Result<(), Error> {
        self.call("update a member through", server, self.timeout, async |channel| {
            channel.call("/etcdserverpb.Cluster/MemberUpdate", &MemberRequest { id, peer_url: Some(peer_url) }).await
        })
    }

    /// Removes a member. etcd rejects this unless the voters that remain have had a quorum for five seconds.
    ///
    /// # Errors
    /// Fails if the server refuses, or does not respond in time. In the latter case, the change may have happened.
    pub fn remove(&self, server: &Endpoint, id: u64) -> Result<(), Error> {
        self.call("remove a member through", server, self.timeout, async |channel| {
            channel.call("/etcdserverpb.Cluster/MemberRemove", &MemberRequest { id, peer_url: None }).await
        })
    }

    /// Returns all entries that have no lease, at a single revision.
    ///
    /// # Errors
    /// Fails if the server refuses, or does not respond in time.
    pub fn dump(&self, server: &Endpoint) -> Result<Vec<Entry>, Error> {
        let start = self.prefix.full("");
        let range_end = messages::range_end(start.as_bytes());
        let mut request = RangeRequest { range_end, limit: PAGE_SIZE, ..RangeRequest::single(&start) };

        self.call("read the keys of", server, DUMP_TIMEOUT, async |channel| {
            let mut entries = Vec::new();
            loop {
                let page: RangeResponse = channel.call(RANGE, &request).await?;
                // Appending a zero byte gives the smallest key after the last one.
                let next = if page.more { page.kvs.last().map(|last| [&last.key[..], &[0]].concat()) } else { None };
                entries.extend(page.kvs.into_iter().filter_map(|kv| super::database::persistent(&self.prefix, kv)));

                let Some(next) = next else { return Ok(entries) };
                request.key = next;
                if request.revision == 0 {
                    request.revision = page.header.revision;
                }
            }
        })
    }

    fn call<T>(
        &self,
        operation: &'static str,
        server: &Endpoint,
        limit: Duration,
        request: impl AsyncFnOnce(&Channel) -> Result<T, Failure>,
    ) -> Result<T, Error> {
        let failed = |reason: String| Error::Unavailable { operation, object: format!("etcd at {server}"), reason };
        let exchange = async {
            let channel = Channel::connect(&self.tls, server).await.map_err(|error| match error {
                RequestError::Final(error) => error,
                RequestError::Retryable(reason) | RequestError::Lost(reason) | RequestError::Denied(reason) => {
                    failed(reason)
                }
            })?;
            request(&channel).await.map_err(|failure| match failure {
                Failure::NotSent(reason) | Failure::Lost(reason) => failed(reason),
                Failure::Status(status) => failed(status.message),
            })
        };

        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| failed(error.to_string()))?;
        let outcome = runtime.block_on(async { tokio::time::timeout(limit, exchange).await });
        outcome.unwrap_or_else(|_| Err(failed(format!("no response within {limit:?}"))))
    }
}
