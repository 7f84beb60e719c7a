//! Service level objectives (SLOs) of a route.

use std::time::Duration;

use crate::declare::section;
use crate::kind::{Kind, text, timeout};
use crate::reader::Expected;
use crate::section::section;
use crate::units::Percentage;

section! {
    /// The availability and latency SLOs of a route.
    stored pub struct Objectives {
        /// Target percentage of requests that get no 5xx response, from the upstream or from the gateway.
        availability: Option<Percentage> = text(parse_target).optional("none"),
        /// Target for the time to the response headers. Requests with a 5xx response are not counted.
        latency: Option<LatencyObjective> = section().optional("none"),
    }
}

section! {
    /// A latency SLO.
    stored pub struct LatencyObjective {
        /// Time from the arrival of a request to its response headers.
        within as "threshold": Duration = timeout().required(),
        /// Target percentage of responses within `threshold`.
        share as "target": Percentage = text(parse_target).required(),
    }
}

impl Objectives {
    /// The availability target and the latency target.
    pub fn shares(&self) -> [Option<Percentage>; 2] {
        [self.availability, self.latency.as_ref().map(|latency| latency.share)]
    }
}

/// 100% is rejected: it leaves no error budget, so every single failure would raise an alert.
fn parse_target(text: &str) -> Result<Percentage, Expected> {
    let fits = |share: &Percentage| (Percentage::WHOLE / 2..Percentage::WHOLE).contains(&u32::from(*share));
    Percentage::parse(text)
        .ok()
        .filter(fits)
        .ok_or_else(|| "a percentage from 50% to less than 100%, such as 99.9%".into())
}
