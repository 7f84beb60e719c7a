//! A simulated machine. It runs one process at a time, on a single-threaded runtime whose time the simulator
//! moves.
//!
//! In each millisecond of true time, a process runs until it is idle. All tokio timers, including those of
//! libraries, follow the machine's clock: if it is fast, they fire early in true time. A paused process does
//! nothing while its machine's clocks keep running. When it resumes, all overdue timers fire at once.

use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, RngSeed, Runtime, UnhandledPanic};
use tokio::task::JoinHandle;
use world::fatal::{Fatal, panic_message};

use crate::machine::addresses::HostNumber;
use crate::machine::clock::{MS_NS, MachineClock, TrueNs};
use crate::machine::{libc_overrides, panic_watch};

/// The result of a process that exited by itself.
pub type Ended = Result<(), Fatal>;

/// An uncaught panic in a simulated process.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("host {host} panicked: {message}")]
pub struct HostPanic {
    host: HostNumber,
    message: String,
}

pub struct Host {
    number: HostNumber,
    seed: u64,
    clock: Arc<MachineClock>,
    process: Option<Process>,
    started: u64,
    paused: bool,
    survives_injected_panics: bool,
}

struct Process {
    runtime: Runtime,
    main: JoinHandle<Ended>,
    /// The reading of the clock when the process started.
    began_ns: u64,
    /// How far the runtime's time has advanced.
    moved_ms: u64,
}

impl Host {
    /// A machine without a process.
    pub fn new(number: HostNumber, seed: u64) -> Self {
        Self {
            number,
            seed,
            clock: Arc::default(),
            process: None,
            started: 0,
            paused: false,
            survives_injected_panics: false,
        }
    }

    /// Lets the tasks of later processes die of injected panics. Any other panic then fails the process, even
    /// if it is caught.
    pub fn survive_injected_panics(&mut self) {
        self.survives_injected_panics = true;
    }

    pub fn clock(&self) -> &Arc<MachineClock> {
        &self.clock
    }

    /// How many processes were started on it.
    pub fn processes(&self) -> u64 {
        self.started
    }

    /// Whether there is a process, even if it is paused.
    pub fn is_up(&self) -> bool {
        self.process.is_some()
    }

    /// Whether there is a process that is not paused.
    pub fn runs(&self) -> bool {
        self.is_up() && !self.paused
    }

    /// Starts a process.
    ///
    /// # Panics
    /// If there is one already.
    pub fn start(&mut self, now: TrueNs, main: impl Future<Output = Ended> + Send + 'static) {
        assert!(self.process.is_none(), "host {} runs a process already", self.number);
        self.started += 1;
        self.sync_clocks(now);
        let seed = self.seed ^ (u64::from(self.number) << 56) ^ (self.started << 40);
        // An uncaught panic must abort the run.
        let on_panic = if self.survives_injected_panics {
            UnhandledPanic::Ignore
        } else {
            UnhandledPanic::ShutdownRuntime
        };
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&seed.to_le_bytes()))
            .unhandled_panic(on_panic)
            .build()
            .expect("a runtime without I/O needs nothing from the system");
        let main = runtime.spawn(main);
        self.process = Some(Process { runtime, main, began_ns: self.clock.mono_ns(), moved_ms: 0 });
    }

    /// Runs the process up to true time `now`. Returns its result if it has exited.
    ///
    /// # Errors
    /// If it panicked.
    pub fn run_until(&mut self, now: TrueNs) -> Result<Option<Ended>, HostPanic> {
        self.sync_clocks(now);
        if self.paused {
            return Ok(None);
        }
        let Some(process) = &mut self.process else { return Ok(None) };

        let due_ms = ((self.clock.mono_ns() - process.began_ns) / MS_NS).saturating_sub(process.moved_ms);
        if due_ms > 0 {
            process.moved_ms += due_ms;
            let step = advance_runtime(due_ms);
            let run = || std::panic::catch_unwind(AssertUnwindSafe(|| process.runtime.block_on(step)));
            let (ran, unexpected) =
                if self.survives_injected_panics { panic_watch::watch(run) } else { (run(), None) };
            if let Some(message) = unexpected {
                return Err(HostPanic { host: self.number, message });
            }
            if let Err(panic) = ran {
                return Err(HostPanic { host: self.number, message: panic_message(panic.as_ref()) });
            }
        }

        if !process.main.is_finished() {
            return Ok(None);
        }
        let ended = process.runtime.block_on(&mut process.main);
        self.kill();
        match ended {
            Ok(ended) => Ok(Some(ended)),
            Err(error) => Err(HostPanic { host: self.number, message: error.to_string() }),
        }
    }

    /// Kills the process. Everything that its tasks hold is dropped, like files and sockets that the kernel
    /// closes.
    pub fn kill(&mut self) {
        self.paused = false;
        drop(self.process.take());
    }

    /// Pauses or resumes the process.
    pub fn pause(&mut self, paused: bool) {
        self.paused = paused && self.process.is_some();
    }

    fn sync_clocks(&self, now: TrueNs) {
        self.clock.advance(now);
        libc_overrides::set_clocks(self.clock.mono_ns(), self.clock.wall_ns());
    }
}

/// Moves the runtime's paused time, and lets its tasks run until they are idle.
async fn advance_runtime(due_ms: u64) {
    if due_ms > 2 {
        // The process was paused, so its overdue timers fire at once.
        tokio::time::advance(Duration::from_millis(due_ms - 1)).await;
        tokio::time::sleep(Duration::from_millis(1)).await;
    } else {
        tokio::time::sleep(Duration::from_millis(due_ms)).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    fn ticker(count: &Arc<AtomicU64>) -> impl Future<Output = Ended> + Send + use<> {
        let count = count.clone();
        async move {
            let mut tick = tokio::time::interval(Duration::from_millis(10));
            tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                tick.tick().await;
                count.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    fn run(host: &mut Host, from_ms: u64, until_ms: u64) {
        for ms in from_ms..until_ms {
            assert_eq!(host.run_until((ms + 1) * MS_NS), Ok(None));
        }
    }

    #[test]
    fn timers_follow_the_hosts_own_clock() {
        let counts = [-50_000, 0, 50_000].map(|ppm| {
            // given a host whose clock runs at this rate
            let count = Arc::default();
            let mut host = Host::new(1, 7);
            host.clock().set_rate(0, ppm);
            host.start(0, ticker(&count));
            // when ten true seconds have passed
            run(&mut host, 0, 10_000);
            count.load(Ordering::Relaxed)
        });
        // then its timer came due as often as its clock says
        assert_eq!(counts, [950, 1000, 1050]);
    }

    #[test]
    fn a_paused_process_does_nothing_and_then_finds_its_clock_ahead() {
        let count = Arc::default();
        let mut host = Host::new(1, 7);
        host.start(0, ticker(&count));
        run(&mut host, 0, 100);
        let before = count.load(Ordering::Relaxed);
        host.pause(true);
        run(&mut host, 100, 600);
        assert_eq!(count.load(Ordering::Relaxed), before);
        assert_eq!(host.clock().mono_ns(), crate::machine::clock::ORIGIN_NS + 600 * MS_NS);
        host.pause(false);
        run(&mut host, 600, 610);
        assert!((before + 1..=before + 2).contains(&count.load(Ordering::Relaxed)));
    }

    #[test]
    fn the_end_of_a_process_and_a_panic_in_any_task_are_seen() {
        let mut host = Host::new(1, 7);
        let no_room = Fatal::Storage("no room".to_owned());
        let why = no_room.clone();
        host.start(0, async { Err(why) });
        assert_eq!(host.run_until(MS_NS), Ok(Some(Err(no_room))));
        assert!(!host.is_up());
        host.start(MS_NS, async {
            tokio::spawn(async { panic!("on purpose") });
            std::future::pending().await
        });
        let seen = (2..10).find_map(|ms| host.run_until(ms * MS_NS).err());
        assert!(seen.is_some_and(|panic| panic.to_string().contains("host 1 panicked")));
    }

    #[test]
    fn a_process_can_survive_an_injected_panic_but_no_other() {
        let mut host = Host::new(1, 7);
        host.survive_injected_panics();
        host.start(0, async {
            world::hooks::arm("a test".to_owned(), 1);
            let injected = tokio::spawn(async { world::hooks::panic_point("a test") });
            assert!(injected.await.is_err());
            tokio::spawn(async { panic!("on purpose") });
            std::future::pending().await
        });
        let seen = (1..10).find_map(|ms| host.run_until(ms * MS_NS).err());
        assert!(seen.is_some_and(|panic| panic.to_string().contains("on purpose")));
    }
}
