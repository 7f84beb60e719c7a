//! Matches a request with a node's route table, and describes what the matching route does with it.

use std::collections::BTreeMap;
use std::net::IpAddr;

use config::action::NewPath;
use config::amount::Unit;
use config::cost::{ComputedCost, Cost, LateCost, Settle};
use config::gateway::GatewayConfiguration;
use config::ip_restriction::IpRestriction;
use config::period::PeriodKind;
use config::profile::Profile;
use config::quota::{Mode, Quota, QuotaKind};
use config::route::{Accept, Route};
use message::paths;
use message::received::Received;
use message::rejection::Rejection;
use router::matching::ambiguous_paths::Ambiguity;
use router::matching::explain::Why;
use router::policy::ip_restriction::IpRule;
use router::{MatchInput, Table};

use super::explanation::{Explanation, OtherRoute};
use super::{cache, models};

pub(super) fn explain(
    document: &GatewayConfiguration,
    received: &Received,
    claims: &BTreeMap<String, Vec<String>>,
) -> Explanation {
    let table =
        Table::with_listeners(&document.listeners, document.routes.iter().map(|route| (route, route)))
            .with_variants(document, |route| route);
    let input = MatchInput::of(received);
    // A better protected route may take the request, because of another reading of it.
    let protected = match table.explain_ambiguity(&input, received.spelled(), claims, |route| route) {
        Ok(protected) => protected,
        Err(ambiguity) => {
            return Explanation { summary: describe_ambiguity(ambiguity), ..Explanation::default() };
        }
    };

    let mut explained = table.explain(&input, claims);
    if let Some(entry) = protected {
        explained.winner = Ok(entry);
        explained.others.clear();
    }

    let (winner, summary) = match &explained.winner {
        Ok(entry) => {
            let name = entry.name().as_str();
            let path = &entry.matches().path;
            let mut summary = format!("{name} matches, by {} {}", path.kind(), path.text());
            if protected.is_some() {
                summary += " (in another reading of the request)";
            }
            (Some(name), summary)
        }
        Err(none) => {
            let instead = match none.allowed.as_slice() {
                [] => String::new(),
                methods => format!("; one would match with {}", methods.join(", ")),
            };
            (None, format!("No route matches{instead}"))
        }
    };

    let others = explained.others.iter().map(|(entry, reason)| {
        let reason = match reason {
            Why::Unmet(unmet) => unmet.describe(entry, &input, claims),
            Why::Lost(preference) => {
                format!("{} takes precedence: {preference}", winner.unwrap_or_default())
            }
        };
        OtherRoute { route: entry.name().to_string(), reason }
    });

    let mut explanation = Explanation {
        route: winner.map(str::to_owned),
        summary,
        others: others.collect(),
        ..Explanation::default()
    };
    if let Ok(entry) = &explained.winner {
        add_effects(&mut explanation, document, entry.value(), received);
    }
    explanation
}

fn describe_ambiguity(ambiguity: Ambiguity<'_, &Route>) -> String {
    match ambiguity {
        Ambiguity::Another(entry, path) => {
            format!(
                "Rejected with 400: an upstream could interpret the path as {path}, which matches {}",
                entry.name()
            )
        }
        Ambiguity::Variant { matched, protected, needed } => format!(
            "Rejected with 400: an upstream could interpret the path as {}, which {} protects. If the \
             upstream distinguishes these paths, add `{}` to the `accept` of {}",
            protected.matches().path.text(),
            protected.name(),
            needed.as_str(),
            matched.name()
        ),
        Ambiguity::Parameters(protected) => format!(
            "Rejected with 400: an upstream could read the `;` as a part of its segment, and {} protects that \
             path",
            protected.name()
        ),
        Ambiguity::Override(protected) => format!(
            "Rejected with 400: with the method of its override, the request belongs to {}",
            protected.name()
        ),
        Ambiguity::UnlistedOverride(matched) => format!(
            "Rejected with 400: the method of the override is not in the `methods` of {}",
            matched.name()
        ),
        Ambiguity::SeveralOverrides(_) => format!("Rejected with 400: {}", ambiguity.why()),
        Ambiguity::NotAccepted(entry, what) => {
            let word =
                Accept::WORDS.into_iter().find(|(_, accept)| *accept == what).map_or("", |(word, _)| word);
            format!("Rejected with 400: {} does not set `accept: [{word}]`", entry.name())
        }
    }
}

/// Adds what the matching route does with the request, apart from its expressions.
fn add_effects(
    explanation: &mut Explanation,
    document: &GatewayConfiguration,
    route: &Route,
    received: &Received,
) {
    if document.route_defaults.is_some() || route.profile != Profile::Strict {
        explanation.settings = config::export::inheritable_settings(route);
        // These keys have their own lines.
        explanation.settings.retain(|key, _| !matches!(*key, "quotas" | "require" | "values"));
    }

    for charge in &route.charges {
        if let Some(quota) = document.quota(charge.quota.as_str()) {
            explanation.charges.push(describe_charge(&charge.cost, quota));
        }
    }
    explanation.cache = cache::describe(route, received);
    explanation.models = models::describe(document, route, received);

    let target = new_target(route, received);
    if let Ok(target) = &target {
        explanation.target.clone_from(target);
    }
    if let Err(rejection) = check_limits(document, route, received).and(target) {
        explanation.reject(&rejection);
    }
}

/// Such as `monthly: cost 1, default limit 10000 requests per month (Europe/Berlin)`.
pub(super) fn describe_charge(cost: &Cost, quota: &Quota) -> String {
    let Quota { name, limit, unit, time_zone, .. } = quota;
    let cost = match cost {
        Cost::Fixed(cost) => format!("cost {cost}"),
        Cost::Late(LateCost { reserve, settle: Settle::Header(header) }) => {
            format!("cost from {header} ({reserve} reserved)")
        }
        Cost::Computed(ComputedCost { value, max }) => format!("cost from the value {value} (at most {max})"),
        Cost::Metered => "metered cost".to_owned(),
    };

    let limit = match quota.kind() {
        QuotaKind::Rate if *unit == Unit::Requests => limit.to_string(),
        QuotaKind::Rate => format!("{limit} ({unit})"),
        QuotaKind::Concurrency => format!("{limit} concurrent requests"),
        QuotaKind::Calendar(PeriodKind::Never) => format!("{limit} {unit} in total"),
        QuotaKind::Calendar(period) if period.uses_time_zone() => {
            format!("{limit} {unit} per {period} ({time_zone})")
        }
        QuotaKind::Calendar(period) => format!("{limit} {unit} per {period}"),
    };

    let mode = if quota.mode == Mode::Shadow { ", in shadow mode" } else { "" };
    let is_soft = quota.limit.amount().is_some_and(|amount| amount.included().is_some());
    let overflow = match &quota.overflow {
        Some(credit) if is_soft && quota.spends_credit_before_overage() => {
            format!(", paid by {credit} before any overage")
        }
        Some(credit) => format!(", then paid by {credit}"),
        None => String::new(),
    };
    format!("{name}: {cost}, default limit {limit}{overflow}{mode}")
}

/// `None` if the route does not change the path, or needs its `values` for that.
fn new_target(route: &Route, received: &Received) -> Result<Option<String>, Rejection> {
    if route
        .rewrite_template()
        .is_some_and(|template| template.names().any(|name| route.values.contains_key(name)))
    {
        return Ok(None);
    }

    let stripped = route.strip_prefix.then(|| NewPath::Prefix("/".to_owned()));
    let new = route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()).or(stripped.as_ref());
    new.map(|new| paths::rewrite_target(new, &route.matches.path, received.sent_path(), received.query()))
        .transpose()
}

/// Applies the IP lists and the route's body limit.
fn check_limits(
    document: &GatewayConfiguration,
    route: &Route,
    received: &Received,
) -> Result<(), Rejection> {
    check_address(document, route.ip_restriction.as_ref(), received.address())?;

    match route.body_bytes_max {
        Some(bytes_max) if received.declared_bytes() > bytes_max => {
            Err(Rejection::BodyTooLarge { bytes_max })
        }
        _ => Ok(()),
    }
}

/// Applies the top-level IP lists, and a route's `own`.
pub(super) fn check_address(
    document: &GatewayConfiguration,
    own: Option<&IpRestriction>,
    address: IpAddr,
) -> Result<(), Rejection> {
    let top_level = document.ip_restriction.iter().map(IpRule::top_level);
    top_level.chain(own.map(IpRule::of_route)).try_for_each(|rule| rule.check(address))
}
