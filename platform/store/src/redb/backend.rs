//! Keeps disk space allocated for the store, so that commits succeed after other programs have filled the disk.
//!
//! redb's own file is sparse, and shrinks whenever it can. Every commit writes new pages, so it would fail on a full
//! disk, and no container could start. Copy-on-write file systems such as btrfs and ZFS may still reject the writes.

use std::fs::File;
use std::io;
use std::ops::Bound;

use ::redb::backends::FileBackend;
use ::redb::{BackendError, StorageBackend};
use parking_lot::Mutex;
use rustix::fs::FallocateFlags;

/// The minimum size of a store file, which is enough for several hundred containers.
pub(super) const RESERVED_BYTES: u64 = 4 << 20;

/// A store file that never shrinks, and that allocates its blocks as it grows.
#[derive(Debug)]
pub(super) struct Preallocated {
    backend: FileBackend,
    file: File,
    /// The length in bytes that redb expects, which the file may exceed. `None` until redb, with its lock held, asks.
    ///
    /// redb takes a length below the reported one for a truncation, and panics if that happens inside a transaction.
    len: Mutex<Option<u64>>,
}

impl Preallocated {
    pub(super) fn new(file: &File) -> io::Result<Self> {
        Ok(Self { backend: FileBackend::new(file.try_clone()?), file: file.try_clone()?, len: Mutex::default() })
    }
}

/// Extends `file` to at least `len` bytes, and allocates its blocks if the disk has room for them.
pub(super) fn reserve(file: &File, len: u64) -> io::Result<()> {
    let current = file.metadata()?.len();
    // An interrupted fallocate(2) could leave a length that redb rejects, so the length is set first.
    if len > current {
        file.set_len(len)?;
    }

    if let Err(error) = rustix::fs::fallocate(file, FallocateFlags::empty(), 0, len.max(current)) {
        tracing::debug!(%error, "failed to reserve disk space for the store");
    }
    Ok(())
}

impl StorageBackend for Preallocated {
    fn len(&self) -> Result<u64, BackendError> {
        let mut len = self.len.lock();
        match *len {
            Some(known) => Ok(known),
            None => Ok(*len.insert(self.backend.len()?)),
        }
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendError> {
        self.backend.read(offset, out)
    }

    /// redb accepts a file that is longer than its header says, because a crash before a truncation also leaves one.
    fn set_len(&self, len: u64) -> Result<(), BackendError> {
        if len > self.backend.len()? {
            reserve(&self.file, len)?;
        }
        *self.len.lock() = Some(len);
        Ok(())
    }

    fn sync_data(&self) -> Result<(), BackendError> {
        self.backend.sync_data()
    }

    fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendError> {
        self.backend.write(offset, data)
    }

    fn close(&self) -> Result<(), BackendError> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}
