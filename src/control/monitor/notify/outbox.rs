//! The retry queue of one alert receiver. It does no I/O.
//!
//! New alerts go first and failed messages are retried round-robin, so no message can block another. Order is
//! guaranteed only per alert: its resolution is not sent before its firing.

use std::collections::{BTreeMap, VecDeque};

use world::UnixMs;

use crate::monitor::evaluator::AlertUpdate;

/// Bound on unsent alerts, and separately on alerts that await a retry. Beyond it the oldest are dropped.
const ALERTS_MAX: usize = 256;
/// After this many failures a message is split, in case one of its alerts is the cause.
const SPLIT_AFTER_ATTEMPTS: u32 = 3;
/// How long a message is retried.
const RETRY_FOR_MS: u64 = 86_400_000;

/// One request to a receiver. A retry has the same id and the same content.
#[derive(Debug)]
pub struct Message {
    /// `webhook-id`.
    pub id: u128,
    /// Oldest first; never empty.
    pub alerts: Vec<AlertUpdate>,
    /// Earlier alerts that were dropped.
    pub dropped: usize,
    created: UnixMs,
    attempts: u32,
}

/// The result of one attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    /// The receiver accepted the message.
    Accepted,
    /// The receiver rejected the message's content; a retry would fail too.
    Rejected,
    /// Any other failure.
    Failed,
}

/// One receiver's queue.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Not sent yet, oldest first.
    pub waiting: Vec<AlertUpdate>,
    retries: VecDeque<Message>,
    /// Dropped alerts that no message has reported yet.
    unreported: usize,
    dropped_total: u64,
}

impl Outbox {
    /// Queues an alert. It replaces an unsent copy of itself.
    pub fn push(&mut self, update: AlertUpdate) {
        let last = self.waiting.iter_mut().rfind(|queued| queued.alert.key == update.alert.key);
        match last {
            Some(queued) if queued.resolved.is_none() && update.resolved.is_none() => *queued = update,
            _ => self.waiting.push(update),
        }
        if self.waiting.len() > ALERTS_MAX {
            self.waiting.remove(0);
            self.count_dropped(1);
        }
    }

    /// Takes the next message to send, which must be passed to [`Outbox::settle`] before another is taken.
    ///
    /// - `id`: random; the id of the message if it is a new one.
    pub fn take(&mut self, id: u128, now: UnixMs) -> Option<Message> {
        let is_retried = |update: &AlertUpdate| {
            let mut retried = self.retries.iter().flat_map(|message| &message.alerts);
            retried.any(|earlier| earlier.alert.key == update.alert.key)
        };
        let (deferred, alerts): (Vec<AlertUpdate>, Vec<AlertUpdate>) =
            self.waiting.drain(..).partition(is_retried);
        self.waiting = deferred;
        if alerts.is_empty() {
            return self.retries.pop_front();
        }
        Some(Message { id, alerts, dropped: std::mem::take(&mut self.unreported), created: now, attempts: 0 })
    }

    /// Records the result of an attempt.
    pub fn settle(&mut self, mut message: Message, delivery: Delivery, now: UnixMs) {
        message.attempts += 1;
        let has_several = message.alerts.iter().any(|update| update.alert.key != message.alerts[0].alert.key);
        match delivery {
            Delivery::Accepted => {}
            Delivery::Rejected if has_several => self.split(message),
            Delivery::Rejected => self.discard(message),
            Delivery::Failed if now.0.saturating_sub(message.created.0) >= RETRY_FOR_MS => {
                self.discard(message)
            }
            Delivery::Failed if has_several && message.attempts >= SPLIT_AFTER_ATTEMPTS => {
                self.split(message)
            }
            Delivery::Failed => self.retries.push_back(message),
        }
        while self.retries.iter().map(|message| message.alerts.len()).sum::<usize>() > ALERTS_MAX {
            let oldest = self.retries.iter().enumerate().min_by_key(|(_, message)| message.created);
            let oldest = oldest.map(|(index, _)| index).and_then(|index| self.retries.remove(index));
            oldest.into_iter().for_each(|message| self.discard(message));
        }
    }

    /// Alerts that were dropped since the process started.
    pub fn dropped_total(&self) -> u64 {
        self.dropped_total
    }

    /// Queues one message for each alert key.
    fn split(&mut self, message: Message) {
        self.unreported += message.dropped;
        let mut by_key: BTreeMap<String, Vec<AlertUpdate>> = BTreeMap::new();
        for update in message.alerts {
            by_key.entry(update.alert.key.clone()).or_default().push(update);
        }
        for (number, alerts) in (1..).zip(by_key.into_values()) {
            let id = message.id.wrapping_add(number);
            self.retries.push_back(Message { id, alerts, dropped: 0, created: message.created, attempts: 0 });
        }
    }

    fn discard(&mut self, message: Message) {
        self.unreported += message.dropped;
        self.count_dropped(message.alerts.len());
    }

    fn count_dropped(&mut self, count: usize) {
        self.unreported += count;
        self.dropped_total += count as u64;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::evaluator::testing::firing;

    const NOW: UnixMs = UnixMs(1_000);

    /// Makes up to 20 attempts against a receiver that responds with `to_bad` to every message with the alert
    /// `bad`. Returns the accepted alerts.
    fn deliver(outbox: &mut Outbox, to_bad: Delivery) -> Vec<String> {
        let mut accepted = Vec::new();
        for id in 0..20 {
            let Some(message) = outbox.take(id << 64, NOW) else { break };
            let has_bad = message.alerts.iter().any(|update| update.alert.key == "bad");
            let delivery = if has_bad { to_bad } else { Delivery::Accepted };
            if delivery == Delivery::Accepted {
                let name = |update: &AlertUpdate| {
                    update.alert.key.clone() + update.resolved.map_or("", |_| " resolved")
                };
                accepted.extend(message.alerts.iter().map(name));
            }
            outbox.settle(message, delivery, NOW);
        }
        accepted
    }

    #[test]
    fn rejected_alert_is_dropped_and_the_rest_of_its_message_is_delivered() {
        let mut outbox = Outbox::default();
        ["bad", "good"].into_iter().for_each(|key| outbox.push(firing(key)));
        assert_eq!(deliver(&mut outbox, Delivery::Rejected), ["good"]);
        assert_eq!(outbox.dropped_total(), 1);
        outbox.push(firing("later"));
        assert_eq!(outbox.take(1, NOW).map(|message| message.dropped), Some(1));
    }

    #[test]
    fn a_failing_alert_delays_only_its_own_resolution() {
        let mut outbox = Outbox::default();
        ["bad", "good"].into_iter().for_each(|key| outbox.push(firing(key)));
        assert_eq!(deliver(&mut outbox, Delivery::Failed), ["good"]);
        outbox.push(AlertUpdate { resolved: Some(NOW), ..firing("bad") });
        outbox.push(firing("later"));
        assert_eq!(deliver(&mut outbox, Delivery::Failed), ["later"]);
        assert_eq!(deliver(&mut outbox, Delivery::Accepted), ["bad", "bad resolved"]);
    }

    #[test]
    fn a_retry_keeps_its_id_and_stops_after_a_day() {
        let mut outbox = Outbox::default();
        outbox.push(firing("bad"));
        let first = outbox.take(7, NOW).expect("a message");
        outbox.settle(first, Delivery::Failed, NOW);
        let retry = outbox.take(8, NOW).expect("a retry");
        assert_eq!(retry.id, 7);
        outbox.settle(retry, Delivery::Failed, UnixMs(NOW.0 + RETRY_FOR_MS));
        assert!(outbox.take(9, NOW).is_none());
        assert_eq!(outbox.dropped_total(), 1);
    }

    #[test]
    fn the_queue_of_an_unreachable_receiver_is_bounded() {
        let mut outbox = Outbox::default();
        for number in 0..1_000 {
            outbox.push(firing(&format!("retried-{number}")));
            let message = outbox.take(number, NOW).expect("a message");
            outbox.settle(message, Delivery::Failed, NOW);
        }
        (0..1_000).for_each(|number| outbox.push(firing(&format!("waiting-{number}"))));
        assert_eq!([outbox.retries.len(), outbox.waiting.len()], [ALERTS_MAX; 2]);
        assert_eq!(outbox.dropped_total(), 2 * (1_000 - ALERTS_MAX as u64));
    }
}
