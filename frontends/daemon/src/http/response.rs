//! Converts engine results and errors into HTTP responses.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use api::ErrorBody;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use engine::Kind as ErrorKind;
use hyper::body::Frame;
use model::ErrorCode;
use serde::Serialize;

pub(crate) type ApiResult = Result<Response, ApiError>;

/// An error that is returned to the client as an HTTP response.
#[derive(Debug)]
pub(crate) struct ApiError {
    pub(crate) status: StatusCode,
    pub(crate) message: String,
    pub(crate) code: ErrorCode,
}

impl ApiError {
    /// Creates an error with the default code for its HTTP status.
    pub(crate) fn new(status: StatusCode, message: impl Into<String>) -> Self {
        let code = match status {
            StatusCode::FORBIDDEN => ErrorCode::PermissionDenied,
            StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED => ErrorCode::UnknownRoute,
            StatusCode::PAYLOAD_TOO_LARGE => ErrorCode::RequestTooLarge,
            StatusCode::SERVICE_UNAVAILABLE => ErrorCode::LimitExceeded,
            _ if status.is_client_error() => ErrorCode::InvalidRequest,
            _ => ErrorCode::Internal,
        };
        Self { status, message: message.into(), code }
    }

    /// Overrides the default code.
    pub(crate) fn with_code(self, code: ErrorCode) -> Self {
        Self { code, ..self }
    }

    /// Creates a 500 Internal Server Error.
    pub(crate) fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }

    /// Creates a 400 Bad Request error.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }
}

impl From<engine::Error> for ApiError {
    fn from(error: engine::Error) -> Self {
        let status = match error.kind() {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Forbidden => StatusCode::FORBIDDEN,
            ErrorKind::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorKind::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };

        if status == StatusCode::INTERNAL_SERVER_ERROR {
            tracing::error!(%error, "request failed");
        }
        Self { status, message: error.to_string(), code: error.code() }
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        json(self.status, &ErrorBody::new(self.code, &self.message))
    }
}

/// Builds a response with a JSON body.
pub(crate) fn json(status: StatusCode, value: &impl Serialize) -> Response {
    match serde_json::to_vec(value) {
        Ok(body) => (status, [(header::CONTENT_TYPE, "application/json")], Body::from(body)).into_response(),
        Err(error) => {
            tracing::error!(%error, "failed to serialize the response");
            StatusCode::INTERNAL_SERVER_ERROR.into_response()
        }
    }
}

/// Builds a response with one JSON value per line.
pub(crate) fn ndjson(body: Body) -> Response {
    ([(header::CONTENT_TYPE, "application/x-ndjson")], body).into_response()
}

/// Encodes each value as a line of JSON.
pub(crate) fn json_lines(values: &[impl Serialize]) -> Vec<u8> {
    let mut lines = Vec::new();
    for value in values {
        // Writing to a vector cannot fail.
        let _ = serde_json::to_writer(&mut lines, value);
        lines.push(b'\n');
    }
    lines
}

/// A response body whose function polls for the next chunk, and returns `None` at the end.
pub(crate) struct Chunks<F>(pub(crate) F);

impl<F: FnMut(&mut Context<'_>) -> Poll<Option<Bytes>> + Unpin> HttpBody for Chunks<F> {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        (self.get_mut().0)(context).map(|chunk| chunk.map(|chunk| Ok(Frame::data(chunk))))
    }
}

impl From<::cluster::Error> for ApiError {
    fn from(error: ::cluster::Error) -> Self {
        use ErrorCode::*;

        let status = match error.code {
            InvalidArgument | InvalidRequest | InvalidToken => StatusCode::BAD_REQUEST,
            PermissionDenied => StatusCode::FORBIDDEN,
            HostNotFound | EndpointNotFound | NetworkNotFound => StatusCode::NOT_FOUND,
            Busy | ClusterUnreachable | LimitExceeded | StoreUnreachable => StatusCode::SERVICE_UNAVAILABLE,
            Internal | IoError => StatusCode::INTERNAL_SERVER_ERROR,
            _ => StatusCode::CONFLICT,
        };
        Self { status, message: error.message, code: error.code }
    }
}

impl From<crate::Error> for ApiError {
    fn from(error: crate::Error) -> Self {
        Self::invalid(error.to_string()).with_code(error.code())
    }
}
