//! The bounded buffer between the threads that capture packets and the one that sends them.

use std::collections::{BTreeMap, VecDeque};
use std::thread;
use std::time::Duration;

use axum::http::StatusCode;
use model::capture::{CaptureMessage, CapturedInterface, CapturedPacket};
use parking_lot::{Condvar, Mutex};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::http::response;
use crate::http::response::ApiError;

const MAX_BYTES: usize = 8 << 20;
const MAX_BATCH_BYTES: usize = 128 << 10;
/// The limit for one capture, including interfaces that no longer exist.
const MAX_INTERFACES: u32 = 16_384;
/// Interval of `Idle` messages, which let each side notice that the other is gone.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);

const MAX_CAPTURES: usize = 16;
static CAPTURES: Semaphore = Semaphore::const_new(MAX_CAPTURES);

pub(super) struct Queue {
    state: Mutex<State>,
    changed: Condvar,
    _permit: SemaphorePermit<'static>,
}

#[derive(Default)]
struct State {
    /// Messages other than packets, which overtake the packets.
    messages: Vec<CaptureMessage>,
    packets: VecDeque<CapturedPacket>,
    bytes: usize,
    interfaces: u32,
    /// Unreported drops by interface. They overtake the packets, so that a client that quits early has seen them.
    dropped: BTreeMap<u32, u64>,
    /// Packets are held until this is set, so that a client that needs only a few still learns which hosts failed.
    is_started: bool,
    is_stopped: bool,
}

/// Stops the capture when it is dropped.
pub(super) struct StopGuard<'q>(&'q Queue);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.state.lock().is_stopped = true;
        self.0.changed.notify_all();
    }
}

impl Queue {
    /// Fails if this host has too many captures.
    pub(super) fn new() -> Result<Self, ApiError> {
        let Ok(permit) = CAPTURES.try_acquire() else {
            let message = format!("{MAX_CAPTURES} captures are already running; hint: stop one of them");
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
        };
        Ok(Self { state: Mutex::default(), changed: Condvar::new(), _permit: permit })
    }

    /// Announces an interface and returns its number.
    pub(super) fn add_interface(&self, interface: CapturedInterface) -> Result<u32, ApiError> {
        let mut state = self.state.lock();
        if state.interfaces == MAX_INTERFACES {
            let message = format!("the capture has reached its limit of {MAX_INTERFACES} interfaces");
            return Err(ApiError::new(StatusCode::SERVICE_UNAVAILABLE, message));
        }

        state.messages.push(CaptureMessage::Interface(interface));
        state.interfaces += 1;
        Ok(state.interfaces - 1)
    }

    pub(super) fn interfaces(&self) -> u32 {
        self.state.lock().interfaces
    }

    /// Adds a packet, or counts it as dropped if the queue is full.
    pub(super) fn add_packet(&self, packet: CapturedPacket) {
        let mut state = self.state.lock();
        if state.bytes >= MAX_BYTES {
            state.count_dropped(packet.interface, 1);
            return;
        }

        state.bytes += size(&packet);
        state.packets.push_back(packet);
        self.changed.notify_one();
    }

    pub(super) fn add_dropped(&self, interface: u32, packets: u64) {
        if packets > 0 {
            self.state.lock().count_dropped(interface, packets);
        }
    }

    /// Adds a message that is sent at most once per host, and therefore needs no limit.
    pub(super) fn push(&self, message: CaptureMessage) {
        let mut state = self.state.lock();
        state.is_started |= message == CaptureMessage::Started;
        state.messages.push(message);
        self.changed.notify_one();
    }

    /// Returns whether the threads that add packets must exit.
    pub(super) fn is_stopped(&self) -> bool {
        self.state.lock().is_stopped
    }

    pub(super) fn stop_on_drop(&self) -> StopGuard<'_> {
        StopGuard(self)
    }

    /// Runs `capture` on a new thread, and passes its messages to `send` as lines of JSON until that returns false.
    pub(super) fn forward<T: Send>(
        &self,
        capture: impl FnOnce() -> Result<T, ApiError> + Send,
        mut send: impl FnMut(Vec<u8>) -> bool,
    ) -> Result<T, ApiError> {
        let failed = || ApiError::internal("failed to run the capture's thread");
        thread::scope(|scope| {
            let thread = thread::Builder::new().name("capture-read".into()).spawn_scoped(scope, || {
                let _stop = self.stop_on_drop();
                capture()
            });
            let thread = thread.map_err(|_| failed())?;

            let stop = self.stop_on_drop();
            while let Some(batch) = self.take() {
                if !send(response::json_lines(&batch)) {
                    break;
                }
            }
            drop(stop);
            thread.join().map_err(|_| failed())?
        })
    }

    /// Waits for the next messages. Returns `None` if the capture has stopped and the queue is empty.
    fn take(&self) -> Option<Vec<CaptureMessage>> {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.is_ready(), IDLE_INTERVAL);

        let mut batch = std::mem::take(&mut state.messages);
        if state.is_started {
            let dropped = std::mem::take(&mut state.dropped).into_iter();
            batch.extend(dropped.map(|(interface, packets)| CaptureMessage::Dropped { interface, packets }));
            let limit = state.bytes.saturating_sub(MAX_BATCH_BYTES);
            while state.bytes >= limit
                && let Some(packet) = state.packets.pop_front()
            {
                state.bytes -= size(&packet);
                batch.push(CaptureMessage::Packet(packet));
            }
        }

        if batch.is_empty() {
            if state.is_stopped {
                return None;
            }
            batch.push(CaptureMessage::Idle);
        }
        Some(batch)
    }
}

impl State {
    fn is_ready(&self) -> bool {
        self.is_stopped || !self.messages.is_empty() || (self.is_started && !self.packets.is_empty())
    }

    fn count_dropped(&mut self, interface: u32, packets: u64) {
        let count = self.dropped.entry(interface).or_default();
        *count = count.saturating_add(packets);
    }
}

fn size(packet: &CapturedPacket) -> usize {
    size_of::<CapturedPacket>() + packet.data.capacity()
}
