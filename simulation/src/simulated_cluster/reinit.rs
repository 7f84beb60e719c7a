//! The operator's start script runs `cluster init --wait` on a node that has lost its disk, which races with
//! the node's own join.

use std::time::Duration;

use api::cluster::{INIT, InitQuery};

use super::operator::Operator;
const ATTEMPTS_MAX: usize = 20;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

impl Operator {
    pub(super) async fn init_wiped_nodes(self) {
        // Without `require_peers`, a node whose peers are all down creates a cluster by design.
        let init = INIT.with_query(&InitQuery { require_peers: true, force: false });
        let mut wiped = self.wiped.subscribe();
        while wiped.changed().await.is_ok() {
            let Some(node) = *wiped.borrow_and_update() else { continue };
            for _ in 0..ATTEMPTS_MAX {
                let status = self.send(node, &init).await.map_or_else(|error| error.status(), |_| Some(200));
                self.recorder.count("inits on wiped nodes", u64::from(status.is_some()));
                if matches!(status, Some(200 | 409)) {
                    break;
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}
