//! The commands of bpf(2) that aya offers only for maps of fixed Rust types, or for programs that it has loaded.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use aya::maps::MapInfo;

// From linux/bpf.h.
const BPF_MAP_CREATE: libc::c_long = 0;
const BPF_MAP_LOOKUP_ELEM: libc::c_long = 1;
const BPF_MAP_UPDATE_ELEM: libc::c_long = 2;
const BPF_MAP_DELETE_ELEM: libc::c_long = 3;
const BPF_MAP_GET_NEXT_KEY: libc::c_long = 4;
const BPF_PROG_GET_FD_BY_ID: libc::c_long = 13;
const BPF_MAP_TYPE_LRU_HASH: u32 = 9;
const BPF_MAP_TYPE_LPM_TRIE: u32 = 11;
const BPF_F_NO_PREALLOC: u32 = 1;

/// `union bpf_attr` for the commands on a map's elements.
#[repr(C)]
struct ElementRequest {
    map: u32,
    padding: u32,
    key: u64,
    value: u64,
}

/// A map whose keys and values are bytes. It must not have a value per CPU.
pub(super) struct Map {
    descriptor: OwnedFd,
    key_size: usize,
    value_size: usize,
}

impl Map {
    /// Creates a hash table that evicts the least recently used of its `capacity` entries, and allocates them all now.
    pub(super) fn create_lru(key_size: usize, value_size: usize, capacity: u32) -> io::Result<Self> {
        Self::create(BPF_MAP_TYPE_LRU_HASH, key_size, value_size, capacity, 0)
    }

    /// Creates a prefix tree, which allocates each of its at most `capacity` entries when it is added.
    pub(super) fn create_tree(key_size: usize, value_size: usize, capacity: u32) -> io::Result<Self> {
        Self::create(BPF_MAP_TYPE_LPM_TRIE, key_size, value_size, capacity, BPF_F_NO_PREALLOC)
    }

    fn create(kind: u32, key_size: usize, value_size: usize, capacity: u32, flags: u32) -> io::Result<Self> {
        let mut request = [kind, key_size as u32, value_size as u32, capacity, flags];
        // SAFETY: these are the first fields of the request, which has no pointers. The result is a new descriptor.
        let descriptor = unsafe { OwnedFd::from_raw_fd(bpf(BPF_MAP_CREATE, &mut request)?) };
        Ok(Self { descriptor, key_size, value_size })
    }

    /// Opens an existing map.
    pub(super) fn open(info: &MapInfo) -> io::Result<Self> {
        let descriptor = info.fd().map_err(io::Error::other)?.as_fd().try_clone_to_owned()?;
        Ok(Self { descriptor, key_size: info.key_size() as usize, value_size: info.value_size() as usize })
    }

    pub(super) fn descriptor(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }

    pub(super) fn get<const N: usize>(&self, key: &[u8]) -> io::Result<[u8; N]> {
        let mut value = [0; N];
        self.request(BPF_MAP_LOOKUP_ELEM, key, Some(&mut value))?;
        Ok(value)
    }

    pub(super) fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.request(BPF_MAP_UPDATE_ELEM, key, Some(&mut value.to_vec()))
    }

    /// Deletes an entry, if it exists.
    pub(super) fn delete(&self, key: &[u8]) -> io::Result<()> {
        match self.request(BPF_MAP_DELETE_ELEM, key, None) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }

    /// Returns the key after `previous`. Returns the first key if there is no such entry, and `None` after the last.
    pub(super) fn next_key(&self, previous: Option<&[u8]>) -> io::Result<Option<Vec<u8>>> {
        if previous.is_some_and(|key| key.len() != self.key_size) {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }

        let mut next = vec![0; self.key_size];
        let map = self.descriptor.as_raw_fd().cast_unsigned();
        let key = previous.map_or(0, |key| key.as_ptr() as u64);
        let mut request = ElementRequest { map, padding: 0, key, value: next.as_mut_ptr() as u64 };
        // SAFETY: the key is null or has the size that the kernel reads, and `next` has the size that it writes.
        match unsafe { bpf(BPF_MAP_GET_NEXT_KEY, &mut request) } {
            Ok(_) => Ok(Some(next)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn request(&self, command: libc::c_long, key: &[u8], value: Option<&mut [u8]>) -> io::Result<()> {
        if key.len() != self.key_size || value.as_ref().is_some_and(|value| value.len() != self.value_size) {
            return Err(io::Error::from_raw_os_error(libc::EINVAL));
        }

        let map = self.descriptor.as_raw_fd().cast_unsigned();
        let value = value.map_or(0, |value| value.as_mut_ptr() as u64);
        let mut request = ElementRequest { map, padding: 0, key: key.as_ptr() as u64, value };
        // SAFETY: the key and the value have the sizes that the kernel reads or writes.
        unsafe { bpf(command, &mut request) }?;
        Ok(())
    }
}

/// Opens the program with `id`.
pub(super) fn open_program(mut id: u32) -> io::Result<OwnedFd> {
    // SAFETY: the ID is the first field of the request, which has no pointers. The result is a new descriptor.
    unsafe { Ok(OwnedFd::from_raw_fd(bpf(BPF_PROG_GET_FD_BY_ID, &mut id)?)) }
}

/// Calls bpf(2). The kernel takes the fields that follow `request` as zero.
///
/// # Safety
/// `request` must have the layout that `command` expects, and its pointers must be valid for what the kernel does.
pub(super) unsafe fn bpf<T>(command: libc::c_long, request: &mut T) -> io::Result<i32> {
    // SAFETY: the pointer and the length describe `request`, and the caller guarantees its contents.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_mut(request), size_of::<T>()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}
