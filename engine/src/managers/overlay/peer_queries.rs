//! Questions to the gossip about peers that the store did not tell of. Asking takes up to a second, so it is not the
//! kernel's watcher that asks, but a few threads beside it: each question once at a time, and no more than a bounded
//! number waiting; the kernel asks again for what is still missing.

use model::NetworkId;
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;

/// How many questions may wait; beyond, a new one is dropped.
const WAITING: usize = 256;

/// What a peer is asked for by.
pub(crate) type PeerQuery = (NetworkId, IpAddr);

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<PeerQuery>,
    /// Those that wait and those that are being asked.
    open: BTreeSet<PeerQuery>,
    closed: bool,
}

/// The questions that are open.
#[derive(Debug, Default)]
pub(crate) struct PeerQueries {
    queue: Mutex<Queue>,
    more: Condvar,
}

impl PeerQueries {
    /// Asks, unless this is being asked already or too much is.
    pub(crate) fn ask(&self, question: PeerQuery) {
        let mut queue = self.queue.lock();
        if queue.closed || queue.waiting.len() >= WAITING || !queue.open.insert(question.clone()) {
            return;
        }
        queue.waiting.push_back(question);
        self.more.notify_one();
    }

    /// The next question; none when it is over.
    pub(crate) fn next(&self) -> Option<PeerQuery> {
        let mut queue = self.queue.lock();
        loop {
            if queue.closed {
                return None;
            }
            if let Some(question) = queue.waiting.pop_front() {
                return Some(question);
            }
            self.more.wait(&mut queue);
        }
    }

    pub(crate) fn done(&self, question: &PeerQuery) {
        self.queue.lock().open.remove(question);
    }

    pub(crate) fn close(&self) {
        self.queue.lock().closed = true;
        self.more.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn question(n: u8) -> PeerQuery {
        (NetworkId::from_entropy([1; 32]), [10, 0, 0, n].into())
    }

    #[test]
    fn a_question_is_asked_once_at_a_time() {
        let peer_queries = PeerQueries::default();
        peer_queries.ask(question(1));
        peer_queries.ask(question(1));
        let first = peer_queries.next().unwrap();
        peer_queries.ask(question(1));
        assert!(peer_queries.queue.lock().waiting.is_empty(), "it is being asked");
        peer_queries.done(&first);
        peer_queries.ask(question(1));
        assert_eq!(peer_queries.next(), Some(question(1)));
    }

    #[test]
    fn what_waits_is_bounded_and_an_end_is_an_end() {
        let peer_queries = PeerQueries::default();
        for n in 0..WAITING + 10 {
            peer_queries.ask((NetworkId::from_entropy([1; 32]), IpAddr::from([10, 0, (n >> 8) as u8, n as u8])));
        }
        assert_eq!(peer_queries.queue.lock().waiting.len(), WAITING);
        peer_queries.close();
        assert_eq!(peer_queries.next(), None);
    }
}
