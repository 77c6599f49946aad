//! Tests `trunkline events` against a fake daemon.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected results")]

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixListener;
use std::process::Command;

#[test]
fn events_fails_when_daemon_drops_events() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("s");
    let listener = UnixListener::bind(&socket).unwrap();
    let event = r#"{"time":0,"object":"network","action":"create","id":"abc","name":"mcv","attributes":{}}"#;
    let error = r#"{"error":"events were dropped","code":"limit_exceeded","hint":"reconnect"}"#;
    // Simulate a daemon that ends the stream with an error because the subscriber is too slow.
    let daemon = std::thread::spawn(move || {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let mut line = String::new();
        while line != "\r\n" {
            line.clear();
            stream.read_line(&mut line).unwrap();
        }
        let mut response = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n".to_owned();
        for line in [event, error] {
            response += &format!("{:x}\r\n{line}\n\r\n", line.len() + 1);
        }
        stream.get_mut().write_all((response + "0\r\n\r\n").as_bytes()).unwrap();
    });
    let trunkline = Command::new(env!("CARGO_BIN_EXE_trunkline"))
        .arg("--socket")
        .arg(&socket)
        .args(["events", "--format", "json"])
        .output()
        .unwrap();
    daemon.join().unwrap();
    assert_eq!(String::from_utf8(trunkline.stdout).unwrap(), format!("{event}\n"));
    let stderr = String::from_utf8(trunkline.stderr).unwrap();
    assert_eq!(stderr, "trunkline: events were dropped [limit_exceeded]\nhint: reconnect\n");
    assert_eq!(trunkline.status.code(), Some(1));
}
