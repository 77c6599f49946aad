//! Runs a migration through a proxy on Docker's socket, which disturbs one of its steps.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Output, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::fixtures::docker::DockerHost;

const REFUSAL: &[u8] = b"HTTP/1.1 500 Internal Server Error\r\nContent-Length: 8\r\n\r\ninjected";

/// The fault to inject at a step, which is a request that changes something.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Fault {
    /// Docker refuses it.
    Refusal,
    /// Docker refuses it and all later ones.
    Outage,
    /// Docker applies it, but its response is lost.
    LostResponse,
    /// Docker applies it, and the command gets this signal before the response.
    Signal(Signal),
}

/// Runs `trunkline network migrate ARGUMENTS` with `fault` at the step with this number, from 1. Returns the command's
/// output, and how many steps it has attempted.
pub(super) fn migrate(node: &DockerHost<'_>, arguments: &str, fault: Fault, step: usize) -> (Output, usize) {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("docker.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    listener.set_nonblocking(true).unwrap();

    let mut command = node.daemon.cli_command(format!("network migrate {arguments}").split(' '));
    command.env("TRUNKLINE_DOCKER_SOCKET", &socket).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();

    let mut steps = 0;
    while child.try_wait().unwrap().is_none() {
        let Ok((mut client, _)) = listener.accept() else {
            std::thread::sleep(Duration::from_millis(2));
            continue;
        };
        let request = read_request(&client).unwrap();
        let is_step = !request.starts_with("GET ");
        steps += usize::from(is_step);

        let is_disturbed = is_step && (steps == step || (steps > step && fault == Fault::Outage));
        let mut response = match fault {
            Fault::Refusal | Fault::Outage if is_disturbed => REFUSAL.to_vec(),
            _ => forward(&node.dockerd.socket(), &request).unwrap(),
        };
        match fault {
            Fault::LostResponse if is_disturbed => response.clear(),
            Fault::Signal(signal) if is_disturbed => kill_process(Pid::from_child(&child), signal).unwrap(),
            _ => {}
        }
        // A killed command no longer reads.
        let _ = client.write_all(&response);
    }
    (child.wait_with_output().unwrap(), steps)
}

fn read_request(client: &UnixStream) -> io::Result<String> {
    let mut reader = BufReader::new(client);
    let mut request = String::new();
    while !request.ends_with("\r\n\r\n") {
        if reader.read_line(&mut request)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }

    let head = request.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(0)).read_to_string(&mut request)?;
    Ok(request)
}

fn forward(socket: &Path, request: &str) -> io::Result<Vec<u8>> {
    let mut docker = UnixStream::connect(socket)?;
    docker.write_all(request.replacen("\r\n", "\r\nConnection: close\r\n", 1).as_bytes())?;
    let mut response = Vec::new();
    docker.read_to_end(&mut response)?;
    Ok(response)
}
