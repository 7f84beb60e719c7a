//! The arguments that name a configuration's files.

use std::path::PathBuf;

#[derive(Debug, Default, clap::Args)]
pub struct OverlayArgs {
    /// A file or directory that overrides settings of the configuration, such as those of one environment.
    /// Repeatable; the last one wins.
    #[arg(long = "overlay", value_name = "FILE")]
    pub overlays: Vec<PathBuf>,
}
