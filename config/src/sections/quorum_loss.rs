//! `quorum_loss`: one setting by which all routes and quotas fail open.
//!
//! Like `route_defaults`, it is copied into the routes and quotas when a file is parsed, so everything else
//! sees effective values.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::access::Access;
use crate::configuration::{GatewayConfiguration, PartialConfiguration};
use crate::declare::section;
use crate::findings::{Findings, ValuePath};
use crate::kind::{DurationIn, Kind, Words};
use crate::period::PeriodKind;
use crate::quota::{Mode, OnQuorumLoss, Quota};
use crate::route::Route;
use crate::yaml::{Node, Value};

section! {
    /// How nodes behave while they cannot reach a majority of the voters.
    stored pub struct QuorumLoss {
        /// How long a node without a quorum keeps serving from its last state. It may accept revoked
        /// credentials meanwhile, and admits its share of each quota. A route's `serve_stale_for` and a
        /// quota's `on_quorum_loss` override it. `0s` fails closed.
        serve_for: Duration = DurationIn(Duration::ZERO..=QuorumLoss::SERVE_FOR_MAX).required(),
        /// How much such a node admits of each rate limit, quota per minute or hour, and concurrency limit.
        /// With `share`, one of three nodes admits a third, and returns 503 beyond it. With `whole`, it
        /// admits the whole limit, and returns 429 beyond it, so each node that is cut off can admit the
        /// limit once more. Longer periods and money always use shares.
        rate_limits: RateLimits =
            Words(&[("share", RateLimits::Share), ("whole", RateLimits::Whole)]).or("share"),
    }
}

/// The fraction of a short-term limit that a node without a quorum admits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RateLimits {
    /// 1/N on each of N nodes.
    #[default]
    Share,
    Whole,
}

impl RateLimits {
    /// What a limit is divided by on each of `nodes` nodes. At least 1.
    pub fn divisor(self, nodes: u64) -> u64 {
        match self {
            Self::Share => nodes.max(1),
            Self::Whole => 1,
        }
    }
}

impl QuorumLoss {
    /// Also the maximum of a route's `serve_stale_for`.
    pub const SERVE_FOR_MAX: Duration = Duration::from_hours(24);
}

/// What a whole configuration allows a node without a quorum. Times count from the expiry of the node's view
/// lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OutagePolicy {
    /// The longest of `quorum_loss.serve_for` and the routes' `serve_stale_for`.
    pub grace: Duration,
    /// Whether `quorum_loss.serve_for` is above zero. Only then do local shares start full, and end with
    /// `grace`.
    pub has_setting: bool,
    /// Whether any route or quota fails open.
    pub fails_open: bool,
    pub rate_limits: RateLimits,
}

impl Quota {
    /// Whether its default limit causes 503 without a quorum.
    pub(crate) fn fails_closed(&self) -> bool {
        let is_unlimited = self.limit.amount().is_some_and(|amount| amount.finite().is_none());
        self.on_quorum_loss == OnQuorumLoss::Deny && self.mode == Mode::Enforce && !is_unlimited
    }
}

impl GatewayConfiguration {
    /// `quorum_loss.serve_for`, or zero.
    pub fn serve_for(&self) -> Duration {
        self.quorum_loss.as_ref().map_or(Duration::ZERO, |setting| setting.serve_for)
    }

    /// `quorum_loss.rate_limits`. It also applies to quotas with their own `on_quorum_loss: local-share`.
    pub fn outage_rate_limits(&self) -> RateLimits {
        self.quorum_loss.as_ref().map_or(RateLimits::Share, |setting| setting.rate_limits)
    }

    /// The routes that return 503 without a quorum, because of their credentials or a quota's default limit.
    pub fn routes_failing_closed(&self) -> impl Iterator<Item = Cow<'_, Route>> {
        let closed = BTreeSet::from_iter(
            self.quotas.iter().filter(|quota| quota.fails_closed()).map(|quota| &quota.name),
        );
        self.all_routes().filter(move |route| {
            route.access.credentials().is_some_and(|access| access.serve_stale_for.is_zero())
                || route.charges.iter().any(|charge| closed.contains(&charge.quota))
        })
    }

    pub fn outage_policy(&self) -> OutagePolicy {
        let of_routes = self.routes.iter().map(|route| route.access.serve_stale_for());
        let grace = of_routes.fold(self.serve_for(), Duration::max);
        let has_local_shares =
            self.quotas.iter().any(|quota| quota.on_quorum_loss == OnQuorumLoss::LocalShare);
        OutagePolicy {
            grace,
            has_setting: !self.serve_for().is_zero(),
            fails_open: has_local_shares || !grace.is_zero(),
            rate_limits: self.outage_rate_limits(),
        }
    }
}

/// Copies the setting into the routes and quotas of a file that have no value of their own.
pub(crate) fn apply(configuration: &mut PartialConfiguration, file: &Node, findings: &mut Findings<'_>) {
    let Some(serve_for) = configuration.quorum_loss.as_ref().and_then(|setting| setting.serve_for) else {
        return;
    };
    if serve_for.is_zero() {
        return;
    }

    for quota in &mut configuration.quotas {
        if let (Some(name), Some(Some(PeriodKind::Never)), None) =
            (&quota.name, quota.period, quota.on_quorum_loss)
        {
            findings.warning(
                &ValuePath::section("quotas").key(name.as_str()),
                "With `quorum_loss`, a node that is cut off can spend a share of this credit a second time.",
                "add `on_quorum_loss: deny` to prevent that, or `on_quorum_loss: local-share` to accept it",
            );
        }
        quota.on_quorum_loss.get_or_insert(OnQuorumLoss::LocalShare);
    }

    // A parsed `access` already has its defaults, so only the file shows whether `0s` was written.
    let Some(Value::List(written)) = file.get("routes").map(|routes| &routes.value) else { return };
    for (route, written) in configuration.routes.iter_mut().zip(written) {
        let own = written.get("access").and_then(|access| access.get("serve_stale_for"));
        if let (Some(Access::Credential(access)), None) = (&mut route.access, own) {
            access.serve_stale_for = serve_for;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{export, gateway};

    const ROUTES_AND_QUOTAS: &str = "
quotas:
  credit: {key: tenant, limit: 0, period: never, on_quorum_loss: deny}
  monthly: {key: tenant, limit: 1000, period: month}
routes:
  - {name: usual, match: {path: /a}, respond: {status: 200}, access: {api_keys: true}, quotas: [monthly]}
  - {name: closed, match: {path: /b}, respond: {status: 200}, access: {api_keys: true, serve_stale_for: 0s}}
  - {name: longer, match: {path: /c}, respond: {status: 200}, access: {api_keys: true, serve_stale_for: 2h}}
";

    fn parse(setting: &str) -> GatewayConfiguration {
        gateway::parse(&format!("{setting}{ROUTES_AND_QUOTAS}")).expect("it is valid").value
    }

    fn effective(configuration: &GatewayConfiguration) -> (Vec<u64>, Vec<OnQuorumLoss>) {
        let routes = configuration.routes.iter().map(|route| route.access.serve_stale_for().as_secs());
        (routes.collect(), configuration.quotas.iter().map(|quota| quota.on_quorum_loss).collect())
    }

    #[test]
    fn routes_and_quotas_inherit_the_setting_unless_they_have_their_own() {
        let open = parse("quorum_loss: {serve_for: 1h}");
        assert_eq!(
            effective(&open),
            (vec![3600, 0, 7200], vec![OnQuorumLoss::Deny, OnQuorumLoss::LocalShare])
        );
        assert_eq!(open.outage_policy().grace.as_secs(), 7200);
        assert_eq!(Vec::from_iter(open.routes_failing_closed().map(|it| it.name.to_string())), ["closed"]);

        for setting in ["", "quorum_loss: {serve_for: 0s}"] {
            assert_eq!(effective(&parse(setting)), (vec![0, 0, 7200], vec![OnQuorumLoss::Deny; 2]));
        }
    }

    #[test]
    fn shares_are_the_default_and_are_not_stored() {
        for setting in ["quorum_loss: {serve_for: 1h}", "quorum_loss: {serve_for: 1h, rate_limits: share}"] {
            let open = parse(setting);
            let stored = serde_json::to_string(&open.quorum_loss).expect("plain data");

            assert_eq!(stored, r#"{"serve_for":{"secs":3600,"nanos":0}}"#);
            assert_eq!(open.outage_policy().rate_limits.divisor(3), 3);
        }
    }

    #[test]
    fn whole_limits_are_exported() {
        let whole = parse("quorum_loss: {serve_for: 1h, rate_limits: whole}");

        assert_eq!(whole.outage_policy().rate_limits.divisor(3), 1);
        assert_eq!(gateway::parse(&export::to_yaml(&whole)).expect("it is valid").value, whole);
    }

    #[test]
    fn credit_that_inherits_the_setting_causes_a_warning_and_its_export_does_not() {
        let text = format!("quorum_loss: {{serve_for: 1h}}{ROUTES_AND_QUOTAS}")
            .replace(", on_quorum_loss: deny", "");
        let warns = |text: &str| {
            format!("{:?}", gateway::parse(text).expect("it is valid").warnings).contains("a second time")
        };

        assert!(warns(&text));
        assert!(!warns(&export::to_yaml(&gateway::parse(&text).expect("it is valid").value)));
    }

    #[test]
    fn an_export_keeps_the_exceptions_and_omits_what_is_inherited() {
        let open = parse("quorum_loss: {serve_for: 1h}");
        let yaml = export::to_yaml(&open);
        assert_eq!(gateway::parse(&yaml).expect("it is valid").value, open);

        let without_setting = yaml.replace("quorum_loss: {serve_for: 1h}", "");
        assert_eq!(gateway::parse(&without_setting).expect("it is valid").value, parse(""));
    }
}
