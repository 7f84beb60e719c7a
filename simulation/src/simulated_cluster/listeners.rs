//! The operator probes each node on the ports that the listeners of any revision use.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;

use api::cluster::Health;
use hyper::Request;

use super::bodies;
use super::http::{HttpError, connect, exchange};
use super::operator::{Operator, POLL_TIMEOUT, RETRY_INTERVAL};
use crate::history::event::Event;
use crate::history::request::Protocol;
use crate::machine::addresses::{HostNumber, OPERATOR};
use crate::revision::listeners::LISTENER_HOST;

impl Operator {
    pub(super) async fn watch_listeners(self) {
        let ports: BTreeSet<u16> =
            self.setup.gateway.iter().flat_map(|it| it.listeners().into_keys()).collect();
        if ports.is_empty() {
            return;
        }
        for turn in 0..usize::MAX {
            let probe = self.probe_listeners(self.member(turn), &ports);
            if let Ok(Some(event)) = tokio::time::timeout(POLL_TIMEOUT, probe).await {
                self.recorder.count("listener probes", 1);
                self.recorder.record(event);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// `None` if the node is unready, fails, or activates another revision meanwhile.
    async fn probe_listeners(&self, host: HostNumber, ports: &BTreeSet<u16>) -> Option<Event> {
        let cluster_revision = self.ready_revision(host).await?;
        let mut open = BTreeMap::new();
        for port in ports {
            let mut connection = match connect(&self.network, OPERATOR, host, *port, Protocol::Http1).await {
                Err(HttpError::Connect(error)) if error.kind() == ErrorKind::ConnectionRefused => continue,
                connected => connected.ok()?,
            };
            let request = Request::builder().uri("/").header("host", LISTENER_HOST).body(bodies::empty());
            let response = exchange(&mut connection, request.expect("a well-formed request")).await.ok()?;
            open.insert(*port, String::from_utf8_lossy(response.body()).into_owned());
        }
        (self.ready_revision(host).await? == cluster_revision).then_some(Event::ListenersProbed {
            host,
            cluster_revision,
            open,
        })
    }

    async fn ready_revision(&self, host: HostNumber) -> Option<u64> {
        self.health(host).await.filter(|health| *health != Health::Unready)?;
        self.status(host).await?.serving_revision
    }
}
