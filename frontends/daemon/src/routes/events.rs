//! Streams buffered and live events to API clients.
//!
//! Memory use per client is bounded. If a client stops reading, the socket, hyper's buffer and the channel fill up, and
//! the forwarding thread blocks without advancing in the engine's event log.

use std::task::{Context, Poll};
use std::time::Duration;

use api::ErrorBody;
use axum::body::{Body, Bytes};
use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use engine::{EventSubscriber, RecvResult};
use model::{ErrorCode, Timestamp};
use serde::Serialize;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use crate::app::App;
use crate::http::response::{ApiError, ApiResult, Chunks};
use crate::http::{body, response, serve};

/// Interval at which an idle forwarding thread checks whether its client has disconnected.
const DISCONNECT_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of lines buffered per client, so that the connection can send several per wakeup.
const CHANNEL_CAPACITY: usize = 64;

pub(crate) async fn stream(State(app): State<App>, RawQuery(query): RawQuery) -> ApiResult {
    let query = body::query(query.as_deref(), &["since", "follow"])?;
    let follow = body::flag(&query, "follow")?;
    let since = query.get("since").map(|text| parse_since(text)).transpose()?;

    let (past, mut live) = if follow {
        let (past, subscriber) = app.engine.subscribe_events(since);
        (past, Some(spawn_forwarder(subscriber)?))
    } else {
        (app.engine.events_since(since.unwrap_or(Timestamp(0))), None)
    };
    let mut past = past.into_iter();
    let mut stopped = Box::pin(serve::shutdown_requested(app.stopping));

    // Past events come first. Live events follow until the subscription ends or the daemon stops.
    let chunks = Chunks(move |context: &mut Context<'_>| {
        if let Some(event) = past.next() {
            return Poll::Ready(Some(line(&*event)));
        }
        let Some(live) = &mut live else { return Poll::Ready(None) };
        match live.poll_recv(context) {
            Poll::Pending => stopped.as_mut().poll(context).map(|()| None),
            ready => ready,
        }
    });
    Ok(response::ndjson(Body::new(chunks)))
}

fn parse_since(text: &str) -> Result<Timestamp, ApiError> {
    text.parse().map(Timestamp).map_err(|_| {
        ApiError::invalid(format!("invalid query parameter since={text:?}: expected a Unix time in milliseconds"))
    })
}

/// Starts a thread that sends each new event to the returned channel as a line of JSON.
fn spawn_forwarder(subscriber: EventSubscriber) -> Result<Receiver<Bytes>, ApiError> {
    let (lines, receiver) = channel(CHANNEL_CAPACITY);
    std::thread::Builder::new()
        .name("events".into())
        .spawn(move || forward(subscriber, &lines))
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
    response::json_lines(&[value]).into()
}
