//! Limits concurrent TLS handshakes.
//!
//! A handshake needs a slot, which it takes after its complete ClientHello. So that stalled clients cannot
//! occupy all slots, a handshake that has held its slot for [`HELD_MIN`] is evicted if another client needs
//! one, oldest first.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep_until};

/// No handshake is evicted sooner. Enough for several round trips around the world, and for the signatures of
/// many other handshakes.
pub(crate) const HELD_MIN: Duration = Duration::from_secs(1);

/// The handshake slots of one listener. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct HandshakeSlots(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    max: usize,
    held: Mutex<Held>,
    released: Notify,
}

#[derive(Debug, Default)]
struct Held {
    /// Oldest first. Dropping a sender evicts its handshake.
    by_age: BTreeMap<u64, (Instant, oneshot::Sender<()>)>,
    next: u64,
}

impl Held {
    /// Takes one of `max` slots. The error is the time at which the oldest handshake can be evicted.
    fn take(&mut self, max: usize, now: Instant) -> Result<(u64, oneshot::Receiver<()>), Instant> {
        let oldest = self.by_age.first_key_value().map(|(_, (since, _))| *since);
        if self.by_age.len() >= max
            && let Some(since) = oldest
        {
            let due = since + HELD_MIN;
            if now < due {
                return Err(due);
            }
            self.by_age.pop_first();
        }

        let (keep, evicted) = oneshot::channel();
        let number = self.next;
        self.next += 1;
        self.by_age.insert(number, (now, keep));
        Ok((number, evicted))
    }
}

/// Released on drop.
#[derive(Debug)]
pub(crate) struct HandshakeSlot {
    slots: HandshakeSlots,
    number: u64,
    evicted: oneshot::Receiver<()>,
}

impl HandshakeSlots {
    /// - `max`: at least 1.
    pub(crate) fn new(max: usize) -> Self {
        Self(Arc::new(Shared { max, held: Mutex::default(), released: Notify::new() }))
    }

    /// Waits for a free slot, or until a handshake can be evicted. The caller sets the deadline.
    pub(crate) async fn take(&self) -> HandshakeSlot {
        loop {
            let mut released = std::pin::pin!(self.0.released.notified());
            released.as_mut().enable();
            let taken = self.0.held.lock().take(self.0.max, Instant::now());
            match taken {
                Ok((number, evicted)) => return HandshakeSlot { slots: self.clone(), number, evicted },
                Err(due) => tokio::select! {
                    biased;
                    () = released => {}
                    () = sleep_until(due) => {}
                },
            }
        }
    }
}

impl HandshakeSlot {
    /// Returns when this handshake is evicted.
    pub(crate) async fn evicted(&mut self) {
        // Nothing is ever sent. Dropping the sender is the signal.
        let _ = (&mut self.evicted).await;
    }
}

impl Drop for HandshakeSlot {
    fn drop(&mut self) {
        if self.slots.0.held.lock().by_age.remove(&self.number).is_some() {
            self.slots.0.released.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_handshake_waits_for_a_released_slot_or_evicts_a_stalled_one() {
        // given two slots, taken one after the other
        let slots = HandshakeSlots::new(2);
        let mut first = slots.take().await;
        sleep(Duration::from_millis(100)).await;
        let mut second = slots.take().await;
        let evicted = |slot: &mut HandshakeSlot| slot.evicted().now_or_never().is_some();

        // when a third client arrives, then it waits until it can evict the first
        let begin = Instant::now();
        let third = slots.take().await;
        assert_eq!(begin.elapsed(), HELD_MIN - Duration::from_millis(100));
        assert!(evicted(&mut first) && !evicted(&mut second));

        // and the evicted slot is not released a second time
        drop(first);
        assert!(slots.take().now_or_never().is_none());

        // when a slot is released, then it is taken immediately
        let begin = Instant::now();
        let release = async {
            sleep(Duration::from_millis(10)).await;
            drop(third);
        };
        let (fourth, ()) = tokio::join!(slots.take(), release);
        assert!(begin.elapsed() < Duration::from_millis(20) && !evicted(&mut second));
        drop((second, fourth));
        assert!(slots.0.held.lock().by_age.is_empty());
    }
}
