//! Reports the last use of API keys to the cluster: periodically, and when the node stops. What a stopping
//! node cannot report in time, it leaves on the disk for its next process.

use std::sync::Arc;
use std::time::Duration;

use auth::api_key_usage::{ApiKeyUsage, KeyUse};
use cluster::record_file::RecordFile;
use state::keyring::KeyringChange;
use state::proposal::ProposeError;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tracing::{debug, info, warn};
use world::Clock;

use super::background_job::job;
use super::services::Services;
use super::supervisor::Child;

/// The pause between two reports.
const REPORT_INTERVAL: Duration = Duration::from_mins(10);
/// The pause before the first report, if the previous process has left uses.
const RESTORED_DELAY: Duration = Duration::from_secs(10);
/// The pause between two log entries of a periodic report. A node reports up to 4,000 keys per second.
const PART_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a log entry that found no leader.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout of the report at shutdown, and of the writes after it.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// This many uses fit into a record, even with the longest names.
const FILE_USES_MAX: usize = 750_000;

/// Takes over what earlier processes have saved, and returns the job that reports periodically.
pub async fn restore(services: &Services) -> Child {
    let has_files = load_files(services).await;
    job("api-key-usage", (services.clone(), has_files), |(services, has_files)| {
        Box::pin(run(services, *has_files))
    })
}

async fn run(services: &Services, mut has_files: bool) {
    let clock = &services.world.clock;
    clock.sleep(if has_files { RESTORED_DELAY } else { REPORT_INTERVAL }).await;

    loop {
        let pending = unreported(services).await;
        let propose = |change| services.replica.change_keyring(change);
        match report_in_background(services.tokens.api_key_usage(), clock.as_ref(), pending, propose).await {
            Ok(()) if has_files => has_files = remove_files(services).await.is_err(),
            Ok(()) => {}
            Err(error) => debug!(%error, "reporting API key usage failed; will retry"),
        }
        clock.sleep(REPORT_INTERVAL).await;
    }
}

/// Must follow the last request.
///
/// - `may_report`: whether the cluster would still accept this process's reports.
pub async fn flush(services: &Services, may_report: bool) -> Vec<KeyUse> {
    let mut pending = unreported(services).await;
    if may_report && !services.freshness.has_no_quorum() {
        // What fails stays pending.
        let _ = timeout(STOP_TIMEOUT, report_at_once(services, &mut pending)).await;
    }
    pending
}

async fn unreported(services: &Services) -> Vec<KeyUse> {
    let usage = Arc::clone(services.tokens.api_key_usage());
    if usage.is_empty() {
        return Vec::new();
    }

    let (sender, receiver) = oneshot::channel();
    services.world.domains.blocking(Box::new(move || drop(sender.send(usage.unreported())))).await;
    receiver.await.unwrap_or_default()
}

/// Reports `pending` one log entry at a time, with pauses. It resumes after a failover or an outage, because
/// a new report would begin with the same keys, and so might never reach the others.
async fn report_in_background<T, F>(
    usage: &ApiKeyUsage,
    clock: &dyn Clock,
    mut pending: Vec<KeyUse>,
    propose: impl Fn(KeyringChange) -> F,
) -> Result<(), ProposeError>
where
    F: Future<Output = Result<T, ProposeError>>,
{
    while !pending.is_empty() {
        let pause = match usage.report_part(&mut pending, &propose).await {
            Ok(()) => PART_INTERVAL,
            Err(ProposeError::NoLeader | ProposeError::Unknown) => RETRY_INTERVAL,
            Err(rejected) => return Err(rejected),
        };
        clock.sleep(pause).await;
    }
    Ok(())
}

async fn report_at_once(services: &Services, pending: &mut Vec<KeyUse>) -> Result<(), ProposeError> {
    let usage = services.tokens.api_key_usage();
    while !pending.is_empty() {
        usage.report_part(pending, |change| services.replica.change_keyring(change)).await?;
    }
    Ok(())
}

/// Writes what [`flush`] has returned to the data directory.
pub async fn save(services: &Services, pending: &[KeyUse]) {
    if pending.is_empty() {
        return;
    }

    let mut saved = 0;
    let write = async {
        for (file, uses) in RecordFile::KEY_USES.into_iter().zip(pending.chunks(FILE_USES_MAX)) {
            file.store(&services.world, &uses).await?;
            saved += uses.len();
        }
        std::io::Result::Ok(())
    };
    let written = timeout(STOP_TIMEOUT, write).await;
    let error = written.unwrap_or_else(|elapsed| Err(elapsed.into())).err().map(tracing::field::display);

    if saved < pending.len() {
        warn!(error, keys = pending.len() - saved, "cannot report or save the last use of some API keys");
    } else {
        info!(
            keys = saved,
            "saved the last use of API keys; a node reports it when it starts with this data directory"
        );
    }
}

/// Returns whether there was a file. The files stay until their uses are reported, because reporting a use
/// twice has no effect.
async fn load_files(services: &Services) -> bool {
    let mut has_files = false;
    for file in RecordFile::KEY_USES {
        let uses = match file.load::<Vec<KeyUse>>(&services.world).await {
            Ok(Some(uses)) => uses,
            Ok(None) => break,
            Err(error) => {
                warn!(%error, "cannot read the last use of API keys that the previous process saved");
                Vec::new()
            }
        };
        has_files = true;

        let usage = Arc::clone(services.tokens.api_key_usage());
        let record = move || uses.iter().for_each(|(name, at)| usage.record(&Arc::from(name.as_str()), *at));
        services.world.domains.blocking(Box::new(record)).await;
    }
    has_files
}

/// The first file goes last, because [`load_files`] stops at a missing file.
async fn remove_files(services: &Services) -> std::io::Result<()> {
    for file in RecordFile::KEY_USES.into_iter().rev() {
        file.remove(&services.world).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use world::UnixMs;
    use world::testing::TestWorld;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_report_reaches_every_key_although_the_leader_changes() {
        let usage = ApiKeyUsage::default();
        for number in 0..3 * KeyringChange::KEYS_MAX {
            usage.record(&Arc::from(format!("k{number}")), UnixMs(60_000));
        }
        let attempts = Cell::new(0);
        let propose = |_| {
            attempts.set(attempts.get() + 1);
            std::future::ready(match attempts.get() {
                2 => Err(ProposeError::Unknown),
                3 => Err(ProposeError::NoLeader),
                _ => Ok(()),
            })
        };

        let result =
            report_in_background(&usage, TestWorld::new().as_ref(), usage.unreported(), propose).await;

        assert!(result.is_ok() && usage.is_empty());
        assert_eq!(attempts.get(), 5, "each of the three parts is committed once");
    }
}
