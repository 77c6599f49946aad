//! A responder with a clock, and the messages of other devices.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use hickory_proto::op::{Message, MessageType, OpCode, Query};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use model::dns::{DnsEndpoint, LocalDnsEndpoint};
use model::mdns::{GROUP_IPV4, GROUP_IPV6, MdnsEndpoint, MdnsName, PORT};
use model::{EndpointId, MacAddr, Timestamp};
use packet::UdpFrame;
use trunkline_dns_core::mdns::Responder;

pub(crate) const DEVICE: &str = "10.0.0.99:5353";

pub(crate) fn ip(number: u8) -> IpAddr {
    [10, 0, 0, number].into()
}

/// Returns a local endpoint whose address and age follow from `number`.
pub(crate) fn endpoint(number: u8, label: &str, owner: &str) -> DnsEndpoint {
    let mdns = MdnsEndpoint {
        names: vec![MdnsName { label: label.into(), owner: owner.into() }],
        mac: Some(MacAddr([2, 0, 0, 0, 0, number])),
        link_local: None,
        held: Vec::new(),
        subnets: vec!["10.0.0.0/24".parse().unwrap()],
        created: Timestamp(number.into()),
    };
    let remote = DnsEndpoint::new(EndpointId::from_entropy([number; 32]), label.into(), "lan".into(), vec![ip(number)]);
    DnsEndpoint { mdns: Some(mdns), local: Some(LocalDnsEndpoint::default()), ..remote }
}

fn name(label: &str) -> Name {
    Name::from_ascii(format!("{label}.local.")).unwrap()
}

pub(crate) fn query(label: &str, class: u16) -> Message {
    let mut question = Query::query(name(label), RecordType::A);
    question.query_class = class.into();
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.add_query(question);
    message
}

pub(crate) fn response(label: &str, address: IpAddr, ttl: u32) -> Message {
    let mut message = Message::response(0, OpCode::Query);
    message.add_answer(Record::from_rdata(name(label), ttl, RData::from(address)));
    message
}

pub(crate) fn probe(label: &str, address: IpAddr) -> Message {
    let mut message = query(label, 1);
    message.authorities = response(label, address, 120).answers;
    message
}

/// A frame that the responder sent.
pub(crate) struct Sent {
    /// The time in milliseconds.
    pub(crate) at: u64,
    pub(crate) to: String,
    pub(crate) message: Message,
    pub(crate) frame: Vec<u8>,
}

impl Sent {
    /// Returns the address and TTL of each answer.
    pub(crate) fn records(&self) -> Vec<(IpAddr, u32)> {
        self.message.answers.iter().map(|record| (record.data.ip_addr().unwrap(), record.ttl)).collect()
    }
}

pub(crate) struct Host {
    pub(crate) responder: Responder,
    now: Duration,
}

impl Host {
    pub(crate) fn new(endpoints: &[DnsEndpoint]) -> Self {
        Self::restored(BTreeMap::new(), endpoints)
    }

    pub(crate) fn restored(owners: BTreeMap<String, String>, endpoints: &[DnsEndpoint]) -> Self {
        let mut host = Self { responder: Responder::new(owners, 1, Duration::ZERO), now: Duration::ZERO };
        host.responder.set_link(Some(MacAddr([2, 0x55, 0, 0, 0, 0])), host.now);
        host.set(endpoints);
        host
    }

    /// Returns a host that has finished its announcements.
    pub(crate) fn holding(endpoints: &[DnsEndpoint]) -> Self {
        let mut host = Self::new(endpoints);
        host.run(5000);
        host
    }

    pub(crate) fn time(&self) -> Duration {
        self.now
    }

    pub(crate) fn web(&self) -> Option<Vec<IpAddr>> {
        self.responder.held("web")
    }

    pub(crate) fn set(&mut self, endpoints: &[DnsEndpoint]) {
        self.responder.set_endpoints(endpoints.to_vec(), self.now);
    }

    pub(crate) fn receive(&mut self, from: &str, message: &Message) {
        self.receive_frame(MacAddr([2, 0, 0, 0, 1, 1]), from, message);
    }

    /// Receives a message from a program in the [`endpoint`] with `number`.
    pub(crate) fn receive_from_container(&mut self, number: u8, message: &Message) {
        self.receive_frame(MacAddr([2, 0, 0, 0, 0, number]), &format!("{}:{PORT}", ip(number)), message);
    }

    fn receive_frame(&mut self, source_mac: MacAddr, from: &str, message: &Message) {
        let source: SocketAddr = from.parse().unwrap();
        let group: IpAddr = if source.is_ipv4() { GROUP_IPV4.into() } else { GROUP_IPV6.into() };
        let frame = UdpFrame {
            source_mac,
            destination_mac: packet::multicast_mac(group),
            source,
            destination: (group, PORT).into(),
            hop_limit: 255,
            payload: &message.to_vec().unwrap(),
        };
        self.responder.receive(&frame.build(), self.now);
    }

    /// Advances the clock by `millis`, and returns what was sent.
    pub(crate) fn run(&mut self, millis: u64) -> Vec<Sent> {
        let end = self.now + Duration::from_millis(millis);
        let mut sent = Vec::new();
        loop {
            for frame in self.responder.poll(self.now) {
                let udp = UdpFrame::parse(&frame).unwrap();
                let message = Message::from_vec(udp.payload).unwrap();
                sent.push(Sent { at: self.now.as_millis() as u64, to: udp.destination.to_string(), message, frame });
            }
            if self.now == end {
                return sent;
            }
            self.now = self.responder.due().map_or(end, |due| due.min(end));
        }
    }
}

/// Runs two hosts on one LAN.
pub(crate) fn run_together(hosts: &mut [Host; 2], millis: u64) {
    for _ in 0..millis / 10 {
        let sent = hosts.each_mut().map(|host| host.run(10));
        for (host, frames) in hosts.iter_mut().rev().zip(sent) {
            for Sent { frame, .. } in frames {
                host.responder.receive(&frame, host.now);
            }
        }
    }
}
