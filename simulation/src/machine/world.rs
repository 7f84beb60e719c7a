//! The simulated [`World`] of one process: network, clocks, disk and random numbers, without threads.
//!
//! Host number N has the address `127.0.0.N`, so nodes see a single machine. Their node files look like those
//! of a local cluster, and the product allows settings that it restricts to loopback.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::FutureExt;
use world::{
    BootNs, BoxFuture, Clock, Domains, Listener, LocalUser, MonoNs, Net, Rng as Chances, Share, Stream,
    ThreadError, UnixMs, World,
};

use crate::machine::addresses::HostNumber;
use crate::machine::clock::MachineClock;
use crate::machine::disk::DiskHandle;
use crate::machine::network::{Network, SimListener};
use crate::machine::random::Random;

/// The duration of blocking work, excluding syncs. It runs inline, and its caller resumes this much later.
const BLOCKING_TAKES: Duration = Duration::from_millis(1);
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(10);

pub fn world(
    number: HostNumber,
    network: Network,
    clock: Arc<MachineClock>,
    disk: DiskHandle,
    random: Random,
) -> World {
    World {
        net: Arc::new(SimNet { number, network }),
        clock: Arc::new(SimClock(clock)),
        disk: Arc::new(disk.clone()),
        rng: Arc::new(SimChance(Mutex::new(random))),
        domains: Arc::new(SimDomains { disk }),
    }
}

fn host_number(host: &str) -> io::Result<HostNumber> {
    match host.parse::<Ipv4Addr>().map(|ip| ip.octets()) {
        Ok([127, 0, 0, number]) => Ok(number),
        _ => Err(io::Error::new(io::ErrorKind::NotFound, format!("no host {host} in the simulation"))),
    }
}

struct SimNet {
    number: HostNumber,
    network: Network,
}

impl Net for SimNet {
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            let stream = self.network.connect(self.number, host_number(host)?, port).await?;
            Ok(Box::new(stream) as Box<dyn Stream>)
        })
    }

    fn bind(&self, address: SocketAddr, share: Share) -> io::Result<Box<dyn Listener>> {
        let number = self.number;
        let port = address.port();
        let inner = match share {
            Share::Exclusive | Share::Private => self.network.listen(number, port)?,
            Share::ReusePort => self.network.listen_too(number, port),
        };
        Ok(Box::new(SimulatedListener { inner, ip: address.ip() }))
    }

    /// A simulation has only one user.
    fn peer_user<'a>(&'a self, _: &'a dyn Stream) -> BoxFuture<'a, io::Result<LocalUser>> {
        Box::pin(async { Ok(LocalUser::Privileged) })
    }
}

struct SimulatedListener {
    inner: SimListener,
    ip: std::net::IpAddr,
}

impl Listener for SimulatedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Stream>, SocketAddr)>> {
        Box::pin(async move {
            let (stream, host, port) = self.inner.accept().await;
            let peer = SocketAddr::from((Ipv4Addr::new(127, 0, 0, host), port));
            Ok((Box::new(stream) as Box<dyn Stream>, peer))
        })
    }

    fn local_addr(&self) -> SocketAddr {
        SocketAddr::new(self.ip, self.inner.port())
    }
}

struct SimClock(Arc<MachineClock>);

impl Clock for SimClock {
    fn mono(&self) -> MonoNs {
        MonoNs(self.0.mono_ns())
    }

    fn boot(&self) -> BootNs {
        BootNs(self.0.mono_ns())
    }

    fn wall(&self) -> UnixMs {
        UnixMs(self.0.wall_ns() / 1_000_000)
    }

    /// Simulated clocks keep running through a power cut.
    fn boot_id(&self) -> Option<String> {
        Some("simulated".to_owned())
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        // The host moves its runtime's time at the rate of its machine's clock.
        Box::pin(tokio::time::sleep(duration))
    }
}

struct SimChance(Mutex<Random>);

impl Chances for SimChance {
    fn fill(&self, bytes: &mut [u8]) {
        self.0.lock().expect("the lock is not poisoned").fill(bytes);
    }
}

struct SimDomains {
    disk: DiskHandle,
}

impl Domains for SimDomains {
    fn spawn(
        &self,
        _name: &str,
        main: BoxFuture<'static, ()>,
    ) -> BoxFuture<'static, Result<(), ThreadError>> {
        // Catch panics as a thread would. A panic that escapes a task aborts the run.
        let task = tokio::spawn(AssertUnwindSafe(main).catch_unwind());
        Box::pin(
            async move { task.await.map_err(|_| ThreadError::Aborted)?.map_err(ThreadError::from_panic) },
        )
    }

    fn blocking(&self, work: Box<dyn FnOnce() + Send>) -> BoxFuture<'static, ()> {
        let disk = self.disk.clone();
        Box::pin(async move {
            let syncs_before = disk.sync_count();
            work();
            let has_synced = disk.sync_count() > syncs_before;

            disk.wait_for_operations(BLOCKING_TAKES).await;
            while has_synced && disk.is_hung() {
                tokio::time::sleep(HANG_POLL_INTERVAL).await;
            }
        })
    }

    fn parallelism(&self) -> u16 {
        1
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::machine::clock::MS_NS;
    use crate::machine::disk::SimDisk;
    use crate::machine::host::Host;

    #[test]
    fn the_simulated_world_keeps_the_contract() {
        // given one host, which is 127.0.0.1
        let network = Network::new(Random::new(1, "network"), (1, 2));
        let disk = SimDisk::new(Random::new(1, "disk"), (1, 2));
        let mut host = Host::new(1, 1);
        let world = world(1, network.clone(), host.clock().clone(), disk.attach(), Random::new(1, "node"));
        // when the contract test runs against its world, then it passes
        host.start(0, async move {
            world::contract(&world, 7000, Path::new("/data")).await;
            Ok(())
        });
        let ended = (1..10_000).find_map(|ms| {
            network.run_until(ms * MS_NS);
            host.run_until(ms * MS_NS).expect("the contract holds")
        });
        assert_eq!(ended, Some(Ok(())));
    }
}
