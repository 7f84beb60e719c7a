//! Records the events of a run, from hosts and from the nodes' logs. Keeps the history's hash and the event
//! counts.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};

use tracing::field::{Field, Visit};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};
use world::HISTORY;

use crate::faults::panic_points::ACCOUNTS;
use crate::history::event::{Event, RequestEnd};
use crate::history::observations::{Observations, Service};
use crate::machine::addresses::{HostNumber, NODES_MAX};
use crate::machine::clock::{MS_NS, TrueNs};

thread_local! {
    static HOST: Cell<HostNumber> = const { Cell::new(0) };
    static NOW: Cell<TrueNs> = const { Cell::new(0) };
}

/// Attributes subsequent log events on this thread to `host`, at true time `now`.
pub fn now_runs(host: HostNumber, now: TrueNs) {
    HOST.set(host);
    NOW.set(now);
}

/// Event counts, by description.
pub type Counts = BTreeMap<String, u64>;

/// The recorder of one run. Clones share it.
#[derive(Clone, Default)]
pub struct Recorder {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Default)]
struct Inner {
    new_events: Vec<(TrueNs, Event)>,
    /// FNV-1a over all lines.
    hash: u64,
    lines: u64,
    file: Option<BufWriter<File>>,
    counts: Counts,
    skipped: Vec<String>,
    observations: Observations,
    /// Nodes whose current process has applied an entry or installed a snapshot.
    with_state: BTreeSet<HostNumber>,
    /// The calendar that each node applied last.
    calendars: BTreeMap<HostNumber, u64>,
    /// Nodes whose replica has due tenant changes left.
    with_backlog: BTreeSet<HostNumber>,
    leader: Option<HostNumber>,
    holder: Option<HostNumber>,
}

impl Recorder {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("the lock is not poisoned")
    }

    /// Also writes the history to `file`.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn write_to(&self, file: &Path) -> std::io::Result<()> {
        self.inner().file = Some(BufWriter::new(File::create(file)?));
        Ok(())
    }

    pub fn record(&self, event: Event) {
        let now = NOW.get();
        let line = format!("{:>9} {event:?}\n", now / 1_000);

        let mut inner = self.inner();
        inner.write_line(&line);
        if let Some(what) = counted(&event) {
            *inner.counts.entry(what).or_default() += 1;
        }

        match &event {
            Event::Leads { host, .. } => inner.leader = Some(*host),
            Event::Arrived { node, .. } => inner.holder = Some(*node),
            Event::Applied { host, .. } | Event::SnapshotInstalled { host, .. } => {
                inner.with_state.insert(*host);
            }
            Event::ProcessStarted { host, .. } => {
                inner.with_state.remove(host);
            }
            _ => {}
        }
        inner.new_events.push((now, event));
    }

    pub fn observe_use(&self, service: Service) {
        self.inner().observations.uses.entry(service).or_default().push(NOW.get());
    }

    pub fn observe_quotas(&self, problem: &str, quotas: Vec<String>) {
        self.inner().observations.quotas.entry(problem.to_owned()).or_default().extend(quotas);
    }

    pub fn take_observations(&self) -> Observations {
        std::mem::take(&mut self.inner().observations)
    }

    /// Records the calendar of a node's replica, if it has changed. 0 means that there is none.
    fn record_calendar(&self, host: HostNumber, minute: u64) {
        let before = self.inner().calendars.insert(host, minute);
        if minute != 0 && before != Some(minute) {
            self.record(Event::CalendarApplied { host, minute: minute.cast_signed() });
        }
    }

    fn record_backlog(&self, host: HostNumber, minute: u64, remains: bool) {
        let has_changed = {
            let hosts = &mut self.inner().with_backlog;
            if remains { hosts.insert(host) } else { hosts.remove(&host) }
        };
        if has_changed {
            self.record(Event::ScheduleBacklog { host, minute: minute.cast_signed(), remains });
        }
    }

    /// The most recent leader, or the first node if there was none.
    pub fn leader(&self) -> HostNumber {
        self.inner().leader.unwrap_or(1)
    }

    /// The node that admitted a request last; the first node, if none did.
    pub fn holder(&self) -> HostNumber {
        self.inner().holder.unwrap_or(1)
    }

    /// Whether a node has any of the cluster's state.
    pub fn has_state(&self, host: HostNumber) -> bool {
        self.inner().with_state.contains(&host)
    }

    pub fn count(&self, what: &str, by: u64) {
        if by > 0 {
            *self.inner().counts.entry(what.to_owned()).or_default() += by;
        }
    }

    /// Records a fault that had no valid target, came too late, or that the operator could not execute.
    pub fn skip(&self, what: String) {
        self.count("faults not injected", 1);
        self.inner().skipped.push(what);
    }

    /// Faults that could not be injected.
    pub fn skipped(&self) -> Vec<String> {
        self.inner().skipped.clone()
    }

    /// The events since the last call.
    pub fn take(&self) -> Vec<(TrueNs, Event)> {
        std::mem::take(&mut self.inner().new_events)
    }

    pub fn counts(&self) -> Counts {
        self.inner().counts.clone()
    }

    /// The history's hash and its length in lines.
    pub fn hash(&self) -> (u64, u64) {
        let inner = self.inner();
        (inner.hash, inner.lines)
    }

    /// Records what is logged on this thread, until the guard is dropped. `log`: also writes it to a file.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn listen(&self, log: Option<&Path>) -> std::io::Result<tracing::subscriber::DefaultGuard> {
        let registry = tracing_subscriber::registry();
        let layer = HistoryLayer { recorder: self.clone() };
        let history = Targets::new().with_target(HISTORY, tracing::Level::DEBUG);
        let Some(log) = log else {
            // Without a log, spans are disabled, because they cost time even when unused.
            return Ok(tracing::subscriber::set_default(registry.with(history).with(layer)));
        };

        let file = Arc::new(Mutex::new(BufWriter::new(File::create(log)?)));
        let log = tracing_subscriber::fmt::layer()
            .with_ansi(false)
            .with_timer(HostTime)
            .with_writer(move || LogWriter(file.clone()));
        // Use one filter for both layers. With per-layer filters, an event that only the log enables can
        // leave thread-local state that hides the next event from the history layer, so a run with a log
        // would record less than one without.
        Ok(tracing::subscriber::set_default(registry.with(LevelFilter::DEBUG).with(layer).with(log)))
    }
}

impl Inner {
    fn write_line(&mut self, line: &str) {
        self.lines += 1;
        for byte in line.bytes() {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        if let Some(file) = &mut self.file {
            // A full disk must not change the result of a seed.
            let _ = file.write_all(line.as_bytes());
        }
    }
}

fn counted(event: &Event) -> Option<String> {
    Some(match event {
        Event::ProcessStarted { host, process } if *process > 1 && *host <= NODES_MAX => {
            "node restarts".to_owned()
        }
        Event::ProcessEnded { .. } => "process exits".to_owned(),
        Event::Applied { .. } => "entries applied".to_owned(),
        Event::ProtocolSwitched { protocol } => format!("switches to protocol {protocol} applied"),
        Event::Leads { .. } => "elections won".to_owned(),
        Event::SnapshotInstalled { .. } => "snapshots installed".to_owned(),
        Event::RequestSent(_) => "requests sent".to_owned(),
        Event::RequestNotSent { .. } => "requests not sent".to_owned(),
        Event::Arrived { .. } => "requests that reached an upstream".to_owned(),
        Event::RequestEnded { end: RequestEnd::Responded { status, .. }, .. } => {
            format!("responses {status}")
        }
        Event::RequestEnded { end: RequestEnd::ConnectionFailed { .. }, .. } => {
            "requests with a failed connection".to_owned()
        }
        Event::RequestEnded { end: RequestEnd::TimedOut, .. } => "requests timed out".to_owned(),
        Event::RevisionActivated { .. } => "revisions activated".to_owned(),
        Event::JwksFetched { .. } => "JWKS fetches".to_owned(),
        Event::Panicked { point: ACCOUNTS, .. } => "account actors that panicked".to_owned(),
        Event::Panicked { point, .. } => format!("panics in {}", point.name),
        Event::SlowHeadClosed { .. } => "slow heads closed".to_owned(),
        _ => return None,
    })
}

/// Converts the nodes' `HISTORY` log events into history events.
struct HistoryLayer {
    recorder: Recorder,
}

impl<S: tracing::Subscriber> Layer<S> for HistoryLayer {
    fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
        if event.metadata().target() != HISTORY {
            return;
        }

        let mut fields = Fields::default();
        event.record(&mut fields);
        let host = HOST.get();
        let number = |name| fields.numbers.get(name).copied().unwrap_or(0);

        match fields.message.as_str() {
            "applied" => {
                self.recorder.record(Event::Applied {
                    host,
                    index: number("index"),
                    term: number("term"),
                    digest: number("digest"),
                    given: number("given"),
                });
                self.recorder.record_backlog(host, number("calendar"), number("backlog") > 0);
                self.recorder.record_calendar(host, number("calendar"));
            }
            "protocol switched" => {
                self.recorder.record(Event::ProtocolSwitched { protocol: number("protocol") })
            }
            "creates a cluster" => self.recorder.record(Event::ClusterCreated { host }),
            "leads" => self.recorder.record(Event::Leads { host, term: number("term") }),
            "probe sent" => self.recorder.record(Event::ProbeSent { host }),
            "view lease renewed" => {
                self.recorder.record(Event::ViewLeaseRenewed { host, index: number("index") })
            }
            "installed" => self.recorder.record(Event::SnapshotInstalled { host, index: number("index") }),
            "stored a snapshot" => self.recorder.record(Event::SnapshotStored { host }),
            "has a damaged snapshot" => self.recorder.record(Event::SnapshotDamageFound { host }),
            "received a damaged snapshot" => self.recorder.record(Event::DamagedSnapshotReceived { host }),
            // Everything else is counted.
            other => self.recorder.count(other, fields.numbers.get("count").copied().unwrap_or(1)),
        }
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    numbers: BTreeMap<&'static str, u64>,
}

impl Visit for Fields {
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.numbers.insert(field.name(), value);
    }

    fn record_i128(&mut self, field: &Field, value: i128) {
        // Nodes never report negative counts.
        self.numbers.insert(field.name(), u64::try_from(value).unwrap_or(0));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        if field.name() == "message" {
            self.message = format!("{value:?}");
        }
    }
}

struct HostTime;

impl FormatTime for HostTime {
    fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
        write!(out, "{:>9.3} host {}", NOW.get() as f64 / (1_000 * MS_NS) as f64, HOST.get())
    }
}

#[derive(Clone)]
struct LogWriter(Arc<Mutex<BufWriter<File>>>);

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().expect("the lock is not poisoned").write(bytes)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.0.lock().expect("the lock is not poisoned").flush()
    }
}
