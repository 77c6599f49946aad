//! Implements `POST /v1/capture`.
//!
//! ```text
//! packet sockets ─ source ─ Queue ─ cluster port ─ relay ─┐
//! packet sockets ─ source ────────────────────────────────┴─ Queue ─ HTTP response
//! ```
//!
//! A full [`Queue`] drops and counts packets, so a slow client delays nothing else.
//!
//! The sockets are on the containers' own interfaces, which works for every driver and attributes each packet to a
//! container. A parent interface would miss the traffic between macvlan containers, and an overlay's bridge would miss
//! egress. The price is that a capture of a network shows a packet between two containers twice.
//!
//! The command has tcpdump compile the filter, and sends the resulting BPF program, which the kernel verifies. The
//! daemon therefore parses no filter text and links no libpcap, and other hosts need no tcpdump.

mod query;
mod queue;
mod source;
mod taps;
mod target;

use std::collections::BTreeSet;
use std::sync::mpsc;
use std::task::{Context, Poll};
use std::thread;

use api::ErrorBody;
use axum::Extension;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::StatusCode;
use engine::Caller;
use model::capture::{CaptureMessage, CaptureRequest, Ending, MAX_SNAP_LENGTH};
use model::view::HostView;
pub(crate) use query::CaptureQuery;
use queue::Queue;
use tokio::sync::mpsc::{Sender, channel};

use crate::app::App;
use crate::http::extract::Payload;
use crate::http::response::{ApiError, ApiResult, Chunks};
use crate::http::{extract, response, serve};

pub(crate) async fn start(State(app): State<App>, caller: Extension<Caller>, body: Payload) -> ApiResult {
    if !caller.is_root() {
        let message = "permission denied: capturing packets requires root; hint: run the command with sudo";
        return Err(ApiError::new(StatusCode::FORBIDDEN, message));
    }

    let request: CaptureRequest = extract::payload(body)?;
    let (target, hosts) = target::resolve(&app.engine, &request.target, request.host.as_deref())?;
    let mut senders: BTreeSet<_> = hosts.iter().filter(|host| !host.this).filter_map(|host| host.vtep).collect();
    if !senders.is_empty()
        && let Some(managed) = &app.managed
    {
        senders.extend(managed.cluster.relays());
    }

    let query = CaptureQuery {
        target,
        filter: request.filter,
        snap_length: request.snap_length.unwrap_or(MAX_SNAP_LENGTH),
        duration_seconds: request.duration_seconds,
        user: request.user.unwrap_or_else(|| "root".into()),
        senders,
    };
    query.validate()?;

    let queue = Queue::new()?;
    let (sender, mut chunks) = channel::<Bytes>(1);
    let mut stopped = Box::pin(serve::shutdown_requested(app.stopping.clone()));
    thread::Builder::new()
        .name("capture".into())
        .spawn(move || respond(&app, &query, &hosts, &queue, &sender))
        .map_err(|error| failed("start a thread", error))?;

    // The response ends with its sender, or when the daemon stops.
    Ok(response::ndjson(Body::new(Chunks(move |context: &mut Context<'_>| match stopped.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(None),
        Poll::Pending => chunks.poll_recv(context),
    }))))
}

/// Runs the capture and sends its messages, followed by its ending or error.
fn respond(app: &App, query: &CaptureQuery, hosts: &[HostView], queue: &Queue, sender: &Sender<Bytes>) {
    let send = |chunk: Vec<u8>| sender.blocking_send(chunk.into()).is_ok();
    let last = match queue.forward(|| run(app, query, hosts, queue), send) {
        Ok(ending) => response::json_lines(&[CaptureMessage::End(ending)]),
        Err(error) => response::json_lines(&[ErrorBody::new(error.code, &error.message)]),
    };
    send(last);
}

/// A host's index and its progress.
type Report = (usize, Progress);

enum Progress {
    Capturing,
    Finished(Result<Ending, ApiError>),
}

/// Captures on all `hosts`. The failure of one is only a warning, unless there is nothing else to capture.
fn run(app: &App, query: &CaptureQuery, hosts: &[HostView], queue: &Queue) -> Result<Ending, ApiError> {
    let (report, reports) = mpsc::channel();
    thread::scope(|scope| {
        let _stop = queue.stop_on_drop();
        for (index, host) in hosts.iter().enumerate() {
            let report = report.clone();
            thread::Builder::new()
                .name("capture-host".into())
                .spawn_scoped(scope, move || {
                    let result = query.run_on(app, host, queue, &|| {
                        let _ = report.send((index, Progress::Capturing));
                    });
                    let _ = report.send((index, Progress::Finished(result)));
                })
                .map_err(|error| failed("start a thread", error))?;
        }
        drop(report);

        collect_reports(reports, hosts, queue)
    })
}

/// Announces the start once every host has reported, and waits for the hosts to finish.
fn collect_reports(reports: mpsc::Receiver<Report>, hosts: &[HostView], queue: &Queue) -> Result<Ending, ApiError> {
    let mut starting: BTreeSet<usize> = (0..hosts.len()).collect();
    let mut errors = Vec::new();
    let mut ending = Ending::Complete;
    for (index, progress) in reports {
        match progress {
            Progress::Finished(Err(error)) if hosts.len() == 1 => return Err(error),
            Progress::Finished(Err(error)) => errors.push(error),
            Progress::Finished(Ok(reason)) => ending = reason,
            Progress::Capturing => {}
        }

        let was_starting = starting.remove(&index);
        if !starting.is_empty() {
            continue;
        }
        if was_starting && queue.interfaces() == 0 && !errors.is_empty() {
            return Err(errors.remove(0));
        }
        for error in errors.drain(..) {
            queue.push(CaptureMessage::Warning(error.message));
        }
        if was_starting {
            queue.push(CaptureMessage::Started);
        }
    }
    Ok(ending)
}

fn failed(operation: &str, error: std::io::Error) -> ApiError {
    ApiError::internal(format!("capture failed to {operation}: {error}"))
}
