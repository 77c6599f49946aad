//! Times traffic between two namespaces.
//!
//! One thread drives both ends, and the kernel forwards each packet within the call that sends it. The elapsed time is
//! therefore the CPU time of the whole path, unless pasta or WireGuard's threads are part of it.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::time::{Duration, Instant};

use rustix::net::sockopt;
use testkit::Sandbox;

use super::sample;
use crate::Error;

/// The server's TCP and UDP port.
pub(super) const PORT: u16 = 5201;

/// The size of a timed TCP transfer.
pub(super) const TRANSFER_BYTES: usize = 8 << 20;

/// The number of timed datagrams or round trips.
const MESSAGES: u32 = 100;

const TIMEOUT: Duration = Duration::from_secs(30);

/// A client, a server, and the address at which the first reaches the second.
pub(super) struct Route<'a> {
    pub(super) client: &'a Sandbox,
    pub(super) server: &'a Sandbox,
    pub(super) address: IpAddr,
}

impl Route<'_> {
    /// Times [`TRANSFER_BYTES`] on a TCP connection that has finished its slow start.
    pub(super) fn transfer(&self) -> Result<Duration, Error> {
        self.time_bytes(TRANSFER_BYTES)
    }

    /// Estimates [`Self::transfer`] from a quarter of the data, for routes that are several times as slow.
    pub(super) fn short_transfer(&self) -> Result<Duration, Error> {
        Ok(self.time_bytes(TRANSFER_BYTES / 4)? * 4)
    }

    /// Times a request and a response of one byte on a TCP connection.
    pub(super) fn round_trip(&self) -> Result<Duration, Error> {
        let (client, server) = self.connect()?;
        Ok(time_second_run(|| round_trips(&client, &server))? / MESSAGES)
    }

    /// Times the sending and receiving of a small UDP packet.
    pub(super) fn datagram(&self) -> Result<Duration, Error> {
        let server = self.server.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, PORT)))?;
        let server = server.map_err(Error::io("bind the server's socket"))?;
        server.set_read_timeout(Some(TIMEOUT)).map_err(Error::io("set a timeout"))?;

        let client = self.client.enter(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
        let client = client.map_err(Error::io("bind the client's socket"))?;
        client.connect((self.address, PORT)).map_err(Error::io(format!("connect to {}", self.address)))?;

        Ok(time_second_run(|| datagrams(&client, &server))? / MESSAGES)
    }

    fn time_bytes(&self, bytes: usize) -> Result<Duration, Error> {
        let (client, server) = self.connect()?;
        let mut buffer = vec![0; 128 << 10];
        time_second_run(|| transfer(&client, &server, &mut buffer, bytes))
    }

    fn connect(&self) -> Result<(TcpStream, TcpStream), Error> {
        let listener = self.server.enter(listen)?.map_err(Error::io("listen"))?;
        let client = self.client.enter(|| TcpStream::connect_timeout(&(self.address, PORT).into(), TIMEOUT))?;
        let client = client.map_err(Error::io(format!("connect to {}", self.address)))?;
        let (server, _) = listener.accept().map_err(Error::io("accept a connection"))?;

        for stream in [&client, &server] {
            configure(stream).map_err(Error::io("configure a connection"))?;
        }
        Ok((client, server))
    }
}

fn listen() -> io::Result<TcpListener> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT))?;
    sockopt::set_socket_timeout(&listener, sockopt::Timeout::Recv, Some(TIMEOUT))?;
    Ok(listener)
}

fn configure(stream: &TcpStream) -> io::Result<()> {
    // BBR would pace the sender with timers.
    sockopt::set_tcp_congestion(stream, "cubic")?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))
}

fn time_second_run(mut work: impl FnMut() -> io::Result<()>) -> Result<Duration, Error> {
    work().map_err(Error::io("send traffic"))?;
    sample::time(work).map_err(Error::io("send traffic"))
}

fn transfer(mut client: &TcpStream, mut server: &TcpStream, buffer: &mut [u8], bytes: usize) -> io::Result<()> {
    client.set_nonblocking(true)?;
    server.set_nonblocking(true)?;

    let started = Instant::now();
    let mut sent = 0;
    let mut received = 0;
    while received < bytes {
        if sent < bytes {
            sent += progress(client.write(&buffer[..buffer.len().min(bytes - sent)]))?;
        }

        let count = progress(server.read(buffer))?;
        received += count;
        if count == 0 {
            // The data may be waiting for another process on this CPU.
            std::thread::yield_now();
        }
        if started.elapsed() > TIMEOUT {
            return Err(ErrorKind::TimedOut.into());
        }
    }
    Ok(())
}

fn progress(result: io::Result<usize>) -> io::Result<usize> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
        result => result,
    }
}

fn round_trips(mut client: &TcpStream, mut server: &TcpStream) -> io::Result<()> {
    let mut byte = [0];
    for _ in 0..MESSAGES {
        client.write_all(&byte)?;
        server.read_exact(&mut byte)?;
        server.write_all(&byte)?;
        client.read_exact(&mut byte)?;
    }
    Ok(())
}

fn datagrams(client: &UdpSocket, server: &UdpSocket) -> io::Result<()> {
    let mut payload = [0; 64];
    for _ in 0..MESSAGES {
        client.send(&payload)?;
        server.recv(&mut payload)?;
    }
    Ok(())
}
