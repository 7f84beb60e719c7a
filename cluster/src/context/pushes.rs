//! Bounded queue of the leader's pushes to this node's gateway. On overflow, the oldest are dropped.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};

use state::lease::Push;

const WAITING_MAX: usize = 1024;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pushes(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    waiting: Mutex<VecDeque<Push>>,
    added: Notify,
}

impl Pushes {
    pub fn push(&self, push: Push) {
        let mut waiting = self.0.waiting.lock();
        if waiting.len() >= WAITING_MAX {
            waiting.pop_front();
        }
        waiting.push_back(push);
        drop(waiting);
        self.0.added.notify_one();
    }

    /// Forwards everything until the receiver is dropped.
    pub async fn deliver(self, gateway: mpsc::Sender<Push>) {
        loop {
            let Ok(permit) = gateway.reserve().await else { return };
            loop {
                let next = self.0.waiting.lock().pop_front();
                match next {
                    Some(push) => break permit.send(push),
                    None => self.0.added.notified().await,
                }
            }
        }
    }
}
