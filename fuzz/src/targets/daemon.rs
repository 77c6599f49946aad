//! The daemon's settings, and the requests that it is sent.

use super::temporary;
use crate::message::{one_line, refused};
use ::daemon::config::{Bind, names_a_host, read_advertise, read_bind, read_listener};
use ::daemon::{Config, Error, Flags, StoreFlags, fuzzing};
use model::NetworkSpec;
use model::request::{ConnectRequest, SandboxRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::path::PathBuf;
use tempfile::TempDir;

thread_local! {
    static PLACE: Option<TempDir> = temporary();
}

/// A TOML file; and the same text as a flag's and a variable's value.
pub(super) fn config(input: &[u8]) {
    PLACE.with(|place| {
        let path = place.as_ref().map(|place| place.path().join("trunkline.toml"));
        assert!(
            path.as_ref().is_some_and(|path| std::fs::write(path, input).is_ok()),
            "failed to write a temporary file"
        );
        tell(Config::load(&Flags { config: path, ..Flags::default() }, None, |_| None));
    });
    let text = String::from_utf8_lossy(input).into_owned();
    let flags = Flags {
        store: StoreFlags { store: Some(text.clone()), ..StoreFlags::default() },
        state_dir: Some(PathBuf::from(&text)),
        log_format: Some("json".to_owned()),
        ..Flags::default()
    };
    tell(Config::load(&flags, None, |_| None));
    tell(Config::load(&Flags::default(), None, |name| (name != "TRUNKLINE_CONFIG").then(|| text.clone())));
}

fn tell(result: Result<Config, Error>) {
    match result {
        Err(error) => {
            let text = error.to_string();
            one_line(&text);
        }
        Ok(config) => {
            assert!(!config.local.as_os_str().is_empty(), "store path is empty");
            assert!(!format!("{:?}", config.store).contains("secret-of-the-target"), "debug output leaks a secret");
        }
    }
}

/// `--advertise`, `--bind`, `--metrics`, `--join`.
pub(super) fn address(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let bind = read_bind(&text);
    let refusals = [read_advertise(&text).err(), read_listener(&text).err(), bind.as_ref().err().cloned()];
    refusals.iter().flatten().for_each(|reason| one_line(reason));
    if let Ok(Bind { address, port: Some(port) }) = bind {
        // An address with its port is one to listen on, too.
        assert_eq!(read_listener(&text), Ok((address, port).into()), "{text:?}");
    }
    if names_a_host(&text) {
        assert!(!text.contains(char::is_whitespace) && !text.contains('/'), "{text:?}");
    }
}

/// A request's body, taken for each kind of request.
pub(super) fn body(input: &[u8]) {
    request::<NetworkSpec>(input);
    request::<ConnectRequest>(input);
    request::<SandboxRequest>(input);
}

/// A body is a request if serde says so, and it is an object; the answer to any other is one line.
fn request<T: Serialize + DeserializeOwned + PartialEq + Debug>(input: &[u8]) {
    let kind = std::any::type_name::<T>();
    match fuzzing::body::<T>(input) {
        Ok(request) => {
            assert_eq!(serde_json::from_slice::<T>(input).ok(), Some(request));
        }
        Err(line) => {
            one_line(&line);
            // Behind the path of the field, whose names are the input's own.
            let object = input.trim_ascii_start().starts_with(b"{");
            assert!(!object || serde_json::from_slice::<T>(input).is_err(), "valid {kind} was rejected: {line}");
        }
    }
}

/// A query string with the switches of the API.
pub(super) fn query(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    match fuzzing::query(&text, &["dry_run", "follow"]) {
        Err(line) => refused(line),
        Ok(on) => {
            assert!(on.iter().all(|key| text.contains(key)));
        }
    }
}
