//! Reads the queries of a UDP socket that many clients share, and hands them out one client at a time.
//!
//! The kernel keeps datagrams in order of arrival, and drops everyone's once the buffer is full. The server therefore
//! moves them to a queue per client, and has the kernel drop those of a client whose queue is full.
//!
//! A client is a source address. On a LAN without guards, a container can forge a neighbor's, as it can forge its ARP.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use socket2::{SockFilter, SockRef};
use tokio::net::UdpSocket;
use tokio::time::Instant;

use crate::quota::Account;

/// The memory for one socket's queues, in bytes. One client can use half, which is about 3,000 ordinary queries.
const CAPACITY_BYTES: usize = 1 << 20;

/// The memory that a query takes in addition to its message, in bytes.
const OVERHEAD_BYTES: usize = 128;

/// How long the kernel drops the queries of a client whose queue was full.
const BLOCK_TIME: Duration = Duration::from_millis(250);

/// Maximum number of blocked addresses, which keeps the socket filter small.
const MAX_BLOCKED: usize = 64;

/// A message and its sender.
pub(crate) type Datagram = (Vec<u8>, SocketAddr);

/// The queries that wait for their turn.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    queues: HashMap<Account, Queue>,
    /// The clients that have queries, starting with the one whose turn is next.
    order: VecDeque<Account>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Queue {
    datagrams: VecDeque<Datagram>,
    bytes: usize,
}

impl Backlog {
    pub(crate) fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Queues a message. Returns `false` if `account` would then hold more than is still free.
    pub(crate) fn push(&mut self, account: Account, message: &[u8], from: SocketAddr) -> bool {
        let size = message.len() + OVERHEAD_BYTES;
        let held = self.queues.get(&account).map_or(0, |queue| queue.bytes);
        if held + size > CAPACITY_BYTES - self.bytes {
            return false;
        }

        if held == 0 {
            self.order.push_back(account.clone());
        }
        let queue = self.queues.entry(account).or_default();
        queue.datagrams.push_back((message.to_vec(), from));
        queue.bytes += size;
        self.bytes += size;
        true
    }

    /// Removes the oldest message of the client whose turn it is.
    pub(crate) fn pop(&mut self) -> Option<Datagram> {
        let account = self.order.pop_front()?;
        let queue = self.queues.get_mut(&account)?;
        let (message, from) = queue.datagrams.pop_front()?;
        queue.bytes -= message.len() + OVERHEAD_BYTES;
        self.bytes -= message.len() + OVERHEAD_BYTES;

        if queue.datagrams.is_empty() {
            self.queues.remove(&account);
        } else {
            self.order.push_back(account);
        }
        Some((message, from))
    }
}

/// The senders whose datagrams the kernel drops before they take space in a socket's buffer.
pub(crate) struct Blocklist<'a> {
    socket: &'a UdpSocket,
    addresses: BTreeSet<IpAddr>,
    /// The time at which all of them are admitted again.
    pub(crate) expiry: Option<Instant>,
}

impl<'a> Blocklist<'a> {
    /// Removes any filter that an earlier process left on `socket`.
    pub(crate) fn new(socket: &'a UdpSocket) -> Self {
        let mut list = Self { socket, addresses: BTreeSet::new(), expiry: None };
        list.clear();
        list
    }

    pub(crate) fn add(&mut self, address: IpAddr) -> io::Result<()> {
        if self.addresses.len() == MAX_BLOCKED || !self.addresses.insert(address.to_canonical()) {
            return Ok(());
        }
        self.expiry.get_or_insert_with(|| Instant::now() + BLOCK_TIME);
        SockRef::from(self.socket).attach_filter(&filter(&self.addresses))
    }

    pub(crate) fn clear(&mut self) {
        self.addresses.clear();
        self.expiry = None;
        // This fails only if there is no filter.
        let _ = SockRef::from(self.socket).detach_filter();
    }
}

/// Builds a classic BPF program that drops the packets from `addresses`.
fn filter(addresses: &BTreeSet<IpAddr>) -> Vec<SockFilter> {
    // Opcodes from linux/bpf_common.h.
    const LOAD_WORD: u16 = 0x20;
    const JUMP_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    // The offsets of the IP header and of the packet's EtherType (`SKF_NET_OFF` and `SKF_AD_OFF` in linux/filter.h).
    const IP_HEADER: u32 = (-0x10_0000_i32).cast_unsigned();
    const ETHERTYPE: u32 = (-0x1000_i32).cast_unsigned();

    let mut program = Vec::new();
    for address in addresses {
        let (ethertype, source, octets) = match address {
            IpAddr::V4(address) => (0x0800, IP_HEADER + 12, address.octets().to_vec()),
            IpAddr::V6(address) => (0x86dd, IP_HEADER + 8, address.octets().to_vec()),
        };
        let mut fields = vec![(ETHERTYPE, ethertype)];
        let (words, _) = octets.as_chunks();
        fields.extend((source..).step_by(4).zip(words.iter().copied().map(u32::from_be_bytes)));

        // A difference skips the remaining comparisons and the drop.
        let mut remaining = fields.len() as u8;
        for (offset, value) in fields {
            remaining -= 1;
            program.push(SockFilter::new(LOAD_WORD, 0, 0, offset));
            program.push(SockFilter::new(JUMP_EQUAL, 0, 2 * remaining + 1, value));
        }
        program.push(SockFilter::new(RETURN, 0, 0, 0));
    }
    program.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
    program
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_waits_for_only_one_of_a_flood() {
        let mut backlog = Backlog::default();
        let mut push = |last: u8| {
            let from = SocketAddr::from(([10, 0, 0, last], 1));
            backlog.push(Account { network: None, client: Some(from.ip()) }, &[last; 40], from)
        };
        let flood = (0..CAPACITY_BYTES).take_while(|_| push(66)).count();
        assert!((3000..4000).contains(&flood), "{flood}");
        assert!(push(1));

        let senders: Vec<u8> = std::iter::from_fn(|| backlog.pop()).map(|(message, _)| message[0]).collect();
        assert_eq!(senders[..3], [66, 1, 66]);
        assert_eq!((senders.len(), backlog.bytes, backlog.queues.len()), (flood + 1, 0, 0));
    }

    #[tokio::test]
    async fn kernel_drops_only_the_datagrams_of_blocked_senders() {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let send = |last: u8| {
            let sender = std::net::UdpSocket::bind((IpAddr::from([127, 0, 0, last]), 0)).unwrap();
            sender.send_to(&[last], socket.local_addr().unwrap()).unwrap();
        };
        let mut blocked = Blocklist::new(&socket);
        for address in ["127.0.0.2", "127.0.0.3", "fd00::2"] {
            blocked.add(address.parse().unwrap()).unwrap();
        }

        let mut received = [0];
        for last in [2, 3, 4] {
            send(last);
        }
        socket.recv(&mut received).await.unwrap();
        assert_eq!(received, [4]);

        Blocklist::new(&socket);
        send(3);
        socket.recv(&mut received).await.unwrap();
        assert_eq!(received, [3]);
    }
}
