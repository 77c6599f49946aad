//! The operations of the scenarios that differ between etcd and Consul.

use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::{ConsulServer, EtcdServer, StoreCluster, StoreServer};

use crate::fixtures::cluster::Underlay;

/// A server of one of the stores, with its default settings.
pub(crate) trait Backend<'h>: StoreServer<'h> + Sized {
    fn start_cluster(underlay: &'h Underlay, members: u8) -> StoreCluster<Self>;
    fn is_leader(&self) -> bool;
    fn put(&self, key: &str, value: &str);
    fn delete(&self, key: &str);
    fn back_up(&self) -> PathBuf;
    fn restore_backup(&mut self, backup: &Path);
    /// Returns once the server has no trace of the latest deletion under `prefix`.
    fn forget_deletions(&self, prefix: &str);
}

impl<'h> Backend<'h> for EtcdServer<'h> {
    fn start_cluster(underlay: &'h Underlay, members: u8) -> StoreCluster<Self> {
        underlay.etcd(members)
    }

    fn is_leader(&self) -> bool {
        self.ctl(&["endpoint", "status"]).unwrap().split(", ").nth(4) == Some("true")
    }

    fn put(&self, key: &str, value: &str) {
        self.ctl(&["put", key, value]).unwrap();
    }

    fn delete(&self, key: &str) {
        self.ctl(&["del", key]).unwrap();
    }

    fn back_up(&self) -> PathBuf {
        self.snapshot().unwrap()
    }

    fn restore_backup(&mut self, backup: &Path) {
        self.restore(backup).unwrap();
    }

    fn forget_deletions(&self, prefix: &str) {
        let response: Value = serde_json::from_str(&self.ctl(&["get", prefix, "-w", "json"]).unwrap()).unwrap();
        self.ctl(&["compact", "--physical", &response["header"]["revision"].to_string()]).unwrap();
    }
}

impl<'h> Backend<'h> for ConsulServer<'h> {
    fn start_cluster(underlay: &'h Underlay, members: u8) -> StoreCluster<Self> {
        underlay.consul(members)
    }

    fn is_leader(&self) -> bool {
        self.ctl(&["info"]).unwrap().contains("leader = true")
    }

    fn put(&self, key: &str, value: &str) {
        self.ctl(&["kv", "put", key, value]).unwrap();
    }

    fn delete(&self, key: &str) {
        self.ctl(&["kv", "delete", key]).unwrap();
    }

    fn back_up(&self) -> PathBuf {
        self.snapshot().unwrap()
    }

    fn restore_backup(&mut self, backup: &Path) {
        self.restore(backup).unwrap();
    }

    /// Consul drops a tombstone after 15 minutes, which no setting shortens.
    fn forget_deletions(&self, prefix: &str) {
        let deleted_at = self.index(prefix).unwrap();
        let started = Instant::now();
        while self.index(prefix).unwrap() >= deleted_at {
            assert!(started.elapsed() < Duration::from_mins(20), "the index of {prefix} did not fall");
            sleep(Duration::from_secs(5));
        }
    }
}
