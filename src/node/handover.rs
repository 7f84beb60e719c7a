//! What a process leaves on the disk for the node's next process: unreported usage, and local shares.

use std::pin::pin;
use std::time::Duration;

use cluster::journal_file::{self, JournalFile};
use cluster::record_file::RecordFile;
use cluster::replica::Replica;
use quota::accounts::AccountManager;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use world::fatal::Fatal;

use super::background_job::job;
use super::services::Services;
use super::supervisor::Child;

/// Timeout of all writes at shutdown together.
const SAVE_TIMEOUT: Duration = Duration::from_secs(3);
/// The pause after a write to the journal, in which further changes gather.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// With `quorum_loss`, requests stop waiting for a write to the journal after this time. It is shorter than
/// their timeout.
const WRITE_WAIT_MAX: Duration = Duration::from_secs(2);
/// The journal's file is closed after this time without a change.
const CLOSE_AFTER: Duration = Duration::from_secs(30);

/// Passes what earlier processes have left to the services, before those start. Returns the job that writes
/// the journal.
pub async fn restore(services: &Services) -> Result<Child, Fatal> {
    let world = &services.world;
    match RecordFile::LAST_REPORTS.load(world).await {
        Ok(reports) => reports.into_iter().for_each(|reports| services.accounts.inherit(reports)),
        Err(error) => {
            warn!(%error, "cannot read the usage that the previous process saved; it counts as crashed")
        }
    }

    // After a crash of this process, the next one must not find the same tokens again.
    if let Ok(Some(shares)) = RecordFile::LOCAL_SHARES.load(world).await
        && RecordFile::LOCAL_SHARES.remove(world).await.is_ok()
    {
        services.quota_manager.restore_local_shares(shares);
    }

    let journal = JournalFile::new(world.clone());
    let records = journal.load().await.map_err(|error| {
        Fatal::Storage(format!(
            "cannot read {}: {error}. It holds the usage that this node admitted without a quorum. To start \
             without billing that usage, delete the file",
            services.file.data.join(journal_file::FILE).display()
        ))
    })?;
    services.accounts.restore_journal(records);
    let state = (services.accounts.clone(), services.replica.clone(), journal);
    Ok(job("usage-journal", state, |(accounts, replica, journal)| {
        Box::pin(write_journal(accounts, replica, journal))
    }))
}

/// Runs forever.
async fn write_journal(accounts: &AccountManager, replica: &Replica, journal: &mut JournalFile) {
    loop {
        let changes = match timeout(CLOSE_AFTER, accounts.next_journal_write()).await {
            Ok(changes) => changes,
            Err(_) => {
                // The journal is idle, so its file is closed until the next change.
                watch_disk(accounts, replica, journal.close()).await;
                accounts.set_journal_in_memory(false);
                accounts.next_journal_write().await
            }
        };

        match watch_disk(accounts, replica, journal.write(changes)).await {
            Ok(()) => {
                accounts.on_journal_written();
                accounts.set_journal_in_memory(false);
                sleep(WRITE_INTERVAL).await;
            }
            Err(error) if replica.tolerates_disk_faults() => {
                keep_usage_in_memory(accounts, &error.to_string());
                sleep(RETRY_INTERVAL).await;
            }
            Err(error) => {
                accounts.set_journal_in_memory(false);
                warn!(
                    %error,
                    "cannot write to the data directory; calendar quotas return 503 until that is possible"
                );
                sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

/// Runs an operation on the journal's file. With `quorum_loss`, requests continue if it hangs.
async fn watch_disk<T>(
    accounts: &AccountManager,
    replica: &Replica,
    operation: impl Future<Output = T>,
) -> T {
    let mut operation = pin!(operation);
    if let Ok(result) = timeout(WRITE_WAIT_MAX, &mut operation).await {
        return result;
    }

    if replica.tolerates_disk_faults() {
        keep_usage_in_memory(accounts, "a write does not complete");
    }
    operation.await
}

fn keep_usage_in_memory(accounts: &AccountManager, reason: &str) {
    if !accounts.set_journal_in_memory(true) {
        warn!(
            reason,
            "usage from local shares stays in memory until the disk works; it is not billed if this node \
             stops before then"
        );
    }
}

/// Must follow the last request.
///
/// - `may_report`: whether the ledger would still accept this process's reports.
pub async fn save(services: &Services, may_report: bool) {
    let saved = async {
        services.accounts.flush_journal().await;
        if may_report {
            save_last_reports(services).await;
        }
        save_local_shares(services).await;
        services.admin.monitor.sample_outage().await;
    };
    if timeout(SAVE_TIMEOUT, saved).await.is_err() {
        warn!("writing to the data directory timed out: recent usage of calendar quotas may not be billed");
    }
}

async fn save_last_reports(services: &Services) {
    const CONSEQUENCE: &str =
        "recent usage of calendar quotas is not billed, and this stop counts as a crash";
    let Some(reports) = services.accounts.take_last_reports() else { return };
    if services.file.is_non_voter() {
        return warn!(
            "no quorum: {CONSEQUENCE}. Stop non-voters before the voters. Usage from local shares is billed \
             only if a node starts with this data directory again"
        );
    }
    match RecordFile::LAST_REPORTS.store(&services.world, &reports).await {
        Ok(()) => info!("saved the unreported usage; it is billed when this node starts again"),
        Err(error) => warn!(%error, "cannot write to the data directory: {CONSEQUENCE}"),
    }
}

async fn save_local_shares(services: &Services) {
    let view = services.replica.view();
    let fails_open = view.configuration.as_ref().is_some_and(|it| it.outage_policy().fails_open);
    if !fails_open {
        return;
    }
    let Some(shares) = services.quota_manager.save_local_shares().await else { return };
    if let Err(error) = RecordFile::LOCAL_SHARES.store(&services.world, &shares).await {
        warn!(%error, "cannot write to the data directory: the local shares of rate limits will start empty");
    }
}
