//! The CLI, monitoring, backups and deployment.

mod access_log;
mod alert_delivery;
mod alerts;
mod backup;
mod closed_pipe;
mod demo;
mod deployment;
mod dev;
mod exit_codes;
mod explain;
mod explain_settings;
mod metrics;
mod panics;
mod signals;
mod simulate;
#[cfg(target_os = "linux")] // mkfifoat
mod stalled_log;
mod traces;
