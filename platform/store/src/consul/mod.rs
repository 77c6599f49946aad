//! The Consul backend, using the HTTP API.
//!
//! Revisions map to Consul indexes, and leases to sessions that delete their keys. A watch lists its prefix after each
//! change and compares each result with the previous one.

mod http;
mod responses;
mod sessions;
mod txn;
mod watch;

use std::sync::Arc;
use std::time::Duration;

use http::{Response, Server};
use hyper::header::HeaderValue;
use responses::{Pair, TxnResponse};
use txn::Rejection;
use watch::{ListCache, WatchCursor};

use crate::prefix::{INTERNAL_MARKER, Prefix};
use crate::remote::credential::Credential;
use crate::remote::net::Tls;
use crate::remote::{FENCE_TTL, Outcome, Protocol, Remote, RequestError, RevisionTracker, Sender, refusal};
use crate::{Capabilities, Commit, Condition, Endpoint, Entry, Error, LeaseId, Options, Servers, Store, Txn};

/// Limit on commit attempts. A rejected transaction is retried if its failed condition holds when the key is read back.
const MAX_COMMIT_ATTEMPTS: usize = 16;

pub(crate) struct Consul {
    prefix: Prefix,
    tls: Tls,
    token: Option<Credential>,
    timeout: Duration,
    revisions: RevisionTracker,
    lists: ListCache,
}

pub(crate) fn open(servers: &Servers, options: &Options) -> Result<Arc<dyn Store>, Error> {
    let invalid = |reason: &str| Error::Invalid { object: format!("consul{servers}"), reason: reason.to_owned() };
    if options.login.is_some() {
        return Err(invalid("Consul does not support password authentication; hint: configure a store token instead"));
    }
    if options.token.as_deref().is_some_and(|token| HeaderValue::from_str(token).is_err()) {
        return Err(invalid("the token contains invalid characters"));
    }

    let token = options.token.clone().map(|token| Credential::new(token, options.secret_file.clone()));
    let prefix = Prefix::new(&options.prefix)?;
    let tls = Tls::new(servers.tls, options, b"http/1.1")?;
    let revisions = RevisionTracker::new();
    let protocol = Consul { prefix, tls, token, timeout: options.timeout, revisions, lists: ListCache::default() };
    let remote = Remote::start(protocol, servers, options)?;
    Ok(Arc::new(remote))
}

impl Consul {
    fn token(&self) -> Option<HeaderValue> {
        let credential = self.token.as_ref()?;
        let mut token = HeaderValue::from_str(&credential.current()).ok()?;
        token.set_sensitive(true);
        Some(token)
    }

    /// Checks that the cluster has a quorum and returns the index of the whole KV store, which Consul reports for a
    /// consistent read of a missing key.
    async fn quorum_read(&self, server: &Server) -> Result<u64, RequestError> {
        let baseline = self.revisions.baseline();
        let key = self.prefix.full(&format!("{INTERNAL_MARKER}probe"));
        let path = format!("/v1/kv/{}?consistent", http::escape(&key));
        let response = server.get(&path).await?;
        if !matches!(response.status, 200 | 404) {
            return Err(request_error(&response));
        }
        let Some(index) = response.index else {
            return Err(RequestError::Denied(
                "response has no X-Consul-Index header, so the server does not appear to be Consul".to_owned(),
            ));
        };

        self.revisions.observe(baseline, index);
        self.lists.reached(index);
        Ok(index)
    }

    /// Parses a KV response into its pairs and index. HTTP 404 yields an empty list.
    fn pairs(&self, response: &Response) -> Result<(Vec<Pair>, u64), RequestError> {
        if !matches!(response.status, 200 | 404) {
            return Err(request_error(response));
        }
        let Some(index) = response.index else {
            return Err(RequestError::Lost("response has no X-Consul-Index header".to_owned()));
        };

        let pairs = if response.status == 404 {
            Vec::new()
        } else {
            responses::read(&response.body).map_err(RequestError::Lost)?
        };
        Ok((pairs, index))
    }

    /// Lists `prefix` in Consul's `consistent` mode, which reflects every acknowledged write.
    async fn list_consistent(&self, server: &Server, prefix: &str) -> Result<(Vec<Pair>, u64), RequestError> {
        let path = format!("/v1/kv/{}?recurse&consistent", http::escape(&self.prefix.full(prefix)));
        let response = server.get(&path).await?;
        self.pairs(&response)
    }

    async fn find(&self, server: &Server, key: &str) -> Result<Option<Pair>, RequestError> {
        let path = format!("/v1/kv/{}?consistent", http::escape(&self.prefix.full(key)));
        let response = server.get(&path).await?;
        let (pairs, _) = self.pairs(&response)?;
        Ok(pairs.into_iter().next())
    }

    /// Reads the key of `condition`, and fails with [`Error::Conflict`] if the condition does not hold.
    async fn check(&self, server: &Server, condition: &Condition) -> Result<(), RequestError> {
        let pair = self.find(server, condition.key()).await.map_err(into_retryable)?;
        let found = pair.map(|pair| pair.modify_index);
        if condition.holds(found) {
            return Ok(());
        }
        Err(RequestError::Final(Error::Conflict { condition: condition.clone(), found }))
    }
}

fn entry(key: String, pair: &Pair) -> Result<Entry, RequestError> {
    Ok(Entry { key, value: pair.value().map_err(RequestError::Lost)?, revision: pair.modify_index })
}

impl Protocol for Consul {
    type Conn = Server;
    type WatchCursor = WatchCursor;
    const CAPABILITIES: Capabilities =
        Capabilities { every_change: false, several_prefixes: false, min_ttl: Duration::from_secs(10) };

    async fn connect(&self, endpoint: &Endpoint) -> Result<Server, RequestError> {
        let server = Server::new(endpoint, &self.tls, self.token(), self.timeout);
        if let Err(error) = self.quorum_read(&server).await {
            return Err(self.tls.explain_disconnect(endpoint, error).await);
        }
        Ok(server)
    }

    fn is_open(&self, _: &Server) -> bool {
        true
    }

    async fn probe(&self, server: &Server) -> Result<(), RequestError> {
        server.set_token(self.token());
        self.quorum_read(server).await?;
        Ok(())
    }

    async fn get(&self, server: &Server, key: &str) -> Result<Option<Entry>, RequestError> {
        match self.find(server, key).await? {
            None => Ok(None),
            Some(pair) => entry(key.to_owned(), &pair).map(Some),
        }
    }

    async fn list(&self, server: &Server, prefix: &str) -> Result<(Vec<Entry>, u64), RequestError> {
        // A list's own index is that of the last change under its prefix, and falls when Consul drops a tombstone. The
        // index of the whole store falls only in a restore. Read it first, so that the list has every change up to it.
        let store_index = self.quorum_read(server).await?;
        let (pairs, prefix_index) = self.list_consistent(server, prefix).await?;
        let index = store_index.max(prefix_index);
        self.revisions.reached(index);
        self.lists.insert(prefix, index, &self.key_revisions(&pairs));

        let mut entries = Vec::new();
        for pair in &pairs {
            if let Some(key) = self.prefix.strip(&pair.key) {
                entries.push(entry(key, pair)?);
            }
        }
        entries.sort_by(|a, b| a.key.cmp(&b.key));
        Ok((entries, index))
    }

    async fn commit(&self, server: &Server, txn: &Txn, fence: &str) -> Result<Outcome, RequestError> {
        for condition in txn.conditions.iter().filter(|condition| matches!(condition, Condition::NotOlder(..))) {
            self.check(server, condition).await?;
        }

        let encoded = txn::encode(txn, &self.prefix, fence);
        for _ in 0..MAX_COMMIT_ATTEMPTS {
            let response = server.put("/v1/txn", encoded.body.clone()).await?;
            let done: TxnResponse = match response.status {
                200 | 409 => responses::read(&response.body).map_err(RequestError::Lost)?,
                _ => return Err(request_error(&response)),
            };
            if response.status == 200 {
                let revision = txn::revision(&done)
                    .ok_or_else(|| RequestError::Lost("transaction response has no revision".to_owned()))?;
                self.revisions.reached(revision);
                return Ok(Outcome::Committed(Commit { revision }));
            }

            let condition = match encoded.rejection(&done) {
                Rejection::Fenced => return Ok(Outcome::Fenced),
                Rejection::NoLease(lease) => return Err(RequestError::Final(Error::NoLease { lease })),
                Rejection::Denied(reason) => return Err(refusal::refused(&reason)),
                Rejection::Other(reason) => return Err(RequestError::Denied(reason)),
                Rejection::Condition(i) => txn.conditions.get(i),
            };
            if let Some(condition) = condition {
                self.check(server, condition).await?;
            }
        }
        Err(RequestError::Retryable("transaction conflicted with concurrent writes on every attempt".to_owned()))
    }

    async fn fence(&self, server: &Server, fence: &str) -> Result<(), RequestError> {
        let session = self.grant(server, FENCE_TTL).await?;
        // Write the fence key with an ordinary transaction, guarded by a dummy fence that is never set.
        let encoded =
            txn::encode(&Txn::new().put_leased(fence, "", session), &self.prefix, &format!("{INTERNAL_MARKER}none"));
        let response = server.put("/v1/txn", encoded.body).await?;
        if response.status == 200 { Ok(()) } else { Err(request_error(&response)) }
    }

    async fn grant(&self, server: &Server, ttl: Duration) -> Result<LeaseId, RequestError> {
        self.create_session(server, ttl.max(Self::CAPABILITIES.min_ttl)).await
    }

    async fn keep_alive(&self, server: &Server, lease: LeaseId) -> Result<(), RequestError> {
        self.renew_session(server, lease).await
    }

    async fn revoke(&self, server: &Server, lease: LeaseId) -> Result<(), RequestError> {
        self.destroy_session(server, lease).await
    }

    async fn cursor(&self, server: &Server, prefix: &str, after: Option<u64>) -> Result<WatchCursor, RequestError> {
        self.start_watch(server, prefix, after).await
    }

    async fn watch(&self, server: &Server, cursor: &mut WatchCursor, sender: &Sender) -> RequestError {
        match self.run_watch(server, cursor, sender).await {
            Ok(never) => match never {},
            Err(error) => error,
        }
    }

    fn revisions(&self) -> &RevisionTracker {
        &self.revisions
    }
}

/// Makes a lost response retryable. Used for the reads of a commit, when nothing can have been applied.
fn into_retryable(error: RequestError) -> RequestError {
    if let RequestError::Lost(reason) = error { RequestError::Retryable(reason) } else { error }
}

/// Classifies an error response by whether the request may have been applied and whether it can be retried.
fn request_error(response: &Response) -> RequestError {
    let text = response.text();
    match response.status {
        401 | 403 => refusal::refused(&text),
        400..=428 => RequestError::Denied(text),
        // A rate-limited or leaderless server has not forwarded the request, so a retry is safe.
        429 => RequestError::Retryable(text),
        500 if text.contains("No cluster leader") => RequestError::Retryable(text),
        // Consul 1.8 returns HTTP 500 for an unknown token.
        500 if text.contains("ACL not found") || text.contains("Permission denied") => refusal::refused(&text),
        _ => RequestError::Lost(text),
    }
}

/// Feeds `bytes` to every Consul response decoder.
#[cfg(feature = "fuzzing")]
pub(crate) fn fuzz_decoders(bytes: &[u8]) {
    use std::hint::black_box;

    for pair in responses::read::<Vec<Pair>>(bytes).unwrap_or_default() {
        let _ = black_box(pair.value());
    }

    if let Ok(done) = responses::read::<TxnResponse>(bytes)
        && let Ok(prefix) = Prefix::new("p")
    {
        let request = Txn::new().absent("a").exists("b").put_leased("c", "", LeaseId(1));
        let _ = black_box((txn::encode(&request, &prefix, ".fence").rejection(&done), txn::revision(&done)));
    }

    for session in responses::read::<Option<Vec<responses::Session>>>(bytes).ok().flatten().unwrap_or_default() {
        // A valid session ID must survive a round trip.
        if let Some(number) = responses::parse_session_id(&session.id) {
            assert_eq!(responses::format_session_id(number), session.id.to_lowercase());
        }
    }
}
