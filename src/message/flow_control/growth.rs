//! Decides how far the window of one stream should grow. Pure.
//!
//! A window grows to hold what is read from its stream in a second, so that it does not limit any round trip
//! below that. A steady slow upload, and one that is not read at all, take nothing from the budget.

use std::time::Duration;

use tokio::time::Instant;

use super::WINDOW_BYTES_MAX;

/// Windows grow in multiples of this, each of which is one permit of the budget.
pub(super) const STEP_BYTES: u32 = 256 << 10;
/// 4 MiB, which is also the most that Linux keeps in flight by default (`tcp_wmem`).
const STEPS_MAX: u32 = 16;
/// The first window may arrive in one burst, whose rate means nothing. So it leads to no more than this,
/// unless an earlier stream of the connection has had more.
const FIRST_STEPS_MAX: u32 = 2;
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);
/// h2 closes a connection that buffers too many frames below this size, so they are no reason to grow.
const FRAME_BYTES_MIN: usize = 256;

/// Measures the rate at which a stream is read, over half a window at a time.
#[derive(Debug, Default)]
pub(super) struct Growth {
    /// `None` before the first frame.
    since: Option<Instant>,
    read_bytes: u64,
}

impl Growth {
    /// Records a frame that was read from a window of `initial_bytes` and `steps`. Returns the number of
    /// steps that the window should have now, which is never lower.
    ///
    /// - `proven_steps`: the most that any stream of the connection has had.
    pub fn on_read(
        &mut self,
        frame_bytes: usize,
        initial_bytes: u32,
        steps: u32,
        proven_steps: u32,
        now: impl Fn() -> Instant,
    ) -> u32 {
        if frame_bytes < FRAME_BYTES_MIN {
            return steps;
        }
        let since = *self.since.get_or_insert_with(&now);
        self.read_bytes += frame_bytes as u64;
        if self.read_bytes < u64::from(initial_bytes + steps * STEP_BYTES) / 2 {
            return steps;
        }

        let now = now();
        let read_bytes = u128::from(std::mem::take(&mut self.read_bytes));
        self.since = Some(now);

        let wanted_bytes = read_bytes * ROUND_TRIP_MAX.as_micros() / (now - since).as_micros().max(1);
        let wanted_bytes = wanted_bytes.min(WINDOW_BYTES_MAX.into()) as u32;
        let wanted_steps = wanted_bytes.saturating_sub(initial_bytes) / STEP_BYTES;
        let steps_max = if steps == 0 { FIRST_STEPS_MAX.max(proven_steps) } else { STEPS_MAX };
        wanted_steps.clamp(steps, steps_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The steps of a 64 KiB window after 1,000 frames.
    fn steps_after(frame_bytes: usize, interval: Duration) -> u32 {
        let begin = Instant::now();
        let mut growth = Growth::default();
        (0..1_000).fold(0, |steps, frame| {
            growth.on_read(frame_bytes, 64 << 10, steps, 0, || begin + frame * interval)
        })
    }

    #[test]
    fn a_window_grows_to_one_second_of_its_stream() {
        assert_eq!(steps_after(10_000, Duration::from_millis(100)), 0);
        assert_eq!(steps_after(10_000, Duration::from_millis(10)), 3);
        assert_eq!(steps_after(10_000, Duration::ZERO), STEPS_MAX);
    }

    #[test]
    fn tiny_frames_do_not_make_a_window_grow() {
        assert_eq!(steps_after(FRAME_BYTES_MIN - 1, Duration::ZERO), 0);
    }
}
