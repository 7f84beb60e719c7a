//! `quorumgate upstreams drain` and `undrain`, which change the gateway configuration.

use std::process::ExitCode;

use api::monitoring::{DRAIN, DrainRequest};

use crate::command::apply;
use crate::command::client::AdminArgs;
use crate::command::error::CommandError;
use crate::command::print::Format;

#[derive(Debug, clap::Args)]
pub struct Drain {
    /// The name of the upstream.
    upstream: String,
    /// The URL of the endpoint in the gateway configuration, such as http://10.0.0.1:8080.
    endpoint: String,
    #[command(flatten)]
    admin: AdminArgs,
}

impl Drain {
    pub async fn run(self, drained: bool, format: Format) -> Result<ExitCode, CommandError> {
        let call = DRAIN.with_body(&DrainRequest { endpoint: self.endpoint, drained }).path(&self.upstream);
        apply::send(self.admin.address, &call).await?.print(format)
    }
}
