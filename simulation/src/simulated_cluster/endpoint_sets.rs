//! The operator writes the endpoint sets. Each simulated set has the name of its upstream.

use api::endpoint_sets::{SetEndpoint, WRITE_ENDPOINT_SETS, WriteEndpointSetsRequest};

use super::operator::{Operator, RETRY_INTERVAL};
use crate::history::endpoint_sets::{EndpointSetEvent, endpoints_of};
use crate::history::event::Event;
use crate::machine::addresses::{upstream_host, upstream_ports};

impl Operator {
    /// Sends a generation of all sets to each node in turn, until it succeeds.
    pub(super) async fn write_endpoint_sets(&self, generation: u64) {
        let with_sets = self.setup.upstreams_with_sets();
        if with_sets.is_empty() {
            return;
        }

        let numbers = endpoints_of(generation);
        let upstreams =
            self.setup.upstreams().into_iter().enumerate().filter(|(_, name)| with_sets.contains(name));
        let sets = upstreams.map(|(index, name)| {
            let endpoints = numbers.map(|number| SetEndpoint {
                terminating: number == numbers[0],
                ..SetEndpoint::ready(
                    ([127, 0, 0, upstream_host(index)], upstream_ports(index).start + number - 1).into(),
                )
            });
            (name, Some(endpoints.to_vec()))
        });
        let call =
            WRITE_ENDPOINT_SETS.with_body(&WriteEndpointSetsRequest { sets: sets.collect(), wait: true });

        let record = |event| self.recorder.record(Event::EndpointSet(event));
        record(EndpointSetEvent::Sent { generation });
        for turn in usize::from(numbers[1]).. {
            match self.send(self.member(turn), &call).await {
                Ok(written) => {
                    return record(EndpointSetEvent::Accepted {
                        unconfirmed: self.unconfirmed(&written.unconfirmed),
                    });
                }
                Err(error) if error.status().is_none() => record(EndpointSetEvent::ResponseLost),
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}
