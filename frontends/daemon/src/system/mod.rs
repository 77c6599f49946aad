//! What the daemon's process needs from the operating system: sockets, signals, logs, threads and a watchdog.

pub(crate) mod heartbeat;
pub(crate) mod listen;
pub(crate) mod logs;
pub(crate) mod process;
pub(crate) mod sandbox_logs;
pub(crate) mod shutdown;
pub(crate) mod worker;
