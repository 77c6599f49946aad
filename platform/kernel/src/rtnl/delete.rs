//! Deletes links without waiting for the RCU grace period.
//!
//! A deletion request blocks for 20 ms or more (net/core/dev.c, `netdev_run_todo`). However, the kernel detaches the
//! link, sends the RTM_DELLINK notification and releases the RTNL after about 0.5 ms. A worker thread therefore sends
//! the request, and the caller returns on the notification.

use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::net::RecvFlags;

use super::links::{self, RTM_DELLINK};
use super::socket::{Messages, NetlinkError, Socket};
use crate::Error;
use crate::sys::netlink;
use crate::workers::Workers;

/// RTNLGRP_LINK of linux/rtnetlink.h.
const RTNLGRP_LINK: u32 = 1;

/// Subscribes to link notifications in the calling thread's namespace.
pub(super) fn listen() -> Result<netlink_sys::Socket, Error> {
    Socket::listening(&[RTNLGRP_LINK]).map_err(|error| error.with_op("subscribe to interface changes"))
}

/// Sends the deletion over `request` and returns once `listener`, which must already be subscribed, reports it. A
/// worker closes `request` when the kernel responds.
pub(super) fn delete(
    workers: &Workers,
    mut request: Socket,
    listener: &netlink_sys::Socket,
    index: u32,
) -> Result<(), NetlinkError> {
    let response = Arc::new(Mutex::new(None));
    let waker = Arc::new(eventfd(0, EventfdFlags::CLOEXEC).map_err(io::Error::from)?);

    let worker_response = Arc::clone(&response);
    let worker_waker = Arc::clone(&waker);
    workers.run(move || {
        let result = request.request(links::delete(index), 0);
        drop(request);
        *worker_response.lock() = Some(result);
        // Writing to an eventfd succeeds unless its counter would overflow.
        let _ = rustix::io::write(&*worker_waker, &1_u64.to_ne_bytes());
    });

    let mut buffer = Vec::with_capacity(32 * 1024);
    loop {
        let mut ready = [PollFd::new(listener, PollFlags::IN), PollFd::from_borrowed_fd(waker.as_fd(), PollFlags::IN)];
        match poll(&mut ready, None) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(io::Error::from(errno).into()),
        }

        let notified = !ready[0].revents().is_empty();
        let responded = !ready[1].revents().is_empty();
        if notified && receive_deletion(listener, &mut buffer, index) {
            return Ok(());
        }
        if responded {
            return match response.lock().take() {
                // The link was already deleted.
                Some(Err(error)) if error.errno == libc::ENODEV => Ok(()),
                Some(result) => result,
                None => Err(NetlinkError::of(libc::EIO)),
            };
        }
    }
}

/// Reads one datagram and returns whether it reports the deletion of `index`. Lost notifications (ENOBUFS) are
/// harmless, because the response to the request follows.
fn receive_deletion(listener: &netlink_sys::Socket, buffer: &mut Vec<u8>, index: u32) -> bool {
    netlink::receive(listener, buffer, RecvFlags::DONTWAIT).is_ok()
        && Messages(buffer).any(|message| {
            message.message_type() == RTM_DELLINK
                && links::read(message.payload()).is_some_and(|link| link.index == index)
        })
}
