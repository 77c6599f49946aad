//! Streams buffered and live events to API clients.
//!
//! Memory use per client is bounded. If a client stops reading, the socket, hyper's buffer and the channel fill up, and
//! the forwarding thread blocks without advancing in the engine's event log.

use crate::app::App;
use crate::body;
use crate::response::ApiError;
use crate::serve::shutdown_requested;
use api::ErrorBody;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::{RawQuery, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use engine::{EventSubscriber, RecvResult};
use hyper::body::Frame;
use model::view::Event;
use model::{ErrorCode, Timestamp};
use serde::Serialize;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::mpsc::{Receiver, Sender, channel};

/// Interval at which an idle forwarding thread checks whether its client has disconnected.
const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of lines buffered per client, so that the connection can send several per wakeup.
const CHANNEL_CAPACITY: usize = 64;

pub(crate) async fn stream(State(app): State<App>, RawQuery(query): RawQuery) -> Result<Response, ApiError> {
    let query = body::query(query.as_deref(), &["since", "follow"])?;
    let follow = body::flag(&query, "follow")?;
    let since = match query.get("since") {
        None => None,
        Some(text) => Some(text.parse().map(Timestamp).map_err(|_| {
            ApiError::invalid(format!("invalid query parameter since={text:?}: expected a Unix time in milliseconds"))
        })?),
    };
    let (past, live) = if follow {
        let (past, subscriber) = app.engine.subscribe_events(since);
        (past, Some(spawn_forwarder(subscriber)?))
    } else {
        (app.engine.events_since(since.unwrap_or(Timestamp(0))), None)
    };
    let stopped = Box::pin(shutdown_requested(app.stopping));
    let lines = EventStream { past: past.into_iter(), live, stopped };
    Ok(([(header::CONTENT_TYPE, "application/x-ndjson")], Body::new(lines)).into_response())
}

/// A response body that yields past events and then live events, until the subscription ends or the daemon stops.
struct EventStream {
    past: std::vec::IntoIter<Arc<Event>>,
    live: Option<Receiver<Bytes>>,
    stopped: Pin<Box<dyn Future<Output = ()> + Send>>,
}

impl HttpBody for EventStream {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        if let Some(event) = self.past.next() {
            return Poll::Ready(Some(Ok(Frame::data(line(&*event)))));
        }
        let Some(live) = &mut self.live else { return Poll::Ready(None) };
        match live.poll_recv(context) {
            Poll::Ready(line) => Poll::Ready(line.map(|line| Ok(Frame::data(line)))),
            Poll::Pending => self.stopped.as_mut().poll(context).map(|()| None),
        }
    }
}

/// Starts a thread that sends each new event to the returned channel as a line of JSON.
fn spawn_forwarder(subscriber: EventSubscriber) -> Result<Receiver<Bytes>, ApiError> {
    let (lines, receiver) = channel(CHANNEL_CAPACITY);
    let started = std::thread::Builder::new().name("events".into()).spawn(move || forward(subscriber, &lines));
    started
        .map_err(|error| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, format!("failed to stream events: {error}")))?;
    Ok(receiver)
}

/// Forwards events until the client disconnects, the engine stops, or the client falls so far behind that events are
/// lost.
fn forward(mut subscriber: EventSubscriber, lines: &Sender<Bytes>) {
    while !lines.is_closed() {
        let line = match subscriber.next(DISCONNECT_POLL_INTERVAL) {
            RecvResult::Event(event) => line(&*event),
            RecvResult::Timeout => continue,
            RecvResult::Lagged => {
                // Sending fails only if the client has already disconnected.
                let _ = lines.blocking_send(line(&lagged_error()));
                return;
            }
            RecvResult::Closed => return,
        };
        if lines.blocking_send(line).is_err() {
            return;
        }
    }
}

fn lagged_error() -> ErrorBody {
    let max = engine::EVENT_LOG_CAPACITY;
    let error = format!(
        "events were dropped because the client fell more than {max} events behind; hint: reconnect with --since to \
         replay the events that are still buffered"
    );
    ErrorBody::new(ErrorCode::LimitExceeded, &error)
}

fn line(value: &impl Serialize) -> Bytes {
    let mut text = serde_json::to_vec(value).unwrap_or_default();
    text.push(b'\n');
    text.into()
}
