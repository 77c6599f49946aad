//! The viewer token, a random secret in the state directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use api::ViewerToken;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use kernel::file::{self, Options};
use model::ErrorCode;
use parking_lot::Mutex;
use subtle::ConstantTimeEq;

use crate::app::App;
use crate::http::response::ApiError;
use crate::http::{extract, response};

const FILE_NAME: &str = "viewer-token";

/// Length of a token before it is encoded as hexadecimal digits.
const TOKEN_BYTES: usize = 32;

/// Keeps concurrent requests from creating different tokens.
static ISSUING: Mutex<()> = Mutex::new(());

fn path(app: &App) -> Option<PathBuf> {
    app.managed.as_ref().map(|managed| managed.config.state_dir.join(FILE_NAME))
}

/// Returns the token, or `None` if the file is missing or damaged. In particular, an empty file is not a token.
fn read(path: &Path) -> Option<String> {
    let text = fs::read_to_string(path).ok()?;
    let is_token = text.len() == 2 * TOKEN_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit());
    is_token.then_some(text)
}

/// Creates a token and atomically replaces any previous one.
fn create(path: &Path) -> io::Result<String> {
    let mut random = [0; TOKEN_BYTES];
    getrandom::fill(&mut random).map_err(|error| io::Error::other(error.to_string()))?;
    let token = random.map(|byte| format!("{byte:02x}")).concat();

    // A power loss must not bring back a revoked token.
    file::replace(path, token.as_bytes(), Options::PRIVATE)?;
    Ok(token)
}

/// Returns whether `offered` is the current token. The comparison takes the same time wherever they differ.
pub(super) fn is_valid(app: &App, offered: &[u8]) -> bool {
    let Some(path) = path(app) else { return false };
    read(&path).is_some_and(|token| token.as_bytes().ct_eq(offered).into())
}

/// Returns the token, after creating it if there is none or the request has `rotate=true`.
pub(crate) async fn issue(State(app): State<App>, uri: Uri) -> Result<Response, ApiError> {
    let rotate = extract::flag(&uri, "rotate")?;
    let path = path(&app).ok_or_else(|| {
        ApiError::invalid("viewer tokens require a state directory").with_code(ErrorCode::Unsupported)
    })?;

    let _guard = ISSUING.lock();
    let token = match read(&path) {
        Some(token) if !rotate => token,
        _ => create(&path).map_err(|error| {
            let message = format!("failed to write {}: {error}", path.display());
            ApiError::internal(message).with_code(ErrorCode::IoError)
        })?,
    };
    Ok(response::json(StatusCode::OK, &ViewerToken { token }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_file_is_not_a_token() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE_NAME);
        let token = create(&path).unwrap();
        assert_eq!(read(&path).as_ref(), Some(&token));
        for damaged in ["", &token[..8], &"\0".repeat(token.len())] {
            fs::write(&path, damaged).unwrap();
            assert_eq!(read(&path), None);
        }
    }
}
