//! The operating system's sockets, clocks, files and threads.
//!
//! Only this module may use them; everything else goes through [`World`].

use std::sync::Arc;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use world::{BootNs, BoxFuture, Clock, MonoNs, Rng, UnixMs, World};

pub mod cgroup;
mod disk;
mod dns;
mod domains;
mod net;
pub mod owner;
mod platform;
pub mod process;
pub mod signals;
pub mod systemd;

/// The real operating system, for one node.
pub fn real() -> World {
    World {
        net: Arc::new(net::Sockets::default()),
        clock: Arc::new(Clocks),
        disk: Arc::new(disk::Files::default()),
        rng: Arc::new(Kernel),
        domains: Arc::new(domains::Threads),
    }
}

/// The machine's clocks. All of its processes read the same times.
pub struct Clocks;

/// Reads a clock that is never negative, in nanoseconds.
fn read_ns(clock: ClockId) -> u64 {
    let now = clock_gettime(clock);
    let seconds = u64::try_from(now.tv_sec).expect("this clock starts at 0");
    let ns = u64::try_from(now.tv_nsec).expect("0 to 999 999 999");
    seconds * 1_000_000_000 + ns
}

fn unix_ms(time: rustix::time::Timespec) -> UnixMs {
    // A time before 1970 is clamped to 1970; the clock is wrong either way.
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    UnixMs(seconds * 1000 + u64::try_from(time.tv_nsec).unwrap_or(0) / 1_000_000)
}

impl Clock for Clocks {
    fn mono(&self) -> MonoNs {
        MonoNs(read_ns(platform::MONO_CLOCK))
    }

    fn boot(&self) -> BootNs {
        BootNs(read_ns(platform::BOOT_CLOCK))
    }

    fn boot_id(&self) -> Option<String> {
        crate::bounded_read::string("/proc/sys/kernel/random/boot_id").ok()
    }

    fn wall(&self) -> UnixMs {
        unix_ms(clock_gettime(ClockId::Realtime))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep(duration))
    }

    /// Exact to the microsecond, so that jobs which begin to wait within different fractions of a millisecond
    /// still get the same tick of the runtime's timer.
    fn tick(&self, period: Duration) -> BoxFuture<'static, ()> {
        let now = clock_gettime(ClockId::Realtime);
        let fraction = Duration::from_nanos(u64::try_from(now.tv_nsec).unwrap_or(0) % 1_000_000);
        self.sleep(world::ticks::until_next(unix_ms(now), period).saturating_sub(fraction))
    }
}

/// The kernel's random number generator.
struct Kernel;

impl Rng for Kernel {
    fn fill(&self, bytes: &mut [u8]) {
        platform::fill_random(bytes);
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::net::{Ipv4Addr, SocketAddr};

    use world::Share;

    use super::*;

    #[tokio::test]
    async fn the_real_world_keeps_the_contract() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let world = real();
        // given two ports that were free a moment ago, below the kernel's range of ephemeral ports
        let first = 10_000 + u16::try_from(std::process::id() % 10_000).expect("it is small");
        let is_free = |port| world.net.bind((Ipv4Addr::LOCALHOST, port).into(), Share::Exclusive).is_ok();
        let port = (first..30_000).find(|port| is_free(*port) && is_free(port + 1)).expect("two free ports");
        world::contract(&world, port, &dir.path().join("data")).await;
    }

    #[tokio::test]
    async fn a_port_is_shared_within_a_process_but_not_between_processes() {
        // given two listeners that share a reserved port
        let any = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let world = real();
        let other = real();
        let reserved = world.net.reserve(any).expect("some port");
        let address = reserved.address;
        assert_ne!(address.port(), 0);
        let one = world.net.bind(address, Share::ReusePort).expect("a child of this process");
        let two = world.net.bind(address, Share::ReusePort).expect("shared");
        // when another world, like another process, binds the same port
        let taken = other.net.bind(address, Share::ReusePort).err().expect("taken");
        // then it gets an error
        assert_eq!(taken.kind(), ErrorKind::AddrInUse);
        assert!(taken.to_string().contains(&address.to_string()), "{taken}");
        // and once all are closed, the port is free
        drop((reserved, one, two));
        other.net.bind(address, Share::ReusePort).expect("free again");
    }

    #[test]
    fn a_locked_directory_names_its_holder() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let _held = real().disk.lock(dir.path()).expect("free");
        let taken = real().disk.lock(dir.path()).err().expect("taken");
        assert!(taken.to_string().contains(&format!("process {}", std::process::id())), "{taken}");
    }
}
