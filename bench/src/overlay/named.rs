//! From the answer to an attach on one host to the first one for its name on another.

use super::stage::{Stage, client};
use crate::Error;
use crate::host::Home;
use crate::names::{has_answer, question};
use crate::stats::Quantiles;
use api::{Client, call};
use lab::{NameServer, Sandbox};
use model::NetworkSpec;
use model::request::{ConnectRequest, EndpointSpec, Target};
use model::view::EndpointView;
use std::net::UdpSocket;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

const NETWORK: &str = "named";

/// How long a name may take before the measurement is given up.
const PATIENCE: Duration = Duration::from_secs(30);

/// The pause between two questions.
const PAUSE: Duration = Duration::from_micros(200);

/// How long an answer may take before the question is asked again.
const AGAIN: Duration = Duration::from_millis(100);

fn attach(client: &mut Client, namespace: &Path, name: &str) -> Result<EndpointView, Error> {
    let endpoint = EndpointSpec { network: NETWORK.into(), name: name.into(), ..EndpointSpec::default() };
    let request = ConnectRequest { target: Target::Path(namespace.into()), endpoint, define: None };
    client.send(&call::connect(NETWORK, &request)).map_err(Error::api("attach"))
}

/// Each attached alone; the other host's endpoint asks for it from then on.
pub(super) fn first_answers(stage: &Stage<'_>, count: usize) -> Result<Quantiles, Error> {
    let failed = || Error::io("query the remote DNS server");
    let (mut here, mut there) = (client(&stage.one)?, client(&stage.other)?);
    let spec = NetworkSpec {
        name: NETWORK.into(),
        driver: "overlay".into(),
        subnets: vec!["10.62.0.0/16".into()],
        internal: true,
        options: [("dns".into(), "true".into())].into(),
        ..NetworkSpec::default()
    };
    here.send(&call::create_network(&spec)).map_err(Error::api("create a network"))?;
    while there.send(&call::network(NETWORK)).is_err() {
        std::thread::yield_now();
    }
    let (asker, beside) = (Sandbox::new()?, Sandbox::new()?);
    attach(&mut there, &asker.path(), "asker")?;
    attach(&mut here, &beside.path(), "beside")?;
    let _server = NameServer::start(&stage.other, &["--server", "192.0.2.1"])?;
    let socket = Home::here()?.within(asker.as_fd(), || UdpSocket::bind("0.0.0.0:0").map_err(failed()))?;
    socket.connect("10.62.0.1:53").map_err(failed())?;
    socket.set_read_timeout(Some(AGAIN)).map_err(failed())?;
    await_name(&socket, "beside")?;
    let mut times = Vec::with_capacity(count);
    for n in 0..count {
        let (sandbox, name) = (Sandbox::new()?, format!("web{n}"));
        attach(&mut here, &sandbox.path(), &name)?;
        let begin = Instant::now();
        await_name(&socket, &name)?;
        times.push(begin.elapsed());
    }
    Ok(Quantiles::of(times))
}

/// Asks until there is an answer.
fn await_name(socket: &UdpSocket, name: &str) -> Result<(), Error> {
    let (question, begin, mut answer) = (question(0, &format!("{name}.{NETWORK}.internal")), Instant::now(), [0; 512]);
    while begin.elapsed() < PATIENCE {
        // Refused until it listens.
        let sent = socket.send(&question);
        if sent.and_then(|_| socket.recv(&mut answer)).is_ok_and(|length| has_answer(&answer[..length])) {
            return Ok(());
        }
        // The hosts share this machine's processors.
        std::thread::sleep(PAUSE);
    }
    Err(Error::Wrong(format!("failed to resolve {name}")))
}
