//! The control plane: monitoring, and the jobs that change the configuration.
//!
//! ```text
//! acme       orders and renews certificates
//! memory     estimates the memory of the replicated state
//! provider   calls identity providers: discovery, JWKS, introspection
//! revisions  rolls back trials and canaries; resolves renamed quotas, and finds what a change would lose
//! metrics    the Prometheus exposition
//! monitor    health, reports on the cluster, alerts
//! ```

pub mod acme;
mod certificate_report;
pub mod clocks;
pub mod limit_change;
pub mod memory;
pub mod metrics;
pub mod monitor;
pub mod provider;
pub mod revisions;
mod secret_reader;
pub mod testing;
