//! The faults that the chaos test injects into one host.

use std::thread::sleep;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use testkit::{Host, TestDaemon};

use crate::fixtures::managed::etcd_pid;

#[derive(Debug, Clone, Copy)]
pub(super) enum Fault {
    KillDaemon,
    FreezeDaemon,
    /// The store commits what the daemon sends, but the daemon dies without seeing the replies.
    KillDaemonMidRequest,
    /// The daemon is expected to start its etcd member again.
    KillEtcd,
    FreezeEtcd,
    Isolate,
    /// Container traffic continues, because it uses UDP.
    BlockTcp,
    DropIncomingTcp,
}

impl Fault {
    pub(super) const ALL: [Self; 8] = [
        Self::KillDaemon,
        Self::FreezeDaemon,
        Self::KillDaemonMidRequest,
        Self::KillEtcd,
        Self::FreezeEtcd,
        Self::Isolate,
        Self::BlockTcp,
        Self::DropIncomingTcp,
    ];

    /// Injects the fault and removes it after `duration`. Faults of etcd do not affect hosts that are only clients.
    pub(super) fn inject(self, daemon: &mut TestDaemon<'_>, duration: Duration) {
        let host = daemon.host();
        let wait = || sleep(duration);
        match self {
            Self::KillDaemon => {
                daemon.kill9().unwrap();
                wait();
                daemon.launch().unwrap();
            }
            Self::FreezeDaemon => while_frozen(daemon.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())), wait),
            Self::KillDaemonMidRequest => {
                while_dropping(host, &["input"], "meta l4proto tcp", || {
                    sleep(duration.min(Duration::from_secs(1)));
                    daemon.kill9().unwrap();
                });
                daemon.launch().unwrap();
            }
            Self::KillEtcd => signal(etcd_pid(daemon), Signal::KILL),
            Self::FreezeEtcd => while_frozen(etcd_pid(daemon), wait),
            Self::Isolate => while_dropping(host, &["input", "output"], "", wait),
            Self::BlockTcp => while_dropping(host, &["input", "output"], "meta l4proto tcp", wait),
            Self::DropIncomingTcp => while_dropping(host, &["input"], "meta l4proto tcp", wait),
        }
    }
}

fn signal(pid: Option<Pid>, signal: Signal) {
    if let Some(pid) = pid {
        // The process may have exited since it was found.
        let _ = kill_process(pid, signal);
    }
}

fn while_frozen(pid: Option<Pid>, action: impl FnOnce()) {
    signal(pid, Signal::STOP);
    action();
    signal(pid, Signal::CONT);
}

/// Drops the packets on `eth0` that match the nftables expression `filter` while `action` runs.
fn while_dropping(host: &Host, hooks: &[&str], filter: &str, action: impl FnOnce()) {
    let chain = |hook: &&str| {
        let interface = if *hook == "input" { "iifname" } else { "oifname" };
        format!("chain {hook} {{ type filter hook {hook} priority -9; {interface} eth0 {filter} drop; }};")
    };
    host.run("nft", [format!("table inet chaos {{ {} }}", hooks.iter().map(chain).collect::<String>())]).unwrap();
    action();
    host.run("nft", ["delete table inet chaos"]).unwrap();
}
