//! `quorumgate upstreams`: shows the health of upstream endpoints, and drains them.

mod drain;

use std::process::ExitCode;

use api::monitoring::{self, EndpointStatus, UPSTREAMS};
use config::columns;

use self::drain::Drain;
use super::cluster::NodeList;
use super::print::Format;
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Upstreams {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    nodes: NodeList,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Stop sending new requests to an endpoint, on all nodes. Requests in flight complete.
    Drain(Drain),
    /// Resume sending requests to a drained endpoint.
    Undrain(Drain),
}

impl Upstreams {
    pub async fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        match self.action {
            Some(Action::Drain(endpoint)) => endpoint.run(true, format).await,
            Some(Action::Undrain(endpoint)) => endpoint.run(false, format).await,
            None => self.nodes.show(format, &UPSTREAMS.call(), render).await,
        }
    }
}

fn render(response: &monitoring::Upstreams) -> String {
    let mut out = format!("{}\n", response.node);
    for upstream in &response.upstreams {
        out += &format!("  {}\n", upstream.name);
        out.extend(upstream.endpoints.is_empty().then_some("    no endpoints\n"));

        let rows: Vec<_> = upstream.endpoints.iter().map(endpoint_row).collect();
        for (endpoint, line) in upstream.endpoints.iter().zip(columns::align(&rows, 0..0)) {
            out += &format!("    {line}");
            if let Some(error) = &endpoint.last_error {
                out += &format!("      last error, {} s ago: {}\n", error.age_s, error.message);
            }
        }
    }
    out
}

fn endpoint_row(endpoint: &EndpointStatus) -> [String; 3] {
    let EndpointStatus { host, port, state, requests, failures, in_flight, .. } = endpoint;
    let address = format!("{host}:{port}");
    let state = endpoint
        .ejected_for_s
        .map_or_else(|| state.to_string(), |seconds| format!("{state} for {seconds} s"));
    let latency_ms = f64::from(endpoint.latency_us) / 1_000.0;
    let load = format!("{requests} requests, {failures} failed, {in_flight} in flight, {latency_ms:.1} ms");
    [address, state, load]
}

#[cfg(test)]
mod tests {
    use api::monitoring::{EndpointError, EndpointState, UpstreamStatus};

    use super::*;

    #[test]
    fn each_endpoint_has_a_row_with_its_state() {
        let endpoint = |state, ejected_for_s| EndpointStatus {
            host: "10.0.0.1".to_owned(),
            port: 80,
            state,
            ejected_for_s,
            ejected_total_s: 3,
            in_flight: 1,
            requests: 20,
            failures: 5,
            latency_us: 1_500,
            last_error: ejected_for_s.map(|age_s| EndpointError { message: "refused".to_owned(), age_s }),
        };
        let endpoints = vec![endpoint(EndpointState::Good, None), endpoint(EndpointState::Failing, Some(3))];
        let upstreams = vec![UpstreamStatus { name: "shop".to_owned(), endpoints }];
        let expected = "node-1
  shop
    10.0.0.1:80  good             20 requests, 5 failed, 1 in flight, 1.5 ms
    10.0.0.1:80  failing for 3 s  20 requests, 5 failed, 1 in flight, 1.5 ms
      last error, 3 s ago: refused
";
        assert_eq!(
            render(&monitoring::Upstreams { node: "node-1".to_owned(), revision: 1, upstreams }),
            expected
        );
    }
}
