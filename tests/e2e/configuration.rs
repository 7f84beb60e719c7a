//! Importing, applying and rolling back the gateway configuration.

mod configuration_changes;
mod configuration_warnings;
mod endpoint_sets;
mod import;
mod large_configurations;
mod memory_forecast;
mod rejected_changes;
mod rollback;
mod unsafe_settings;
mod unusable_configuration;
