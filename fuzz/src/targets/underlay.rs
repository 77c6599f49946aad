//! Fuzzes the underlay check protocol.

use ::underlay::{read_request, read_seen};

/// Parses the input as both a request and a response.
pub(super) fn protocol(input: &[u8]) {
    if let Some(request) = read_request(input) {
        let written = request.to_string();
        assert_eq!(read_request(written.as_bytes()), Some(request), "{written:?}");
    }
    let _ = read_seen(input);
}
