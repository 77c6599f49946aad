//! The gRPC server for one connection.

use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::{Body, Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::server::conn::http2;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use percent_encoding::{AsciiSet, CONTROLS};
use prost::Message;
use rustls::{ServerConfig, ServerConnection};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio_rustls::TlsAcceptor;

use super::reads::{self, WatchedPrefixes};
use super::session::{self, Session};
use super::{leases, writes};
use crate::MAX_BYTES;
use crate::etcd::grpc::{self, FrameDecoder, RequestBody, STATUS_OK, Status};
use crate::etcd::watch::WATCH;
use crate::etcd::{GRANT, KEEP_ALIVE, MEMBER_LIST, PUT, RANGE, REVOKE, TXN};

/// Leaves room for the conditions of the largest transaction.
const MAX_REQUEST_BYTES: usize = MAX_BYTES + (64 << 10);
/// The number of calls in progress. A client waits before it starts more.
const MAX_CALLS: u32 = 128;
/// Interval at which a connection without requests is checked for a lost access.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The silence after which a client must respond to a ping.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// Delays the end of a failed watch, because the client repeats it at once.
const WATCH_BACKOFF: Duration = Duration::from_millis(200);
const ESCAPED: &AsciiSet = &CONTROLS.add(b'%');

pub(super) async fn serve(
    session: Arc<Session>,
    socket: std::net::TcpStream,
    tls: Option<(Arc<ServerConfig>, ServerConnection)>,
) -> io::Result<()> {
    socket.set_nonblocking(true)?;
    socket.set_nodelay(true)?;
    let socket = tokio::net::TcpStream::from_std(socket)?;
    let Some((config, established)) = tls else { return serve_calls(session, socket).await };

    // tokio-rustls has no constructor for a connection whose handshake is complete.
    let stream = TlsAcceptor::from(config).accept_with(socket, |new| *new = established).await?;
    serve_calls(session, stream).await
}

async fn serve_calls(session: Arc<Session>, stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    let service = hyper::service::service_fn(|request| respond(Arc::clone(&session), request));
    let connection = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .max_concurrent_streams(MAX_CALLS)
        .auto_date_header(false)
        .serve_connection(TokioIo::new(stream), service);

    tokio::select! {
        outcome = connection => outcome.map_err(io::Error::other),
        () = until_unusable(&session) => Ok(()),
    }
}

async fn until_unusable(session: &Session) {
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if !session.is_usable() {
            return;
        }
    }
}

async fn respond(session: Arc<Session>, request: Request<Incoming>) -> Result<Response<Frames>, Infallible> {
    let (head, body) = request.into_parts();
    let requests = Requests { body, buffer: FrameDecoder::default() };
    // This is enough for the message and the trailers of a unary call.
    let (sender, receiver) = mpsc::channel(2);

    if head.uri.path() == WATCH {
        tokio::spawn(serve_watch(session, requests, sender));
    } else {
        match call(&session, head.uri.path(), requests).await {
            Ok(message) => {
                let _ = sender.try_send(Frame::data(message));
                let _ = sender.try_send(trailers(&Status { code: STATUS_OK, message: String::new() }));
            }
            Err(status) => {
                let _ = sender.try_send(trailers(&status));
            }
        }
    }

    let mut response = Response::new(Frames(receiver));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}

async fn call(session: &Arc<Session>, path: &str, mut requests: Requests) -> Result<Bytes, Status> {
    if path == MEMBER_LIST {
        requests.next::<()>().await?;
        return Ok(grpc::frame(&session.ping().await?));
    }

    session.etcd().await?;
    match path {
        RANGE => reads::range(session, requests.next().await?).await,
        TXN => Ok(grpc::frame(&writes::commit(session, requests.next().await?).await?)),
        PUT => Ok(grpc::frame(&writes::fence(session, requests.next().await?).await?)),
        GRANT => Ok(grpc::frame(&leases::grant(session, requests.next().await?).await?)),
        KEEP_ALIVE => Ok(grpc::frame(&leases::keep_alive(session, requests.next().await?).await?)),
        REVOKE => Ok(grpc::frame(&leases::revoke(session, requests.next().await?).await?)),
        _ => Err(session::unsupported()),
    }
}

async fn serve_watch(session: Arc<Session>, requests: Requests, sender: Sender<Frame<Bytes>>) {
    let Err(status) = tokio::select! {
        outcome = watch(&session, requests, &sender) => outcome,
        () = sender.closed() => return,
    };

    let _ = tokio::time::timeout(WATCH_BACKOFF, sender.closed()).await;
    let _ = sender.send(trailers(&status)).await;
}

async fn watch(session: &Session, mut requests: Requests, sender: &Sender<Frame<Bytes>>) -> Result<Infallible, Status> {
    let permit = Arc::new(session.account.add_watch(&session.socket)?);
    let mut prefixes = WatchedPrefixes::default();

    // etcd sends its headers only after the first request.
    let (subscriptions, body) = mpsc::unbounded_channel();
    let _ = subscriptions.send(prefixes.add(session, &requests.next().await?)?);
    let mut responses = session.etcd().await?.open(WATCH, RequestBody::Stream(body)).await?;

    loop {
        tokio::select! {
            request = requests.next() => {
                let _ = subscriptions.send(prefixes.add(session, &request?)?);
            }
            length = responses.next_length() => {
                length?.ok_or_else(reads::closed)?;
                let message = reads::events(session, &mut responses).await?;
                // A watch that has failed still counts while its responses are unread.
                let message = reads::counted(message, Arc::clone(&permit));
                sender.send(Frame::data(message)).await.map_err(session::unavailable)?;
            }
        }
    }
}

fn trailers(status: &Status) -> Frame<Bytes> {
    let mut headers = HeaderMap::new();
    headers.insert("grpc-status", status.code.into());
    if let Ok(message) = percent_encoding::utf8_percent_encode(&status.message, ESCAPED).to_string().parse() {
        headers.insert("grpc-message", message);
    }
    Frame::trailers(headers)
}

/// The request messages of one call.
struct Requests {
    body: Incoming,
    buffer: FrameDecoder,
}

impl Requests {
    /// Returns the next message without its unknown fields. Canceling this loses nothing.
    async fn next<M: Message + Default>(&mut self) -> Result<M, Status> {
        loop {
            if let Some(message) = self.buffer.next().map_err(|_| session::unsupported())? {
                return M::decode(message.as_slice()).map_err(|_| session::unsupported());
            }
            if self.buffer.0.len() > MAX_REQUEST_BYTES {
                return Err(session::denied("the request is too large"));
            }

            let Some(Ok(frame)) = self.body.frame().await else { return Err(session::unsupported()) };
            if let Some(data) = frame.data_ref() {
                self.buffer.0.extend_from_slice(data);
            }
        }
    }
}

/// The body of a response.
struct Frames(Receiver<Frame<Bytes>>);

impl Body for Frames {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        self.0.poll_recv(cx).map(|frame| frame.map(Ok))
    }
}
