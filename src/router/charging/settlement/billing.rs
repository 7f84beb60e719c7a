//! Decides how much of a reservation is used, lost or refunded. Pure.
//!
//! Used and lost amounts both count against the limit, but only used ones are billed. A cost that the
//! upstream may have incurred without reporting it is lost, so neither the budget nor the bill is ever too
//! high. A loss that the client has not caused is then waived: see [`super::waiver`].
//!
//! The exception is a stream that its client cancels, or causes to fail, after it has received data. The cost
//! trailer then never arrives, so the reservation is billed. Otherwise every stream could be had for free.

use std::cell::Cell;
use std::time::Duration;

use config::amount::{BadAmount, Unit};
use config::cost::StatusPattern;
use config::ids::QuotaName;
use http::{HeaderMap, HeaderName, StatusCode};
use message::grpc;
use message::request_id::RequestId;
use quota::cost::Measurement;
use tokio::time::Instant;

use crate::charging::charges::{CostRule, CostSource};

/// A thread logs at most one invalid cost in this time. The metric counts all of them.
const LOG_INTERVAL: Duration = Duration::from_secs(1);
/// How much of an invalid header value is logged.
const LOGGED_CHARS_MAX: usize = 40;

/// What became of an admitted request, up to its response head.
#[derive(Clone, Copy, Debug)]
pub enum Delivery<'h> {
    /// No upstream has received it.
    NotSent,
    /// The upstream, or the route itself, has responded.
    Responded { status: StatusCode, headers: &'h HeaderMap },
    /// It was sent, but the upstream failed or timed out. The gateway's error has this status.
    Failed(StatusCode),
    /// It was sent, and then the client disconnected or caused it to fail. The upstream may have acted on it,
    /// even if its body is incomplete.
    Abandoned,
}

/// What a response body has reported.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Evidence<'e> {
    pub(super) trailers: Option<&'e HeaderMap>,
    pub(super) measurement: Option<&'e Measurement>,
    /// Whether a cost that is not reported is 0; see [`is_cost_optional`].
    pub(super) is_cost_optional: bool,
    /// See [`Transfer::is_interrupted_after_data`](super::Transfer::is_interrupted_after_data).
    pub(super) is_interrupted_after_data: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Stage<'s> {
    Head { delivery: Delivery<'s>, refunded: &'s [StatusPattern] },
    End(Evidence<'s>),
}

/// How a reservation was settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettlementOutcome {
    Charged,
    /// The request was never sent, its status is in `refund_on`, or its response has no cost and needs none.
    Refunded,
    /// The cost was not reported, or only in part.
    CostMissing,
    /// The cost header is not a valid amount.
    CostInvalid,
}

/// The settlement of one reservation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bill {
    pub used: u64,
    pub lost: u64,
    /// The part of `lost` that does not count against the limit.
    pub waived: u64,
    pub outcome: SettlementOutcome,
}

impl Bill {
    pub(super) const REFUND: Self =
        Self { used: 0, lost: 0, waived: 0, outcome: SettlementOutcome::Refunded };

    pub(super) fn charged(used: u64) -> Self {
        Self { used, lost: 0, waived: 0, outcome: SettlementOutcome::Charged }
    }

    pub(super) fn unknown(reserved: u64, outcome: SettlementOutcome) -> Self {
        Self { used: 0, lost: reserved, waived: 0, outcome }
    }

    /// What counts against the limit.
    pub(super) fn spent(self) -> u64 {
        self.used.saturating_add(self.lost - self.waived)
    }

    /// `None`: the cost is not known at this stage, or is a concurrency slot.
    pub(super) fn of(cost: &CostRule, reserved: u64, stage: Stage<'_>) -> Result<Option<Self>, InvalidCost> {
        match stage {
            Stage::Head { delivery, refunded } => Self::at_head(cost, reserved, delivery, refunded),
            Stage::End(evidence) => Self::at_end(cost, reserved, evidence),
        }
    }

    /// The bill when the response head arrives, or the request fails without one.
    fn at_head(
        cost: &CostRule,
        reserved: u64,
        delivery: Delivery<'_>,
        refunded: &[StatusPattern],
    ) -> Result<Option<Self>, InvalidCost> {
        if matches!(cost.source, CostSource::Slot) {
            return Ok(None);
        }
        if is_refunded(cost, delivery, refunded) {
            return Ok(Some(Self::REFUND));
        }

        let missing = Self::unknown(reserved, SettlementOutcome::CostMissing);
        let bill = match (&cost.source, delivery) {
            (CostSource::Fixed(_), _) => Some(Self::charged(reserved)),
            // Without the header, the cost may still come in a trailer.
            (CostSource::Header { name, .. }, Delivery::Responded { headers, .. }) => {
                reported(headers, name, cost.unit)?.map(Self::charged)
            }
            // The meter has yet to read the body.
            (CostSource::Meter, Delivery::Responded { .. }) => None,
            // There is no response that could report the late cost.
            _ => Some(missing),
        };
        Ok(bill)
    }

    /// The bill at the end of the response body, which is the last chance to report a cost.
    fn at_end(cost: &CostRule, reserved: u64, evidence: Evidence<'_>) -> Result<Option<Self>, InvalidCost> {
        let missing = Self::unknown(reserved, SettlementOutcome::CostMissing);
        let bill = match &cost.source {
            CostSource::Slot => return Ok(None),
            CostSource::Fixed(_) => Self::charged(reserved),
            CostSource::Header { name, .. } => match evidence.trailers {
                Some(trailers) => reported(trailers, name, cost.unit)?.map_or(missing, Self::charged),
                None => missing,
            },
            CostSource::Meter => match evidence.measurement {
                Some(measurement) => Self::measured(cost, reserved, measurement),
                None => missing,
            },
        };

        if bill == missing && evidence.is_cost_optional {
            return Ok(Some(Self::REFUND));
        }

        // A meter has seen what was delivered, and its reservation is a model's worst case.
        let awaits_trailer = bill == missing && matches!(cost.source, CostSource::Header { .. });
        if awaits_trailer && evidence.is_interrupted_after_data {
            return Ok(Some(Self::charged(reserved)));
        }
        Ok(Some(bill))
    }

    /// Bills what the meter has measured. If 100 tokens were reserved and the stream breaks after reporting
    /// 30, then 30 are used and up to 70 are lost.
    fn measured(cost: &CostRule, reserved: u64, measurement: &Measurement) -> Self {
        let Some(used) = cost.measured(measurement) else {
            return Self::unknown(reserved, SettlementOutcome::CostMissing);
        };
        let used = used.min(Unit::SCALED_MAX);
        let assumed = measurement.assumed_cost.in_unit(cost.unit).unwrap_or(0).min(Unit::SCALED_MAX);
        if measurement.is_complete {
            return Self { lost: assumed, ..Self::charged(used) };
        }

        let unused = reserved.saturating_sub(used);
        let lost = match measurement.lost_max.and_then(|lost| lost.in_unit(cost.unit)) {
            Some(lost_max) => unused.min(lost_max.saturating_add(assumed)),
            None => unused,
        };
        Self { used, lost: lost.max(assumed), waived: 0, outcome: SettlementOutcome::CostMissing }
    }
}

/// Whether a response with this status is free unless it reports a cost. Frameworks send redirects and client
/// errors before the code that computes a cost has run. For a meter, `refund_on` alone decides about client
/// errors.
pub(super) fn is_cost_optional(status: StatusCode, is_metered: bool) -> bool {
    /// The client may have cancelled after the work was done.
    const CANCELLED: u16 = 499;
    status.is_redirection() || (status.is_client_error() && status != CANCELLED && !is_metered)
}

/// Whether the request is free, because it was never sent or its status matches the route's `refund_on`.
fn is_refunded(cost: &CostRule, delivery: Delivery<'_>, refunded: &[StatusPattern]) -> bool {
    let status = match delivery {
        Delivery::NotSent => return true,
        _ if refunded.is_empty() => return false,
        Delivery::Responded { status, headers } => grpc::equivalent_status(headers).unwrap_or(status),
        // Only the upstream can say that a late cost was not incurred.
        Delivery::Failed(status) if !cost.is_late() => status,
        Delivery::Failed(_) | Delivery::Abandoned => return false,
    };
    refunded.iter().any(|pattern| pattern.matches(status.as_u16()))
}

/// The cost in a header or trailer. `None`: there is no such field.
fn reported(fields: &HeaderMap, name: &HeaderName, unit: Unit) -> Result<Option<u64>, InvalidCost> {
    let mut values = fields.get_all(name).iter();
    let Some(value) = values.next() else { return Ok(None) };

    let text = String::from_utf8_lossy(value.as_bytes());
    let invalid = |reason| InvalidCost {
        header: name.clone(),
        value: text.chars().take(LOGGED_CHARS_MAX).collect(),
        reason,
    };

    if values.any(|other| other != value) {
        return Err(invalid(InvalidReason::Conflicting));
    }
    unit.parse_rounded(&text).map(Some).map_err(|error| invalid(error.into()))
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the upstream's {header} header is {value:?}, but {reason}")]
pub(super) struct InvalidCost {
    header: HeaderName,
    value: String,
    reason: InvalidReason,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum InvalidReason {
    #[error(transparent)]
    Amount(#[from] BadAmount),
    #[error("it is repeated with another value")]
    Conflicting,
}

impl InvalidCost {
    pub(super) fn log(&self, request: RequestId, quota: &QuotaName) {
        thread_local! {
            static LOGGED_AT: Cell<Option<Instant>> = const { Cell::new(None) };
        }

        let now = Instant::now();
        if LOGGED_AT.get().is_none_or(|logged_at| now - logged_at >= LOG_INTERVAL) {
            LOGGED_AT.set(Some(now));
            tracing::warn!(
                id = %request,
                %quota,
                "invalid cost: {self}; the reservation counts as lost and is not billed"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use quota::cost::Cost;

    use super::SettlementOutcome::{Charged, CostMissing, Refunded};
    use super::*;

    const RESERVED: u64 = 100;
    const SERVER_ERRORS: &[StatusPattern] = &[StatusPattern::Class(5)];

    fn rule(source: CostSource, unit: &str) -> CostRule {
        let quota = QuotaName::parse("q").expect("a name");
        CostRule {
            quota,
            unit: Unit::parse(unit).expect("a unit"),
            source,
            excludes_cached: false,
            counts_free_tokens: false,
        }
    }

    fn by_header(unit: &str) -> CostRule {
        rule(CostSource::Header { reservation: RESERVED, name: HeaderName::from_static("x-cost") }, unit)
    }

    fn fields(name: &'static str, values: &[&str]) -> HeaderMap {
        values.iter().map(|value| (HeaderName::from_static(name), value.parse().expect("a value"))).collect()
    }

    fn responded(status: u16, headers: &HeaderMap) -> Delivery<'_> {
        Delivery::Responded { status: StatusCode::from_u16(status).expect("a status"), headers }
    }

    fn head(delivery: Delivery<'_>) -> Stage<'_> {
        Stage::Head { delivery, refunded: SERVER_ERRORS }
    }

    fn bill(rule: &CostRule, stage: Stage<'_>) -> Option<(u64, u64, SettlementOutcome)> {
        Bill::of(rule, RESERVED, stage)
            .expect("a valid cost")
            .map(|bill| (bill.used, bill.lost, bill.outcome))
    }

    #[test]
    fn each_delivery_settles_fixed_and_late_costs() {
        let none = HeaderMap::new();
        let seven = fields("x-cost", &["7"]);
        let overrun = fields("x-cost", &["250"]);
        let unavailable = fields("grpc-status", &["14"]);
        let not_found = fields("grpc-status", &["5"]);
        let full = Some((RESERVED, 0, Charged));
        let refund = Some((0, 0, Refunded));
        let lost = Some((0, RESERVED, CostMissing));

        for (delivery, fixed, late) in [
            (Delivery::NotSent, refund, refund),
            (responded(200, &seven), full, Some((7, 0, Charged))),
            (responded(404, &overrun), full, Some((250, 0, Charged))),
            (responded(200, &none), full, None),
            (responded(503, &seven), refund, refund),
            (responded(200, &unavailable), refund, refund),
            (responded(200, &not_found), full, None),
            (Delivery::Failed(StatusCode::GATEWAY_TIMEOUT), refund, lost),
            (Delivery::Abandoned, full, lost),
        ] {
            assert_eq!(
                bill(&rule(CostSource::Fixed(RESERVED), "requests"), head(delivery)),
                fixed,
                "{delivery:?}"
            );
            assert_eq!(bill(&by_header("requests"), head(delivery)), late, "{delivery:?}");
            assert_eq!(bill(&rule(CostSource::Slot, "requests"), head(delivery)), None, "{delivery:?}");
        }
    }

    #[test]
    fn a_cancelled_stream_is_billed_its_reservation_unless_more_is_known() {
        let cancelled = Evidence { is_interrupted_after_data: true, ..Evidence::default() };
        let seven = fields("x-cost", &["7"]);
        let deadline_exceeded = fields("grpc-status", &["4"]);

        for (evidence, expected) in [
            (cancelled, (RESERVED, 0, Charged)),
            (Evidence { trailers: Some(&deadline_exceeded), ..cancelled }, (RESERVED, 0, Charged)),
            (Evidence { trailers: Some(&seven), ..cancelled }, (7, 0, Charged)),
            (Evidence { is_cost_optional: true, ..cancelled }, (0, 0, Refunded)),
        ] {
            assert_eq!(bill(&by_header("requests"), Stage::End(evidence)), Some(expected), "{evidence:?}");
        }

        let metered = bill(&rule(CostSource::Meter, "tokens"), Stage::End(cancelled));
        assert_eq!(metered, Some((0, RESERVED, CostMissing)));
    }

    #[test]
    fn an_incomplete_measurement_is_billed_and_the_rest_of_the_reservation_is_lost() {
        for (tokens, is_complete, expected) in [
            (Some(30), true, (30, 0, Charged)),
            (Some(30), false, (30, 70, CostMissing)),
            (Some(130), false, (130, 0, CostMissing)),
            (Some(u64::MAX), true, (Unit::SCALED_MAX, 0, Charged)),
            (None, true, (0, RESERVED, CostMissing)),
        ] {
            let measurement = Measurement {
                cost: Cost { tokens, ..Cost::default() },
                is_complete,
                ..Measurement::default()
            };
            let end = Stage::End(Evidence { measurement: Some(&measurement), ..Evidence::default() });
            assert_eq!(bill(&rule(CostSource::Meter, "tokens"), end), Some(expected));
        }
    }

    #[test]
    fn no_more_is_lost_than_the_meter_leaves_unknown() {
        let tokens = |tokens| Cost { tokens: Some(tokens), money: None };
        for (unknown, lost) in [(0, 0), (5, 5), (500, 70)] {
            let measurement =
                Measurement { cost: tokens(30), lost_max: Some(tokens(unknown)), ..Measurement::default() };
            let end = Stage::End(Evidence { measurement: Some(&measurement), ..Evidence::default() });
            assert_eq!(bill(&rule(CostSource::Meter, "tokens"), end), Some((30, lost, CostMissing)));
        }
    }

    #[test]
    fn free_tokens_count_only_in_a_rate_limit() {
        let quotas = "quotas: {budget: {key: all, unit: tokens, limit: 900, period: day}, \
                      rate: {key: all, unit: tokens, limit: 900/min}}\nroutes: []";
        let configuration = config::gateway::parse(quotas).expect("it is valid").value;
        let cost = Cost { tokens: Some(0), money: None };
        let measurement = Measurement { cost, is_complete: true, free_tokens: 30, ..Measurement::default() };

        for (name, used) in [("budget", 0), ("rate", 30)] {
            let quota = configuration.quota(name).expect("it is defined");
            let rule = CostRule::compile(quota, &config::cost::Cost::Metered).expect("a valid cost");
            assert_eq!(Bill::measured(&rule, RESERVED, &measurement), Bill::charged(used), "{name}");
        }
    }

    #[test]
    fn an_assumed_cost_is_lost_and_not_billed() {
        let money = |money| Cost { tokens: None, money: Some(money) };
        for (assumed, is_complete, lost) in
            [(20, true, 20), (500, true, 500), (20, false, 25), (500, false, 500)]
        {
            let measurement = Measurement {
                cost: money(30),
                assumed_cost: money(assumed),
                lost_max: Some(money(5)),
                is_complete,
                ..Measurement::default()
            };
            let bill = Bill::measured(&rule(CostSource::Meter, "USD"), RESERVED, &measurement);
            assert_eq!((bill.used, bill.lost, bill.waived), (30, lost, 0), "{measurement:?}");
        }
    }

    #[test]
    fn a_cost_header_is_read_in_the_unit_of_its_quota() {
        let cents = fields("x-cost", &["0.05000000000000001"; 2]);
        assert_eq!(bill(&by_header("USD"), head(responded(200, &cents))), Some((50_000_000, 0, Charged)));
        for (values, reason) in [
            (["abc"].as_slice(), "not a number"),
            (&[""], "not a number"),
            (&["-1"], "negative"),
            (&["99999999999999999999999"], "larger than"),
            (&["1", "2"], "repeated"),
        ] {
            let headers = fields("x-cost", values);
            let error =
                Bill::of(&by_header("requests"), RESERVED, head(responded(200, &headers))).expect_err(reason);
            let message = error.to_string();
            assert!(message.contains(reason) && message.contains("x-cost"), "{message}");
        }
    }
}
