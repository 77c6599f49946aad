//! Measures an exposed URL on a server with many, against a reverse proxy and the service's old URL.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use testkit::{Host, Sandbox};

use super::docker::{self, Docker};
use super::lab::{self, Lab};
use super::progress::Progress;
use super::report::Row;
use super::traffic::Route;
use super::{lan, sample};
use crate::Error;

const SERVICES: u16 = 30;
const TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(20);

const PUBLISHED: &str = "Docker's published port";
const PLAIN_HOST: &str = "Docker alone";

/// Unpacks nginx and Caddy from the root file system `$0` into the directory `$1`, with a page of 1 kB.
///
/// A master process of nginx would overwrite its environment, by which the lab finds the processes to stop.
const UNPACK: &str = r#"
    for package in "$0"/var/cache/lab/nginx/*.deb "$0"/var/cache/lab/caddy/*.deb; do dpkg -x "$package" "$1"; done
    cd "$1"; head -c 1000 /dev/zero >page
    echo root:x:0:0::/:/ >etc/passwd; echo root:x:0: >etc/group
    { echo 'user root; daemon off; master_process off; pid /pid; events {}'
      echo 'http { access_log off; keepalive_requests 1000000;'
      printf '%s_temp_path /;' client_body proxy fastcgi uwsgi scgi
      echo 'server { listen 8096; root /opt; } }'; } >nginx.conf"#;

/// Returns the rows, and a sentence about the memory.
pub(super) fn measure(lab: &Lab, progress: &Progress, rounds: u16) -> Result<(Vec<Row>, String), Error> {
    let hosts = [lab.host(11)?, lab.host(12)?];
    let laptop = lab.host(20)?;
    let (daemon, dns) = docker::start_trunkline(&hosts[0])?;
    let dockers = [Docker::start(&hosts[0])?, Docker::start(&hosts[1])?];
    lab::output(Command::new("sh").args(["-ec", UNPACK]).arg(lab::runtimes()?).arg(lab.path("programs")))?;
    for docker in &dockers {
        progress.step("Starting the services");
        start_services(lab, docker)?;
    }

    progress.step("Exposing them");
    // Podman's files are shared with the real host, so `setup` must not find it.
    lab::output(daemon.cli_command(["expose", "films"]).env("PATH", "/nonexistent"))?;
    let before = used_kilobytes([daemon.pid(), dns.pid()])?;
    daemon.ok(["expose", "--all"])?;
    let each = used_kilobytes([daemon.pid(), dns.pid()])?.saturating_sub(before) / u64::from(SERVICES - 1);
    let memory = format!("With {SERVICES} services exposed, each takes {each} kB in Trunkline and the kernel.\n");

    progress.step("Requests");
    let by_name = || Ok(SocketAddr::new(lan::resolve("films.local")?, 80));
    let exposed = laptop.enter(|| await_page(by_name))??;
    let [old, proxy] = [8096, 80].map(|port| SocketAddr::new(lab::address(11), port));
    let [[exposed, old_requests, proxied]] =
        sample::steps(rounds, &[exposed, old, proxy], |url| Ok([request(&laptop, *url)?]))?;

    progress.step("docker start");
    let [starts] = sample::steps(rounds, &[true, false], |is_exposed| {
        dockers[0].ok("stop films")?;
        let time = sample::time(|| {
            dockers[0].ok("start films")?;
            laptop.enter(|| await_page(|| if *is_exposed { by_name() } else { Ok(old) }))?
        });
        Ok([time?])
    })?;

    progress.step("The host's own traffic");
    let client = Sandbox::open(&laptop.path())?;
    let servers = [Sandbox::open(&hosts[0].path())?, Sandbox::open(&hosts[1].path())?];
    let routes = [(&servers[0], 11), (&servers[1], 12)].map(|(server, last)| Route {
        client: &client,
        server,
        address: lab::address(last),
    });

    let rows = vec![
        Row::time("Request to an exposed URL", "Caddy", [exposed, proxied]),
        Row::time("Request to an exposed URL", PUBLISHED, [exposed, old_requests]),
        Row::time("Exposed URL after `docker start`", PUBLISHED, starts),
        Row::rate("TCP to a host with exposed URLs", PLAIN_HOST, sample::short(rounds, &routes, Route::transfer)?),
        Row::time("Round trip to that host", PLAIN_HOST, sample::short(rounds, &routes, Route::round_trip)?),
    ];
    Ok((rows, memory))
}

/// Starts nginx as `films`, Caddy in front of it, and idle services.
fn start_services(lab: &Lab, docker: &Docker<'_>) -> Result<(), Error> {
    let programs = lab.path("programs").display().to_string();
    let files = format!("-v {programs}:/opt -v {programs}/etc:/etc -v /usr/lib:/lib:ro -v /lib64:/lib64:ro");
    let run = "run -d --network home --stop-signal KILL";
    docker.ok("network create home")?;
    docker.ok(&format!(
        "{run} {files} --name films -p 8096:8096 busybox /opt/usr/sbin/nginx -e stderr -c /opt/nginx.conf"
    ))?;

    let caddy = "/opt/usr/bin/caddy reverse-proxy --from :80 --to films:8096";
    docker.ok(&format!("{run} {files} --label trunkline.expose=false -p 80:80 busybox {caddy}"))?;
    for number in 1..SERVICES {
        docker.ok(&format!("{run} --name s{number} -p {}:80 busybox httpd -f", 9000 + number))?;
    }
    Ok(())
}

/// Returns the inverse of the rate at which eight connections get the page.
fn request(laptop: &Host, url: SocketAddr) -> Result<Duration, Error> {
    let report = laptop.run("wrk", ["-t1", "-c8", "-d1", &format!("http://{url}/page")])?.stdout;
    let rate = report.lines().find_map(|line| line.strip_prefix("Requests/sec:")?.trim().parse::<f64>().ok());
    match rate.filter(|rate| *rate > 0.0 && !report.contains("Non-2xx") && !report.contains("Socket errors")) {
        Some(rate) => Ok(Duration::from_secs(1).div_f64(rate)),
        None => Err(Error::Program { command: "wrk".into(), reason: report }),
    }
}

/// Waits until the server that `find` returns serves the page, and returns that server.
fn await_page(find: impl Fn() -> io::Result<SocketAddr>) -> Result<SocketAddr, Error> {
    let started = Instant::now();
    loop {
        let result = find().and_then(|server| open(server).map(|()| server));
        if result.is_ok() || started.elapsed() > TIMEOUT {
            return result.map_err(Error::io("open the page"));
        }
        thread::sleep(ATTEMPT_TIMEOUT / 10);
    }
}

fn open(server: SocketAddr) -> io::Result<()> {
    let mut stream = TcpStream::connect_timeout(&server, ATTEMPT_TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET /page HTTP/1.0\r\n\r\n")?;
    stream.read_exact(&mut [0; 1000])
}

/// Adds the private memory of `processes` to that of the kernel's own objects.
fn used_kilobytes(processes: [Option<u32>; 2]) -> Result<u64, Error> {
    let mut total = 0;
    for path in processes.iter().flatten().map(|pid| format!("/proc/{pid}/status")).chain(["/proc/meminfo".into()]) {
        for line in fs::read_to_string(&path).map_err(Error::io(format!("read {path}")))?.lines() {
            if let Some(("RssAnon" | "SUnreclaim" | "Percpu", value)) = line.split_once(':') {
                total += value.trim_end_matches("kB").trim().parse::<u64>().unwrap_or_default();
            }
        }
    }
    Ok(total)
}
