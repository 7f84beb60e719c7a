//! Attaches a route of any kind to its Gateways, adds its rules, and sets its status.

mod attachment;
mod filters;
mod rules;
mod tcp;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_json::{Value, json};

use self::attachment::Attachment;
use crate::builder::Builder;
use crate::condition::{
    self, ACCEPTED, Cause, PARTIALLY_INVALID, PROGRAMMED, RESOLVED_REFS, StatusCondition,
};
use crate::gateway::Gateways;
use crate::object::{Kind, Object, ObjectKey};
use crate::policy;
use crate::rule::{ListenerHosts, Rule, RuleError, RuleProblem};
use crate::spec::Spec;
use crate::spec::route::{RouteBody, RouteOutline};

/// The limit of the CRDs.
const PARENTS_MAX: usize = 32;

/// What became of a route's rules. It is the same for all parents.
#[derive(Default)]
struct RulesReport {
    /// Why no rule is valid.
    rejection: Option<Cause>,
    /// Why some rules are not valid.
    dropped: Option<Cause>,
    unresolved: Vec<Cause>,
    /// Why no rule takes effect.
    ineffective: Option<Cause>,
}

/// A route whose rules have been added. Its status follows later, because a newer object can still close a
/// rule.
pub(crate) struct AddedRoute<'a> {
    object: &'a Arc<Object>,
    attachments: Vec<Attachment<'a>>,
    report: RulesReport,
}

impl<'a> AddedRoute<'a> {
    pub(crate) fn add(
        object: &'a Arc<Object>,
        gateways: &mut Gateways<'_>,
        builder: &mut Builder<'_>,
    ) -> Self {
        let unattached = Self { object, attachments: Vec::new(), report: RulesReport::default() };
        let Spec::Route(spec) = &object.spec else { return unattached };

        let hostnames = spec.body.0.as_ref().map_or(&[][..], |body| &body.hostnames);
        let attach = |parent| Attachment::new(object, parent, hostnames, gateways, builder);
        let attachments: Vec<Attachment<'a>> = spec.parent_refs.iter().filter_map(attach).collect();
        if attachments.is_empty() {
            return unattached;
        }

        let report = match &spec.body.0 {
            Ok(body) if matches!(object.key.kind, Kind::TlsRoute | Kind::TcpRoute) => {
                tcp::add_rule(object, body, union(attachments.iter().map(|it| &it.hosts)), builder)
            }
            Ok(body) => add_rules(object, body, &attachments, builder),
            Err(error) => {
                // The unreadable rules may be protected, so other routes must not serve their requests.
                if let Ok(outline) = &spec.outline.0 {
                    builder.unrouted.insert(&object.key, &outlined_rule(object, outline, &attachments));
                }
                RulesReport { rejection: Some(Cause::unsupported(error)), ..RulesReport::default() }
            }
        };

        builder.report(object, report.rejection.iter().chain(&report.unresolved));
        if report.rejection.is_none() {
            attachment::record(&object.key, hostnames, &attachments, gateways, builder);
        }
        Self { object, attachments, report }
    }

    /// `closed`: the result of [`Builder::close_bypasses`].
    pub(crate) fn set_status(self, closed: &BTreeMap<ObjectKey, Cause>, builder: &mut Builder<'_>) {
        let Self { object, attachments, mut report } = self;
        report.ineffective = closed.get(&object.key).cloned().or(report.ineffective);
        let parents: Vec<Value> = attachments
            .iter()
            .map(|attachment| parent_status(object, attachment, &report, builder))
            .collect();
        builder.set_status_entries(object, "parents", "parentRef", parents, PARENTS_MAX);
    }
}

/// Stands for all rules of a malformed route.
fn outlined_rule(object: &Object, outline: &RouteOutline, attachments: &[Attachment<'_>]) -> Rule {
    let mut hosts = union(attachments.iter().map(|attachment| &attachment.hosts));
    hosts.values_mut().for_each(|hosts| hosts.extend(outline.hostnames.iter().cloned()));
    Rule { hosts, is_restricted: outline.is_protected() || policy::is_annotated(object), ..Rule::default() }
}

fn add_rules(
    object: &Object,
    body: &RouteBody,
    attachments: &[Attachment<'_>],
    builder: &mut Builder<'_>,
) -> RulesReport {
    let hosts = union(attachments.iter().map(|attachment| &attachment.hosts));
    let contested = union(attachments.iter().map(|attachment| &attachment.contested));
    let mut unresolved = Vec::new();
    let (mut rules, mut invalid) = rules::convert(object, body, &hosts, &mut unresolved, builder);
    for service in rules.iter().flat_map(|rule| &rule.services) {
        for attachment in attachments.iter().filter(|attachment| attachment.rejection.is_none()) {
            builder.backend_tls.add_ancestor(service, &attachment.gateway);
        }
    }

    let rule_count = rules.len();
    // The route of the other kind must not receive the requests that this one protects.
    let protected = rules.iter().filter(|rule| rule.is_protected() && !contested.is_empty());
    let closed: Vec<Rule> = protected
        .map(|rule| Rule {
            id: format!("{}/closed", rule.id),
            hosts: contested.clone(),
            matches: rule.matches.clone(),
            is_restricted: true,
            ..Rule::default()
        })
        .collect();
    rules.extend(closed);

    let mut ineffective = BTreeMap::new();
    let problems = builder.add_rules(object, &rules);
    for RuleProblem { rule, error } in problems.into_iter().filter(|problem| problem.rule < rule_count) {
        let cause = Cause::new(error.reason(), &error).within(format_args!("Rule {rule}"));
        match error {
            // Already listed, with a more specific reason.
            RuleError::Failure(_) => {}
            RuleError::Policy(..) => unresolved.push(cause.clone()),
            _ if error.is_warning() => builder.warn(object, cause.reason, &cause.message),
            _ => drop(invalid.insert(rule, cause.clone())),
        }
        ineffective.entry(rule).or_insert(cause);
    }
    builder.report(object, invalid.values());

    RulesReport {
        rejection: cause_if_all(&invalid, rule_count),
        dropped: dropped_rules(&invalid),
        unresolved,
        ineffective: cause_if_all(&ineffective, rule_count),
    }
}

/// The cause of the first rule, if every rule has a cause.
fn cause_if_all(by_rule: &BTreeMap<usize, Cause>, rule_count: usize) -> Option<Cause> {
    if by_rule.len() == rule_count { by_rule.values().next().cloned() } else { None }
}

fn dropped_rules(invalid: &BTreeMap<usize, Cause>) -> Option<Cause> {
    if invalid.is_empty() {
        return None;
    }

    // The API requires the prefix "Dropped Rule".
    let messages: Vec<&str> = invalid.values().map(|cause| cause.message.as_str()).collect();
    Some(Cause::unsupported(format_args!("Dropped {}", messages.join(" "))))
}

fn union<'a>(all: impl Iterator<Item = &'a ListenerHosts>) -> ListenerHosts {
    let mut union: BTreeMap<_, BTreeSet<String>> = BTreeMap::new();
    for (listener, hosts) in all.flatten() {
        union.entry(listener.clone()).or_default().extend(hosts.iter().cloned());
    }
    union
}

fn parent_status(
    object: &Object,
    attachment: &Attachment<'_>,
    report: &RulesReport,
    builder: &Builder<'_>,
) -> Value {
    let rejection = attachment.rejection.as_ref().or(report.rejection.as_ref());
    let unserved = rejection.or(attachment.unserved.as_ref()).or(report.ineffective.as_ref());
    let mut conditions = vec![
        StatusCondition::unless(ACCEPTED, rejection),
        StatusCondition::unless(RESOLVED_REFS, report.unresolved.first()),
        StatusCondition::unless(PROGRAMMED, unserved),
    ];
    if rejection.is_none()
        && let Some(cause) = report.dropped.clone()
    {
        conditions.push(StatusCondition { r#type: PARTIALLY_INVALID, status: true, cause });
    }

    let mut entry =
        json!({"parentRef": attachment.parent, "controllerName": builder.settings.controller_name});
    let is_same = |old: &&Value| ["parentRef", "controllerName"].iter().all(|key| old[key] == entry[key]);
    let current = condition::items(&object.status["parents"]).iter().find(is_same).unwrap_or(&Value::Null);
    entry["conditions"] = condition::merge(object, current, conditions, builder.observed);
    entry
}
