//! Tests of the CNI binary on its own, with no daemon or a fake one.

use std::io::{Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;

use serde_json::{Value, json};
use tempfile::TempDir;

/// Builds a command whose environment contains only `variables`.
fn command(program: &Path, variables: &[(&str, &str)]) -> Command {
    let mut command = testkit::command(program);
    command.env_clear().envs(variables.iter().copied());
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

fn run(mut command: Command, configuration: &[u8]) -> Output {
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let configuration = configuration.to_vec();
    // The plugin may exit before reading all of stdin.
    let writing = thread::spawn(move || drop(input.write_all(&configuration)));
    let output = child.wait_with_output().unwrap();
    writing.join().unwrap();
    output
}

fn invoke(program: &Path, verb: &str, configuration: &Value) -> Output {
    let variables =
        [("CNI_COMMAND", verb), ("CNI_CONTAINERID", "c"), ("CNI_NETNS", "/proc/self/ns/net"), ("CNI_IFNAME", "eth0")];
    run(command(program, &variables), configuration.to_string().as_bytes())
}

/// Asserts that the plugin failed, and returns the CNI error code and message.
#[track_caller]
fn failed(output: &Output, version: &str) -> (u64, String) {
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let reported: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    assert_eq!(reported["cniVersion"], version);
    // Join the two fields the way libcni does.
    let details = reported["details"].as_str().map(|details| format!("; {details}")).unwrap_or_default();
    (reported["code"].as_u64().unwrap(), reported["msg"].as_str().unwrap().to_owned() + &details)
}

/// A fake daemon that records one request and sends a canned response in chunks.
struct FakeDaemon {
    _directory: TempDir,
    socket: PathBuf,
    received: thread::JoinHandle<Vec<u8>>,
}

impl FakeDaemon {
    fn start(response: impl Into<Vec<u8>>, chunk: usize) -> Self {
        let directory = TempDir::new().unwrap();
        let socket = directory.path().join("s");
        let listener = UnixListener::bind(&socket).unwrap();
        let response = response.into();
        let received = thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let received = request(&mut stream);
            for chunk in response.chunks(chunk) {
                stream.write_all(chunk).unwrap();
            }
            received
        });
        Self { _directory: directory, socket, received }
    }

    fn configuration(&self) -> Value {
        json!({ "cniVersion": "0.4.0", "name": "n", "socket": self.socket })
    }
}

/// Reads a complete HTTP request.
fn request(stream: &mut UnixStream) -> Vec<u8> {
    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    loop {
        let read = stream.read(&mut buffer).unwrap();
        assert!(read > 0, "truncated request: {}", String::from_utf8_lossy(&received));
        received.extend_from_slice(&buffer[..read]);
        let Some(end) = received.windows(4).position(|bytes| bytes == b"\r\n\r\n") else { continue };
        let head = String::from_utf8(received[..end].to_vec()).unwrap();
        let length = head.lines().find_map(|line| line.strip_prefix("Content-Length: ")).unwrap();
        if received.len() == end + 4 + length.parse::<usize>().unwrap() {
            return received;
        }
    }
}

fn response(status: &str, body: &str) -> String {
    format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}", body.len())
}

#[test]
fn plugin_handles_missing_daemon() {
    let nowhere = json!({ "cniVersion": "0.3.1", "socket": "/nowhere/s" });
    let program = testkit::cni_program().unwrap();
    let all = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
    for (configuration, version) in [("", "1.1.0"), ("\n", "1.1.0"), (r#"{"cniVersion": "1.0.0"}"#, "1.0.0")] {
        let output = run(command(&program, &[("CNI_COMMAND", "VERSION")]), configuration.as_bytes());
        assert!(output.status.success(), "{output:?}");
        let reported: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(reported, json!({ "cniVersion": version, "supportedVersions": all }));
    }
    let manual = run(command(&program, &[("HOME", "/")]), b"");
    assert!(manual.status.success(), "{manual:?}");
    assert!(manual.stdout.is_empty(), "{manual:?}");
    let line = format!("{} {}: CNI plugin", program.file_name().unwrap().display(), env!("CARGO_PKG_VERSION"));
    assert!(String::from_utf8_lossy(&manual.stderr).starts_with(&line), "{manual:?}");
    for (verb, code) in [("ADD", 11), ("DEL", 11), ("CHECK", 11), ("GC", 11), ("STATUS", 50)] {
        let (reported, text) = failed(&invoke(&program, verb, &nowhere), "0.3.1");
        assert_eq!(reported, code, "{verb}: {text}");
        let expected = "failed to connect to the daemon at /nowhere/s: No such file or directory [daemon_unreachable]";
        assert!(text.starts_with(expected), "{text}");
    }
    let file = tempfile::NamedTempFile::new().unwrap();
    for gone in ["", "/run/netns/gone", file.path().to_str().unwrap()] {
        let variables = [("CNI_COMMAND", "DEL"), ("CNI_CONTAINERID", "c"), ("CNI_IFNAME", "eth0"), ("CNI_NETNS", gone)];
        let output = run(command(&program, &variables), nowhere.to_string().as_bytes());
        assert!(output.status.success(), "{output:?}");
        assert!(output.stdout.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("cleanup of c until"), "{output:?}");
    }
}

#[test]
fn plugin_relays_request_and_response_unchanged() {
    let program = testkit::cni_program().unwrap();
    let result = r#"{"cniVersion":"0.4.0","ips":[]}"#;
    let daemon = FakeDaemon::start(response("200 OK", result), 7);
    let configuration = daemon.configuration();
    let output = invoke(&program, "ADD", &configuration);
    assert!(output.status.success(), "{output:?}");
    assert_eq!(String::from_utf8(output.stdout).unwrap(), format!("{result}\n"));
    let received = String::from_utf8(daemon.received.join().unwrap()).unwrap();
    let (head, body) = received.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("POST /v1/plugin/cni HTTP/1.1\r\n"), "{head}");
    let (variables, sent) = body.split_once("\0\0").unwrap();
    assert_eq!(sent, configuration.to_string());
    let mut variables: Vec<&str> = variables.split('\0').collect();
    variables.sort_unstable();
    let expected = ["CNI_COMMAND=ADD", "CNI_CONTAINERID=c", "CNI_IFNAME=eth0", "CNI_NETNS=/proc/self/ns/net"];
    assert_eq!(variables, expected);
    // Empty responses and errors are relayed too.
    let daemon = FakeDaemon::start(response("200 OK", ""), 1000);
    let output = invoke(&program, "DEL", &daemon.configuration());
    assert!(output.status.success(), "{output:?}");
    assert!(output.stdout.is_empty(), "{output:?}");
    let error = r#"{"cniVersion":"0.4.0","code":100,"msg":"in use"}"#;
    let daemon = FakeDaemon::start(response("422 Unprocessable Content", error), 1);
    assert_eq!(failed(&invoke(&program, "ADD", &daemon.configuration()), "0.4.0"), (100, "in use".to_owned()));
}

#[test]
fn plugin_fails_on_truncated_or_invalid_response() {
    let whole = response("200 OK", r#"{"cniVersion":"0.4.0"}"#);
    let program = testkit::cni_program().unwrap();
    let truncated = [0, 5, whole.len() / 2, whole.len() - 1].map(|length| (whole[..length].to_owned(), 11));
    let other = [
        ("SSH-2.0-OpenSSH\r\n".to_owned(), 6),
        (response("404 Not Found", r#"{"error":"no such path"}"#), 6),
        (response("500 Internal Server Error", ""), 6),
        ("HTTP/1.1 200 OK\r\n\r\n{}".to_owned(), 6),
    ];
    for (text, code) in truncated.into_iter().chain(other) {
        let daemon = FakeDaemon::start(text.clone(), 1000);
        let (reported, reason) = failed(&invoke(&program, "ADD", &daemon.configuration()), "0.4.0");
        assert_eq!(reported, code, "{text:?}: {reason}");
    }
    let daemon = FakeDaemon::start(whole.as_bytes()[..20].to_vec(), 1000);
    let (code, text) = failed(&invoke(&program, "STATUS", &daemon.configuration()), "0.4.0");
    assert!(code == 50, "{text}");
    assert!(text.contains("[daemon_unreachable]"), "{text}");
}

#[test]
fn plugin_validates_config_size_and_syntax() {
    let program = testkit::cni_program().unwrap();
    let result = format!(r#"{{"a":"{}"}}"#, "x".repeat(2_000_000));
    let daemon = FakeDaemon::start(response("200 OK", &result), 100_000);
    let mut configuration = daemon.configuration();
    configuration["more"] = "y".repeat(api::MAX_PLUGIN_BODY - 1000).into();
    let output = invoke(&program, "ADD", &configuration);
    assert!(output.status.success(), "{:?}", output.status);
    assert!(output.stdout.len() == result.len() + 1, "{:?}", output.status);
    let received = daemon.received.join().unwrap();
    assert!(received.ends_with(configuration.to_string().as_bytes()));
    configuration["more"] = "y".repeat(api::MAX_PLUGIN_BODY).into();
    let (code, text) = failed(&invoke(&program, "ADD", &configuration), "1.1.0");
    assert!(code == 7, "{text}");
    assert!(text.contains("67108864 bytes"), "{text}");
    for wrong in ["", "{", "[]", r#"{"socket": 5}"#] {
        let output = run(command(&program, &[("CNI_COMMAND", "ADD")]), wrong.as_bytes());
        let (code, text) = failed(&output, "1.1.0");
        assert!(code == 6, "{text}");
        assert!(text.contains("[invalid_config]"), "{text}");
    }
    let long = json!({ "socket": format!("/{}", "s".repeat(200)) });
    let (code, text) = failed(&invoke(&program, "ADD", &long), "1.1.0");
    assert!(code == 11, "{text}");
    assert!(text.contains("socket path of at most 107 bytes"), "{text}");
    // Control characters from the configuration are replaced in error messages.
    let (_, text) = failed(&invoke(&program, "ADD", &json!({ "socket": "/\u{1b}[31m\"\n" })), "1.1.0");
    assert!(text.starts_with("failed to connect to the daemon at / [31m\" : "), "{text:?}");
}

#[test]
fn plugin_fails_on_broken_stdout_pipe() {
    let program = testkit::cni_program().unwrap();
    let daemon = FakeDaemon::start(response("200 OK", "{}"), 1000);
    let mut closed = command(&program, &[("CNI_COMMAND", "ADD")]);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    closed.stdout(writer);
    let output = run(closed, daemon.configuration().to_string().as_bytes());
    assert!(!output.status.success(), "{output:?}");
    daemon.received.join().unwrap();
}
