//! Quotas (cluster-wide rate limits, calendar quotas and concurrency limits), and the plans and tenants that
//! override their limits.

pub(crate) mod billing_defaults;
mod limit_value;
mod threshold;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::limit_value::{OwnLimit, RateOrAmount};
use crate::amount::{Amount, Unit};
use crate::declare::{choice, section};
use crate::diagnostic::Expected;
use crate::expressions::parse_expression_name;
use crate::http::parse_header_name;
use crate::identity::parse_claim_name;
use crate::ids::{ModelName, PlanName, QuotaName, TenantId};
use crate::kind::{Boolean, DurationIn, Kind, Number, Words, map, name, short_or, text, texts};
use crate::period::{BillingAnchor, Period, PeriodKind, TimeZone};
use crate::reader::{ConfigValue, Diagnostics, Fields, nearest};
use crate::section::{OwnName, Partial, Section, one_key};
use crate::shape::Shape;
use crate::yaml::Value;

pub use self::limit_value::LimitValue;
pub use self::threshold::Threshold;
pub use crate::limit::{BadLimit, Limit};

choice! {
/// One component of a quota's key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyPart {
    /// The token's tenant claim.
    Tenant,
    /// The token's client claim, or the name of the API key or certificate. Equal names from different
    /// sources are counted separately.
    Client,
    /// The route's name.
    Route,
    /// The client's address: an IPv4 address, or the /64 of an IPv6 one.
    Address,
    /// The value of this claim, if it has exactly one.
    Claim(String) = "claim": text(parse_claim_name),
    /// The value of this header, if it occurs exactly once. The client controls it unless the gateway sets
    /// the header.
    Header(String) = "header": text(parse_header_name),
    /// The entry of `models` that serves the request. All names that match one pattern count together.
    Model,
    /// This entry of the route's `values`. It counts like a header that the client controls.
    Value(String) = "value": text(parse_expression_name),
}
}

impl KeyPart {
    const WORDS: [&'static str; 5] = ["tenant", "client", "route", "address", "model"];

    fn parse(text: &str) -> Result<Self, Expected> {
        Ok(match text {
            "tenant" => Self::Tenant,
            "client" => Self::Client,
            "route" => Self::Route,
            "address" => Self::Address,
            "model" => Self::Model,
            _ => {
                let wanted = "`tenant`, `client`, `route`, `address`, `model`, `{claim: …}`, \
                    `{header: …}` or `{value: …}`";
                return Err(Expected { expected: wanted.to_owned(), help: nearest(text, Self::WORDS) });
            }
        })
    }

    /// Whether the value is known only after authentication.
    pub fn is_authenticated(&self) -> bool {
        matches!(self, Self::Tenant | Self::Client | Self::Claim(_))
    }

    /// Whether the value is a client's name, which is unique only within an issuer, the API keys or the
    /// certificates.
    pub fn is_per_origin(&self) -> bool {
        match self {
            Self::Claim(name) => matches!(name.as_str(), "sub" | "client_id" | "azp"),
            other => *other == Self::Client,
        }
    }

    /// Whether the client can choose the value freely.
    pub fn is_client_controlled(&self) -> bool {
        matches!(self, Self::Address | Self::Header(_) | Self::Value(_))
    }

    /// `None` unless the part is one of the route's `values`.
    pub fn value_name(&self) -> Option<&str> {
        if let Self::Value(name) = self { Some(name) } else { None }
    }
}

/// What a node does when the leader has been unreachable for long and the node's lease is used up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OnQuorumLoss {
    /// Reject requests, which keeps the bound exact.
    #[default]
    Deny,
    /// Each of N nodes admits 1/N of the limit, or of what a calendar quota has left; the documented bound is
    /// wider.
    LocalShare,
}

/// The part of a soft limit after which prepaid credit pays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OverflowAfter {
    /// The included amount pays first, then the credit. The rest is overage.
    Included,
    /// The credit pays only once the overage has reached `up_to`.
    Overage,
}

/// Whether a quota rejects requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    #[default]
    Enforce,
    /// A dry run: a request over the limit is admitted and reported.
    Shadow,
}

/// How a calendar quota treats the amount that a crashed node may have spent without reporting it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum OnCrash {
    /// It counts against the limit, which is therefore never exceeded. It is not billed.
    Deduct,
    /// It can be spent again.
    Forgive,
}

/// Whether a calendar quota admits a request whose reservation exceeds what is left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Overdraft {
    /// The whole reservation must fit.
    #[default]
    None,
    /// A request is admitted while anything is unreserved, so the cluster exceeds the limit by at most one
    /// request.
    OneRequest,
}

/// The three kinds of quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum QuotaKind {
    /// A token bucket.
    Rate,
    /// An amount per period.
    Calendar(PeriodKind),
    /// A number of requests in progress.
    Concurrency,
}

impl QuotaKind {
    pub(crate) fn of(limit: LimitValue, period: Option<PeriodKind>) -> Self {
        match (limit, period) {
            (LimitValue::Rate(_), _) => Self::Rate,
            (LimitValue::Amount(_), Some(period)) => Self::Calendar(period),
            (LimitValue::Amount(_), None) => Self::Concurrency,
        }
    }
}

section! {
    /// A rate limit, calendar quota or concurrency limit, enforced across the cluster.
    stored pub struct Quota checked by check_quota {
        /// The quota's name in error responses, headers and metrics.
        name: QuotaName = OwnName(QuotaName::parse),
        /// What to count by. Each tenant, client, route, address, model, claim, header or value is counted
        /// separately; with a list, each combination is. `all` counts everything together. With a `period`,
        /// an address, a header or a value makes it a fixed window, which records no usage.
        key: Vec<KeyPart> = QuotaKey.required(),
        /// The default limit, used unless the tenant or its plan overrides it: a rate, or with `period` an
        /// amount, `unlimited` or a soft limit.
        limit: LimitValue = OwnLimit,
        /// Makes it a calendar quota, whose usage starts at 0 in each period. Weeks start on Monday. `never`
        /// is for prepaid credit.
        period: Option<PeriodKind> =
            Words(&PeriodKind::WORDS).optional("a rate limit or a concurrency limit"),
        /// The time zone in which a `day`, `week`, `month` or `year` starts.
        time_zone: TimeZone = text(TimeZone::parse).or_empty("`UTC`"),
        /// What the quota counts. Money requires a `period`.
        unit: Unit = text(Unit::parse).or("requests"),
        /// Leaves out the input tokens that a language model has read from its cache. Requires a rate limit
        /// with `unit: tokens`.
        exclude_cached: bool = Boolean.or("false"),
        /// `shadow` rejects nothing, and reports the requests that `enforce` would have rejected.
        mode: Mode = Words(&[("enforce", Mode::Enforce), ("shadow", Mode::Shadow)]).or("enforce"),
        /// Whether the amount that a crashed node may have spent counts against the limit (`deduct`), or can
        /// be spent again (`forgive`). It is never billed. `forgive` also releases the reservations of a node
        /// that has been unreachable for one to two minutes. Requires a `period`.
        on_crash: Option<OnCrash> = Words(&[("deduct", OnCrash::Deduct), ("forgive", OnCrash::Forgive)])
            .optional(
                "`forgive` with `overflow`, and with `period: never` per tenant, client or claim; \
                 otherwise `deduct`",
            ),
        /// `one-request` admits a request while any part of the limit is unreserved. The whole limit can then
        /// be used, and the cluster exceeds it by at most one request. With `none`, the whole reservation
        /// must fit. Requires a `period`.
        overdraft: Overdraft =
            Words(&[("none", Overdraft::None), ("one-request", Overdraft::OneRequest)]).or("none"),
        /// The number of past periods whose usage is kept. Requires a `period`.
        keep_periods: Option<u32> = Number(1..=400).optional(
            "with a soft limit, a currency or `notify_final`: 2 years, 13 months, 10 weeks, 62 days, 72 hours \
             or 60 minutes; otherwise 1",
        ),
        /// Percentages of the limit, or of a soft limit's included amount, at which a webhook is sent.
        /// Requires a `period`.
        notify_at: Vec<Threshold> = texts(text(Threshold::parse), 8).or_empty("none"),
        /// Sends a webhook for each usage row that becomes final. Requires a `period`.
        notify_final: bool = Boolean.or("false"),
        /// A quota with `period: never` and the same key and unit, which pays for what exceeds this one.
        /// Requires a `period`.
        overflow: Option<QuotaName> = name(QuotaName::parse).optional("requests are rejected"),
        /// When the `overflow` credit pays under a soft limit. With `included`, a key spends its included
        /// amount, then its credit, and only then has overage. With `overage`, the credit pays only beyond
        /// `up_to`.
        overflow_after: Option<OverflowAfter> =
            Words(&[("included", OverflowAfter::Included), ("overage", OverflowAfter::Overage)])
                .optional("`included`"),
        /// The quota's previous name. The quota keeps its usage, credit and history, and the limits of tenant
        /// records.
        renamed_from: Option<QuotaName> =
            name(QuotaName::parse).optional("a new name starts a new quota"),
        /// How long a request may wait for tokens, amounts or slots that another node or request holds. More
        /// than 10s requires a `period`, and serves the waiting requests of all nodes in order of arrival.
        wait: Option<Duration> = DurationIn(Duration::ZERO..=Quota::QUEUE_WAIT_MAX)
            .optional(
                "six times the leader's response time, 250ms to 2.5s; 2.5s with `period`; \
                 1s with `concurrent`; 10m for the costs of language models",
            )
            .always_stored(),
        /// What a node does when it has no tokens left and cannot reach a leader. `deny` keeps the limit
        /// exact; `local-share` admits a share of the limit on each node, and is the default with
        /// `quorum_loss`.
        on_quorum_loss: OnQuorumLoss =
            Words(&[("deny", OnQuorumLoss::Deny), ("local-share", OnQuorumLoss::LocalShare)])
                .or("deny")
                .always_stored(),
    }
}

/// Validates the keys that select the kind of quota. If the kind or the unit is unknown, it drops the limit,
/// so that the checks across sections report no follow-up errors.
fn check_quota(quota: &mut Partial<Quota>, fields: &Fields<'_>, diagnostics: &mut Diagnostics) {
    let is_amount = matches!(quota.limit, Some(LimitValue::Amount(_)));
    if is_amount && let Some(burst) = fields.get("burst") {
        burst.report_key(diagnostics, "`burst` without a rate", "a `limit` such as 100/s");
    }

    let period = fields.get("period");
    let mut is_valid = (period.is_none() || quota.period.is_some())
        && (fields.get("unit").is_none() || quota.unit.is_some());
    match (fields.get("limit"), period) {
        (Some(limit), None) if is_amount => {
            limit.report(diagnostics, "a rate such as 100/s, or an amount together with a `period`").help =
                Some(
                    "add `period: month` for a calendar quota, or write `concurrent` for a concurrency limit"
                        .into(),
                );
            is_valid = false;
        }
        (None, Some(period)) if is_amount => {
            period.report_key(diagnostics, "`period` together with `concurrent`", "only one of them");
            is_valid = false;
        }
        _ => {}
    }
    if !is_valid {
        quota.limit = None;
    }
}

impl Quota {
    /// The longest `wait` without a queue.
    pub const SHORT_WAIT_MAX: Duration = Duration::from_secs(10);
    /// The default timeout of OpenAI's and Anthropic's SDKs.
    pub const QUEUE_WAIT_MAX: Duration = Duration::from_mins(10);

    /// A quota with default settings. With an amount, it is a concurrency limit until `period` is set.
    pub fn new(name: QuotaName, key: Vec<KeyPart>, limit: impl Into<LimitValue>) -> Self {
        let partial = Partial::<Self> {
            name: Some(name),
            key: Some(key),
            limit: Some(limit.into()),
            ..Default::default()
        };
        Self::complete(partial).expect("all other keys have a default")
    }

    pub fn kind(&self) -> QuotaKind {
        QuotaKind::of(self.limit, self.period)
    }

    /// The period that contains `minute` (since the Unix epoch). `None` unless it is a calendar quota.
    pub fn period_at(&self, minute: u32, anchor: Option<BillingAnchor>) -> Option<Period> {
        Some(self.period?.at(minute, &self.time_zone, anchor))
    }

    /// Whether `limit` can override the quota's own: it is of the same kind, and an amount is valid in the
    /// quota's unit.
    pub fn accepts(&self, limit: LimitValue) -> bool {
        match (self.limit, limit) {
            (LimitValue::Rate(_), LimitValue::Rate(_)) => true,
            (LimitValue::Amount(_), LimitValue::Amount(amount)) => {
                amount.check_in(self.unit).is_ok() && (amount.included().is_none() || self.records_usage())
            }
            _ => false,
        }
    }

    /// Whether `limit` exempts a tenant from this rate limit.
    pub fn is_lifted_by(&self, limit: LimitValue) -> bool {
        self.kind() == QuotaKind::Rate && limit == Amount::Unlimited.into()
    }

    /// The name under which the cluster stores the quota's usage.
    pub fn original_name(&self) -> &QuotaName {
        self.renamed_from.as_ref().unwrap_or(&self.name)
    }

    /// Whether it is a calendar quota whose keys a client can invent. It only counts in the current period.
    pub fn is_fixed_window(&self) -> bool {
        self.period.is_some() && self.key.iter().any(KeyPart::is_client_controlled)
    }

    /// The past periods whose usage is kept. A soft limit that the configuration does not have can raise
    /// that number in the ledger.
    pub fn kept_periods(&self) -> u32 {
        self.keep_periods.unwrap_or(1)
    }

    /// Whether `on_crash` is `forgive`. A stored revision omits that value for prepaid credit.
    pub fn forgives_crashes(&self) -> bool {
        match self.on_crash {
            Some(on_crash) => on_crash == OnCrash::Forgive,
            None => self.is_customer_balance(),
        }
    }

    /// Whether each customer has its own amount that never renews, as opposed to a stock that all share.
    fn is_customer_balance(&self) -> bool {
        self.period == Some(PeriodKind::Never) && self.key.iter().any(KeyPart::is_authenticated)
    }

    pub fn has_overdraft(&self) -> bool {
        self.overdraft == Overdraft::OneRequest
    }

    /// How much must be left to admit a request that reserves `amount`. Both are scaled as by
    /// [`Unit::scale`].
    pub fn required_for(&self, amount: u64) -> u64 {
        if self.has_overdraft() { amount.min(1) } else { amount }
    }

    /// Whether it is a calendar quota with usage rows, grants and webhooks.
    pub fn records_usage(&self) -> bool {
        self.period.is_some() && !self.is_fixed_window()
    }

    /// Whether the quota is charged before authentication, because its key does not depend on the credential
    /// or the body.
    pub fn is_pre_auth(&self) -> bool {
        !self.key.iter().any(|part| part.is_authenticated()) && !self.is_per_model()
    }

    /// Whether the `overflow` credit pays for usage that would otherwise be overage.
    pub fn spends_credit_before_overage(&self) -> bool {
        self.overflow_after == Some(OverflowAfter::Included) && self.mode == Mode::Enforce
    }

    pub fn is_per_model(&self) -> bool {
        self.key.contains(&KeyPart::Model)
    }

    /// Whether each client has exactly one bucket or account, so that an API key can have its own limit.
    pub fn is_per_client(&self) -> bool {
        matches!(self.key[..], [KeyPart::Client] | [KeyPart::Tenant, KeyPart::Client])
    }
}

section! {
    /// A named set of limits for a group of tenants.
    stored pub struct Plan {
        /// The name that tenants refer to.
        name: PlanName = OwnName(PlanName::parse),
        /// Overrides of quota limits. Each quota's key must include `tenant`. `unlimited` also lifts a rate
        /// limit.
        limits: BTreeMap<QuotaName, LimitValue> =
            map(QuotaName::parse, RateOrAmount, 1_000).or_empty("none").always_stored(),
        /// The models that its tenants may call on metered routes.
        models: Option<Vec<ModelName>> = texts(name(ModelName::parse), 1_000).optional("all"),
        /// The plan's previous name. The plan keeps its tenants, their scheduled changes and their usage.
        renamed_from: Option<PlanName> =
            name(PlanName::parse).optional("a new name starts a new plan").since(12),
    }
}

impl Plan {
    /// The name by which tenant records, limits and accounts refer to the plan.
    pub fn original_name(&self) -> &PlanName {
        self.renamed_from.as_ref().unwrap_or(&self.name)
    }
}

section! {
    /// A tenant with a plan or its own limits. Other tenants need no entry.
    stored pub struct Tenant {
        /// The tenant ID, as in its tokens.
        id: TenantId = OwnName(TenantId::parse),
        /// The tenant's plan.
        plan: Option<PlanName> =
            name(|plan| PlanName::parse(&plan.to_ascii_lowercase())).optional("none").always_stored(),
        /// The tenant's own limits. They take precedence over its plan's.
        limits: BTreeMap<QuotaName, LimitValue> =
            map(QuotaName::parse, RateOrAmount, 1_000).or_empty("none").always_stored(),
        /// A date or time at which one of the tenant's billing periods starts. Its quotas with
        /// `period: month` or `year` start on that day, or on the last day of a shorter month. A date means
        /// midnight in the quota's time zone. A time such as `2026-01-31T14:30Z` recurs in UTC.
        billing_anchor: Option<BillingAnchor> =
            text(BillingAnchor::parse).optional("months start on the 1st"),
    }
}

/// One part, a list of parts, or `all`, which is stored as an empty list.
struct QuotaKey;

impl Kind for QuotaKey {
    type Value = Vec<KeyPart>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Vec<KeyPart>> {
        let diagnostics_before = diagnostics.list.len();
        let mut key = match value.value() {
            Value::List(list) if list.is_empty() => {
                value.report(diagnostics, "at least one key component").help =
                    Some("write `key: all` for one bucket that counts everything".into());
                return None;
            }
            Value::List(_) => {
                let mut key: Vec<KeyPart> = Vec::new();
                for item in value.items(diagnostics, PARTS_MAX) {
                    let Some(part) = part().read(&item, diagnostics) else { continue };
                    if key.contains(&part) {
                        item.report(diagnostics, "distinct key components");
                    } else {
                        key.push(part);
                    }
                }
                key
            }
            Value::Text(text) if text.eq_ignore_ascii_case("all") => Vec::new(),
            _ => vec![part().read(value, diagnostics)?],
        };

        key.sort_unstable();
        let is_valid = diagnostics.list.len() == diagnostics_before;
        is_valid.then_some(key)
    }

    fn shape(&self) -> Shape {
        let item = Box::new(part().shape());
        Shape::Either(vec![
            Shape::Words(vec!["all"]),
            part().shape(),
            Shape::List { item, len: (1, PARTS_MAX), or_text: false },
        ])
    }
}

const PARTS_MAX: usize = 6;

/// A word, `{claim: …}`, `{header: …}` or `{value: …}`.
pub(crate) fn part() -> impl Kind<Value = KeyPart> {
    short_or(text(KeyPart::parse).like("^(tenant|client|route|address|model)$"), one_key())
}
