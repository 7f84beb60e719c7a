//! Writes the backup that `large_cluster.py` restores, and its gateway configuration.
//!
//! ```sh
//! cargo bench --bench large_backup -- DIRECTORY --tenants 2000 --keys 5000 --downgrades 500 --minute 30023945
//! ```

#[allow(dead_code)] // Another benchmark uses the rest.
mod large_state;

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::PathBuf;

use clap::Parser;
use cluster::backup::{self, BackupInfo};
use cluster::peer::message::log::LogIdV1;
use cluster::raft::snapshot::Content;
use cluster::raft::types::SnapshotMeta;
use state::accounts::Minute;
use world::UnixMs;

use self::large_state::{LargeState, PRICING, Size};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const ROUTES: &str = "
routes:
  - name: api
    match: {path: /}
    respond: {status: 200, body: ok}
    access: {api_keys: true}
    quotas: [rate, key-rate, monthly]
";

#[derive(Parser)]
struct Options {
    /// Gets the files `cluster.backup` and `gateway.yaml`. Without it, nothing is written.
    directory: Option<PathBuf>,
    #[arg(long, default_value_t = 200_000)]
    tenants: usize,
    #[arg(long, default_value_t = 500_000)]
    keys: usize,
    #[arg(long, default_value_t = 24)]
    months: usize,
    #[arg(long, default_value_t = 50_000)]
    downgrades: usize,
    /// The calendar, in minutes since 1970.
    #[arg(long, default_value_t = 30_000_000)]
    minute: Minute,
    /// `cargo bench` passes it.
    #[arg(long, hide = true)]
    bench: bool,
}

#[allow(clippy::disallowed_methods)] // It runs outside a node, so it has no `World`.
fn main() -> io::Result<()> {
    let Options { directory, tenants, keys, months, downgrades, minute, bench: _ } = Options::parse();
    let Some(directory) = directory else { return Ok(()) };

    let configuration = format!("{ROUTES}{PRICING}");
    let size = Size {
        tenants,
        keys,
        months,
        downgrades,
        tenants_with_own_limits: tenants / 100,
        keys_with_own_limits: keys / 100,
    };
    let large = LargeState::build(size, &large_state::parse(&configuration), minute);

    let last_log_id = Some(LogIdV1 { term: 1, index: large.index }.into());
    let content =
        Content { meta: SnapshotMeta { last_log_id, ..SnapshotMeta::default() }, state: large.state };
    let info = BackupInfo::new("n1".to_owned(), UnixMs(u64::from(minute) * 60_000), &content);

    let mut file = BufWriter::new(File::create(directory.join("cluster.backup"))?);
    for chunk in backup::chunks(&info, &content) {
        file.write_all(&chunk?)?;
    }
    file.flush()?;

    // It is written last, so it marks the backup as complete.
    fs::write(directory.join("gateway.yaml"), configuration)
}
