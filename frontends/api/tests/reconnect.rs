//! Tests a client whose connection the daemon closes just as a request is sent.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::io::{BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::thread;

use trunkline_api::{Client, ClientError, call};

/// Returns a client, and the daemon's end of its connection. Requests on further connections go to `serve`.
fn connect(directory: &tempfile::TempDir, serve: fn(UnixStream)) -> (Client, UnixStream) {
    let socket = directory.path().join("api.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let client = Client::connect(&socket).unwrap();
    let (first, _) = listener.accept().unwrap();
    thread::spawn(move || {
        for stream in listener.incoming() {
            serve(stream.unwrap());
        }
    });
    (client, first)
}

fn read_request(stream: &UnixStream) {
    assert!(BufReader::new(stream).lines().any(|line| line.unwrap().is_empty()));
}

fn respond(mut stream: UnixStream) {
    read_request(&stream);
    stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\n[]\n").unwrap();
}

fn close_when_a_request_arrives(mut stream: UnixStream) {
    stream.read_exact(&mut [0]).unwrap();
}

#[test]
fn request_that_cannot_be_written_is_sent_on_a_new_connection() {
    let directory = tempfile::tempdir().unwrap();
    let (mut client, first) = connect(&directory, respond);
    // The connection then looks open until the client writes to it.
    first.shutdown(Shutdown::Read).unwrap();
    client.send(&call::gc(false)).unwrap();
}

#[test]
fn request_that_was_not_read_is_sent_on_a_new_connection() {
    let directory = tempfile::tempdir().unwrap();
    let (client, first) = connect(&directory, respond);
    thread::spawn(move || close_when_a_request_arrives(first));
    client.require_heartbeat().lines(&call::gc(false), None, |_| true).unwrap();
}

#[test]
fn request_that_may_have_taken_effect_is_not_repeated() {
    let directory = tempfile::tempdir().unwrap();
    let (mut client, first) = connect(&directory, respond);
    thread::spawn(move || read_request(&first));
    assert!(matches!(client.send(&call::gc(false)), Err(ClientError::ConnectionLost { .. })));
}

#[test]
fn client_gives_up_on_a_daemon_that_closes_every_connection() {
    let directory = tempfile::tempdir().unwrap();
    let (mut client, first) = connect(&directory, close_when_a_request_arrives);
    thread::spawn(move || close_when_a_request_arrives(first));
    assert!(matches!(client.send(&call::gc(false)), Err(ClientError::ConnectionLost { .. })));
}
