//! Confines reads and watches to the keys that a client may see, and limits the memory that they take.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper::body::Bytes;
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;

use super::session::{self, Session};
use crate::MAX_KEY;
use crate::etcd::grpc::{self, ResponseStream, Status};
use crate::etcd::messages::{self, KeyValue, RangeRequest, RangeResponse, WatchRequest, WatchResponse};
use crate::etcd::{PAGE_SIZE, RANGE};

/// The number of records that etcd reads at a time. It cannot limit their size, which is up to 16 MiB together.
const CHUNK_SIZE: u64 = 64;
/// The size at which a page of a list ends early.
const PAGE_BYTES: usize = 4 << 20;

struct Counted<P> {
    message: Bytes,
    _permit: P,
}

impl<P> AsRef<[u8]> for Counted<P> {
    fn as_ref(&self) -> &[u8] {
        &self.message
    }
}

/// Returns a response that holds `permit` until the client has received it.
pub(super) fn counted(message: Bytes, permit: impl Send + 'static) -> Bytes {
    Bytes::from_owner(Counted { message, _permit: permit })
}

pub(super) async fn range(session: &Arc<Session>, request: RangeRequest) -> Result<Bytes, Status> {
    session.relative(&request.key)?;
    let is_list = !request.range_end.is_empty();
    let end_of_store = messages::range_end(session.prefix.full("").as_bytes());
    if is_list && (request.range_end < request.key || request.range_end > end_of_store) {
        return Err(session::unsupported());
    }

    let slots = if is_list { &session.lists } else { &session.gets };
    let permit = Arc::clone(slots).acquire_owned().await.map_err(session::unavailable)?;
    // etcd completes a read that the client has canceled, so the permit must outlast the call.
    tokio::spawn(read(Arc::clone(session), request, permit)).await.map_err(session::unavailable)?
}

async fn read(session: Arc<Session>, request: RangeRequest, permit: OwnedSemaphorePermit) -> Result<Bytes, Status> {
    let page = read_page(&session, request).await?;
    Ok(counted(grpc::frame(&page), permit))
}

/// Collects the records that the client may see from chunks at the same revision.
async fn read_page(session: &Session, request: RangeRequest) -> Result<RangeResponse, Status> {
    let limit = if request.limit == 0 { PAGE_SIZE } else { request.limit.min(PAGE_SIZE) };
    let mut request = RangeRequest { limit: CHUNK_SIZE, serializable: false, ..request };
    let mut chunk: RangeResponse = session.call(RANGE, &request).await?;

    // This server has the revision now, so the other chunks need no quorum.
    request.serializable = true;
    if request.revision == 0 {
        request.revision = chunk.header.revision;
    }

    let mut page = RangeResponse { header: chunk.header, kvs: Vec::new(), more: false };
    let mut bytes = 0;
    loop {
        let Some(last) = chunk.kvs.last() else { return Ok(page) };
        request.key.clone_from(&last.key);
        request.key.push(0);

        for kv in chunk.kvs {
            if page.kvs.len() as u64 == limit || bytes >= PAGE_BYTES {
                return Ok(RangeResponse { more: true, ..page });
            }
            if is_visible(session, &kv) {
                bytes += kv.encoded_len();
                page.kvs.push(kv);
            }
        }

        if !chunk.more {
            return Ok(page);
        }
        chunk = session.call(RANGE, &request).await?;
    }
}

/// Returns the part of the next watch response that the client may see, once its account has room for it.
pub(super) async fn events(session: &Session, responses: &mut ResponseStream) -> Result<Bytes, Status> {
    let length = responses.next_length().await?.ok_or_else(closed)?;
    let permit = session.account.reserve(&session.socket, length).await.map_err(session::unavailable)?;
    let mut response: WatchResponse = grpc::decode(&responses.next().await?.ok_or_else(closed)?)?;
    session.etcd().await?;
    response.events.retain(|event| is_visible(session, &event.kv));
    Ok(counted(grpc::frame(&response), permit))
}

pub(super) fn closed() -> Status {
    session::unavailable("etcd closed the stream")
}

fn is_visible(session: &Session, kv: &KeyValue) -> bool {
    session.relative(&kv.key).is_ok_and(|key| session.client.rules.is_visible(key))
}

/// The prefixes of one watch.
#[derive(Default)]
pub(super) struct WatchedPrefixes(BTreeMap<String, OwnedSemaphorePermit>);

impl WatchedPrefixes {
    /// Checks a request for one more prefix, and returns it in the form for etcd.
    pub(super) fn add(&mut self, session: &Session, request: &WatchRequest) -> Result<Bytes, Status> {
        let range = &request.create_request;
        let prefix = session.relative(&range.key)?;
        let is_prefix = prefix.len() <= MAX_KEY && range.range_end == messages::range_end(&range.key);
        if !is_prefix || i64::try_from(range.start_revision).is_err() {
            return Err(session::unsupported());
        }

        // etcd would keep a copy of the same changes for each prefix.
        let prefix = prefix.to_owned();
        let before = self.0.range::<String, _>(..&prefix).next_back();
        let after = self.0.range::<String, _>(&prefix..).next();
        if before.is_some_and(|(other, _)| prefix.starts_with(other))
            || after.is_some_and(|(other, _)| other.starts_with(&prefix))
        {
            return Err(session::denied("the prefixes of a watch must not overlap"));
        }

        self.0.insert(prefix, session.account.add_prefix(&session.socket)?);
        Ok(grpc::frame(request))
    }
}
