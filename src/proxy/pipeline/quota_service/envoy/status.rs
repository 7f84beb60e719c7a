//! A quota's figures as a `DescriptorStatus`, from which Envoy builds its `X-RateLimit-*` headers. Pure.

use config::ids::QuotaName;

use super::messages::{Code, DescriptorStatus, Duration, RateLimit, TimeUnit};
use crate::response::rate_limit::LimitState;

const HOUR_S: u64 = 3_600;
const DAY_S: u64 = 24 * HOUR_S;

pub(super) fn status(code: Code, state: Option<(&QuotaName, LimitState)>) -> DescriptorStatus {
    let Some((name, state)) = state.filter(|(_, state)| state.is_bounded()) else {
        // envoyproxy/ratelimit describes an unlimited descriptor in this way.
        let limit_remaining = if matches!(code, Code::Ok) { u32::MAX } else { 0 };
        return DescriptorStatus { code: code as i32, limit_remaining, ..DescriptorStatus::default() };
    };

    // Money is in whole units, as in `hits_addend`.
    let divisor = if state.unit.is_money() { 1_000_000 } else { 1 };
    let hits = |amount: u64| u32::try_from(amount / divisor).unwrap_or(u32::MAX);
    let (count, unit) = match state.window_s {
        Some(window_s) => in_time_units(window_s),
        None => (1, TimeUnit::Unknown),
    };

    DescriptorStatus {
        code: code as i32,
        current_limit: Some(RateLimit {
            requests_per_unit: hits(state.limit),
            unit: unit as i32,
            name: name.as_str().into(),
            unit_multiplier: u32::try_from(count).ok().filter(|count| *count > 1),
        }),
        // A burst may exceed the rate.
        limit_remaining: hits(state.remaining.min(state.limit)),
        duration_until_reset: state.reset_s.map(|seconds| Duration { seconds }),
        shadow_over_limit: false,
    }
}

/// A window as a multiple of the longest unit that divides it: 7,200 s are 2 hours.
pub(super) fn in_time_units(window_s: u64) -> (u64, TimeUnit) {
    // Daylight saving time changes the length of a calendar period by an hour.
    let lasts_days = |min: u64, max: u64| (min * DAY_S - HOUR_S..=max * DAY_S + HOUR_S).contains(&window_s);
    let calendar = [
        (1, 1, TimeUnit::Day),
        (7, 7, TimeUnit::Week),
        (28, 31, TimeUnit::Month),
        (365, 366, TimeUnit::Year),
    ];
    for (days_min, days_max, unit) in calendar {
        if lasts_days(days_min, days_max) {
            return (1, unit);
        }
    }

    for (unit_s, unit) in [(DAY_S, TimeUnit::Day), (HOUR_S, TimeUnit::Hour), (60, TimeUnit::Minute)] {
        if window_s.is_multiple_of(unit_s) {
            return (window_s / unit_s, unit);
        }
    }
    (window_s, TimeUnit::Second)
}
