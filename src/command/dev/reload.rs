//! Applies the configuration of `quorumgate dev` again whenever its files change.
//!
//! Each poll loads the whole configuration, which also covers the contracts and keys that it refers to.

use std::time::{Duration, Instant};

use api::config::ConfigSource;
use gateway_io::say;
use loader::Loaded;
use loader::input::Input;

use super::Dev;
use crate::command::apply::{self, ChangeArgs};
use crate::command::error::CommandError;
use crate::command::print;

const POLL_INTERVAL: Duration = Duration::from_millis(400);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);
/// A large configuration is polled less often: the pause is this many times as long as the last load.
const PAUSE_PER_LOAD: u32 = 20;

/// The content of the files, or the text of their error.
#[derive(Clone, PartialEq)]
enum Snapshot {
    Valid(Box<ConfigSource>),
    Invalid(String),
}

/// Returns only if standard output is closed.
pub(super) async fn watch(dev: &Dev, active: ConfigSource) -> Result<(), CommandError> {
    let mut handled = Snapshot::Valid(Box::new(active));
    let mut previous = handled.clone();
    let mut pause = POLL_INTERVAL;
    loop {
        tokio::time::sleep(pause).await;
        let begun = Instant::now();
        let (current, warnings) = snapshot(dev.clone()).await;
        pause = (begun.elapsed() * PAUSE_PER_LOAD).clamp(POLL_INTERVAL, POLL_INTERVAL_MAX);

        // A partly written file may be valid, so a change must last for two polls.
        if current != previous {
            previous = current;
            pause = POLL_INTERVAL;
        } else if current != handled {
            print::notice(&warnings);
            activate(dev, &current).await?;
            handled = current;
        }
    }
}

/// Also returns the warnings. It loads on another thread, because the node's control plane runs on this one.
async fn snapshot(dev: Dev) -> (Snapshot, String) {
    let load = move || {
        let file = dev.config.as_deref().map(Input::load).transpose();
        match file.map_err(CommandError::from).and_then(|file| dev.load(file.as_ref())) {
            Ok(Loaded { source, warnings }) => (Snapshot::Valid(Box::new(source)), warnings),
            Err(error) => (Snapshot::Invalid(error.to_string()), String::new()),
        }
    };
    #[expect(clippy::disallowed_methods, reason = "a CLI command does not run in a node's World")]
    let loaded = tokio::task::spawn_blocking(load).await;
    loaded.unwrap_or_else(|panic| (Snapshot::Invalid(panic.to_string()), String::new()))
}

async fn activate(dev: &Dev, snapshot: &Snapshot) -> Result<(), CommandError> {
    let source = match snapshot {
        Snapshot::Valid(source) => source,
        Snapshot::Invalid(error) => {
            print::notice(&format!(
                "{}\nNot reloaded: the previous configuration stays active.\n",
                error.trim_end()
            ));
            return Ok(());
        }
    };

    // The node's data is temporary, and its API has no clients to protect.
    let options = ChangeArgs { allow_breaking: true, allow_data_loss: true, ..ChangeArgs::default() };
    match apply::apply(dev.admin, source, &options).await {
        Ok(outcome) => say!("Reloaded: {}", outcome.text),
        Err(error) => print::notice(&format!("The reload failed: {error}\n")),
    }
    Ok(())
}
