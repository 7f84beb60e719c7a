//! What differs between Linux, on which clusters run, and macOS, which is for development.
//!
//! Code that reads `/proc` or `/sys` needs no variant, because it must tolerate a missing file on Linux too.

#[cfg(target_os = "linux")]
pub use self::linux::*;
#[cfg(target_os = "macos")]
pub use self::macos::*;

#[cfg(not(any(target_os = "linux", target_os = "macos")))]
compile_error!("quorumgate needs Linux or macOS");

#[cfg(target_os = "linux")]
mod linux {
    use std::ffi::c_int;

    use rustix::event::PollFlags;
    use rustix::rand::{GetRandomFlags, getrandom};
    use rustix::time::ClockId;

    /// The clock of cluster stamps. Time synchronization does not change its rate.
    pub const MONO_CLOCK: ClockId = ClockId::MonotonicRaw;
    /// The clock of leases. It continues while the machine is suspended.
    pub const BOOT_CLOCK: ClockId = ClockId::Boottime;

    // Flags of send(2), which have the same values on all architectures.
    pub const MSG_NOSIGNAL: c_int = 0x4000;
    pub const MSG_MORE: c_int = 0x8000;

    /// The event of poll(2) for a socket whose peer has sent its FIN.
    pub const PEER_CLOSED: PollFlags = PollFlags::RDHUP;

    /// Whether `SO_REUSEADDR` lets a listener bind the address of a socket that is bound but does not listen.
    pub const CAN_HOLD_PORT: bool = true;

    /// Whether the users of local TCP connections are told apart. Otherwise all count as the node's own user.
    pub const IDENTIFIES_PEERS: bool = true;

    /// The highest soft limit on open files that the kernel is sure to accept below the hard limit.
    pub const SOFT_DESCRIPTORS_MAX: u64 = u64::MAX;

    pub fn fill_random(bytes: &mut [u8]) {
        let mut filled = 0;
        while filled < bytes.len() {
            match getrandom(&mut bytes[filled..], GetRandomFlags::empty()) {
                Ok(count) => filled += count,
                Err(rustix::io::Errno::INTR) => {}
                // Unreachable since Linux 3.17, which added this call. A fallback source might be
                // predictable.
                Err(error) => panic!("getrandom failed: {error}"),
            }
        }
    }
}

#[cfg(target_os = "macos")]
mod macos {
    use std::ffi::c_int;

    use rustix::event::PollFlags;
    use rustix::time::ClockId;

    pub const MONO_CLOCK: ClockId = ClockId::Monotonic;
    /// Unlike the clock of that name on Linux, it continues while the machine sleeps.
    pub const BOOT_CLOCK: ClockId = ClockId::Monotonic;

    /// Not needed, because the Rust runtime ignores `SIGPIPE`.
    pub const MSG_NOSIGNAL: c_int = 0;
    /// There is no such flag, so corked writes are sent at once.
    pub const MSG_MORE: c_int = 0;

    pub const PEER_CLOSED: PollFlags = PollFlags::HUP;

    pub const CAN_HOLD_PORT: bool = false;

    pub const IDENTIFIES_PEERS: bool = false;

    /// `OPEN_MAX`. The hard limit is usually unlimited, which the soft limit cannot be.
    pub const SOFT_DESCRIPTORS_MAX: u64 = 10_240;

    pub fn fill_random(bytes: &mut [u8]) {
        aws_lc_rs::rand::fill(bytes).expect("the system provides random bytes");
    }
}
