//! A timer for a deadline that moves later far more often than it is reached, such as the timeout of each
//! request on a connection.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker, ready};

use tokio::task::coop::unconstrained;
use tokio::time::{Instant, Sleep, sleep_until};

/// The runtime's timer is moved only if it would fire too late, or has fired too early.
#[derive(Debug, Default)]
pub struct LazyTimer {
    timer: Option<Pin<Box<Sleep>>>,
    /// The task that the timer wakes.
    task: Option<Waker>,
}

impl LazyTimer {
    /// Ready once `deadline` has passed, even if other work has used up the task's budget.
    pub fn poll_until(&mut self, deadline: Instant, cx: &mut Context<'_>) -> Poll<()> {
        let timer = self.timer.get_or_insert_with(|| Box::pin(sleep_until(deadline)));
        if timer.deadline() > deadline {
            timer.as_mut().reset(deadline);
        } else if !timer.is_elapsed() && self.task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
            return Poll::Pending;
        }
        self.task = Some(cx.waker().clone());
        let expiry = poll_fn(|cx| {
            loop {
                ready!(timer.as_mut().poll(cx));
                if timer.deadline() == deadline {
                    return Poll::Ready(());
                }
                timer.as_mut().reset(deadline);
            }
        });
        pin!(unconstrained(expiry)).poll(cx)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_latest_deadline_counts() {
        for (first_s, second_s) in [(1, 5), (5, 1)] {
            let mut timer = LazyTimer::default();
            let [first, second] = [first_s, second_s].map(|s| Instant::now() + Duration::from_secs(s));
            assert_eq!(poll_fn(|cx| timer.poll_until(first, cx)).now_or_never(), None);
            poll_fn(|cx| timer.poll_until(second, cx)).await;
            assert_eq!(Instant::now(), second);
        }
    }
}
