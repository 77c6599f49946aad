//! The transfer inside VXLAN: over a link of the kernel's own, for network cards treat what it sends in ways of their
//! own.
//!
//! Each end makes a VXLAN device, alone in a network namespace, where neither the host's addresses nor its firewall
//! are in the way.

use crate::words::Nonce;
use model::Vni;
use plan::TestEnd;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use std::any::Any;
use std::fs::File;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::thread;

/// The addresses of who asks and who answers, in link-local space (RFC 3927): nothing else is on the link.
const ENDS: [[u8; 4]; 2] = [[169, 254, 0, 1], [169, 254, 0, 2]];

/// Where the answering end listens, in its namespace.
const PORT: u16 = 4789;

/// VNIs are given out from below; these are the last but one of 16 parts. Each test has its own.
const VNIS: u32 = 0xe0_0000;

/// A VXLAN link's end that was made for a test.
pub struct Tunnel {
    /// The file of its namespace.
    pub namespace: PathBuf,
    /// Removes it when it is dropped.
    pub guard: Box<dyn Any + Send>,
}

/// Makes one.
pub type Open<'a> = &'a dyn Fn(&TestEnd) -> Result<Tunnel, String>;

/// What the end at `local` is to be; `asks`: it begins the test.
pub(crate) fn end(
    nonce: Nonce,
    asks: bool,
    local: IpAddr,
    remote: IpAddr,
    port: u16,
    path_mtu: u32,
) -> Option<TestEnd> {
    let vni = Vni::try_from(VNIS | u32::try_from(nonce & 0x0f_ffff).ok()?).ok()?;
    let address = format!("{}/30", IpAddr::from(ENDS[usize::from(!asks)])).parse().ok()?;
    Some(TestEnd { vni, port, local, remote, path_mtu, address })
}

/// Where the answering end listens.
pub(crate) fn answering() -> SocketAddr {
    (ENDS[1], PORT).into()
}

/// Does something in a network namespace, on a thread of its own, for this one stays where it is.
pub(crate) fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    let file = File::open(namespace)?;
    thread::scope(|scope| {
        let enter_and_work = || {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        let thread = thread::Builder::new().name("underlay-tunnel".into()).spawn_scoped(scope, enter_and_work)?;
        thread.join().unwrap_or_else(|_| Err(io::Error::other("test thread panicked")))
    })
}
