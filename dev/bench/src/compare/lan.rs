//! Times `docker compose up` until another computer has opened every service, on the network of `trunkline setup` and
//! on Docker's macvlan.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpStream, UdpSocket};
use std::thread;
use std::time::{Duration, Instant};

use testkit::Host;

use super::docker::{self, Docker};
use super::lab::{self, Lab};
use super::progress::Progress;
use super::report::Row;
use super::{lookup, sample};
use crate::Error;

const SERVICES: u8 = 20;
/// A round takes many seconds, and varies little.
const MAX_ROUNDS: u16 = 5;
/// The last octet of the first static address.
const FIRST_STATIC: u8 = 200;

const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the laptop waits for a name or a connection before it tries again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(50);

/// A Compose project on one host.
struct Project<'h> {
    docker: Docker<'h>,
    file: String,
    /// Whether the services have leases and `.local` names, or else static addresses.
    is_trunkline: bool,
}

impl Project<'_> {
    fn compose(&self, command: &str) -> Result<(), Error> {
        self.docker.ok(&format!("compose -p home -f {} {command}", self.file)).map(drop)
    }

    /// Starts the project, and returns the time until `laptop` has opened all of its services.
    fn up(&self, laptop: &Host) -> Result<Duration, Error> {
        sample::time(|| {
            self.compose("up -d")?;
            for number in 0..SERVICES {
                laptop.enter(|| self.await_service(number))??;
            }
            Ok(())
        })
    }

    fn await_service(&self, number: u8) -> Result<(), Error> {
        let started = Instant::now();
        loop {
            let result = self.open(number);
            if result.is_ok() || started.elapsed() > TIMEOUT {
                return result.map_err(Error::io(format!("open service {number}")));
            }
            thread::sleep(ATTEMPT_TIMEOUT / 10);
        }
    }

    fn open(&self, number: u8) -> io::Result<()> {
        let address =
            if self.is_trunkline { resolve(&format!("s{number}.local"))? } else { lab::address(FIRST_STATIC + number) };
        let mut stream = TcpStream::connect_timeout(&(address, 80).into(), ATTEMPT_TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(b"GET /hostname HTTP/1.0\r\n\r\n")?;

        let mut page = String::new();
        stream.read_to_string(&mut page)?;
        if page.ends_with(&format!("s{number}\n")) { Ok(()) } else { Err(io::Error::other("another service answered")) }
    }
}

/// Sends a one-shot multicast DNS query (RFC 6762 section 5.1).
pub(super) fn resolve(name: &str) -> io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.set_read_timeout(Some(ATTEMPT_TIMEOUT))?;
    socket.send_to(&lookup::query(name), (Ipv4Addr::new(224, 0, 0, 251), 5353))?;

    let mut response = [0; 1500];
    let length = socket.recv(&mut response)?;
    // An A record ends with its class, its TTL, the length 4 and the address.
    let address = response[..length].windows(14).find_map(|record| match *record {
        [0, 1, _, 1, _, _, _, _, 0, 4, a, b, c, d] => Some([a, b, c, d].into()),
        _ => None,
    });
    address.ok_or_else(|| io::Error::other("the response has no address"))
}

fn compose_file(is_trunkline: bool) -> String {
    let mut text = String::from("networks: { lan: { external: true } }\nservices:\n");
    for number in 0..SERVICES {
        let own = if is_trunkline {
            "networks: [lan], ports: ['80:8096'], command: httpd -f -p 8096 -h /etc".to_owned()
        } else {
            let address = lab::address(FIRST_STATIC + number);
            format!("networks: {{ lan: {{ ipv4_address: {address} }} }}, command: httpd -f -h /etc")
        };
        text += &format!("  s{number}: {{ image: busybox, hostname: s{number}, stop_signal: SIGKILL, {own} }}\n");
    }
    text
}

pub(super) fn measure(lab: &Lab, progress: &Progress, rounds: u16) -> Result<Vec<Row>, Error> {
    let hosts = [lab.host(11)?, lab.host(12)?];
    let laptop = lab.host(20)?;
    let (daemon, _dns) = docker::start_trunkline(&hosts[0])?;
    let file = |is_trunkline| lab.write(&format!("compose-{is_trunkline}.yaml"), &compose_file(is_trunkline));
    let projects = [
        Project { docker: Docker::start(&hosts[0])?, file: file(true)?, is_trunkline: true },
        Project { docker: Docker::start(&hosts[1])?, file: file(false)?, is_trunkline: false },
    ];

    // The network's creation counts, because `setup` uses up some of the pings with which the router delays new leases.
    progress.step("The first start of a project");
    // Podman's files are shared with the real host, so `setup` must not find it.
    let set_up = sample::time(|| lab::output(daemon.cli_command(["setup"]).env("PATH", "/nonexistent")))?;
    let own = set_up + projects[0].up(&laptop)?;
    let create = "network create -d macvlan -o parent=eth0 --subnet 192.168.56.0/24 lan";
    let built_in = sample::time(|| projects[1].docker.ok(create))? + projects[1].up(&laptop)?;

    let [again] = sample::steps(rounds.min(MAX_ROUNDS), &projects, |project| {
        progress.step("docker compose down and up");
        project.compose("down")?;
        Ok([project.up(&laptop)?])
    })?;

    Ok(vec![
        Row::time(&format!("{SERVICES} URLs on `lan`, first start"), docker::BUILT_IN, [own, built_in]),
        Row::time(&format!("{SERVICES} URLs on `lan`, after `down`"), docker::BUILT_IN, again),
    ])
}
