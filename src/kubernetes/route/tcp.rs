//! Adds the one rule of a TCPRoute or a TLSRoute.

use super::RulesReport;
use super::rules::resolve;
use crate::backend::Transport;
use crate::builder::Builder;
use crate::condition::Cause;
use crate::object::{Kind, Object};
use crate::policy;
use crate::rule::{ListenerHosts, Rule, RuleError};
use crate::spec::route::{BackendRef, RouteBody, RuleBody};

/// An invalid route keeps its hosts, and closes connections.
pub(super) fn add_rule(
    object: &Object,
    body: &RouteBody,
    hosts: ListenerHosts,
    builder: &mut Builder<'_>,
) -> RulesReport {
    let mut report = RulesReport::default();
    let mut rule = Rule { hosts, ..Rule::default() };
    let references = policy::annotated(object).and_then(|policy| {
        rule.policy = policy.cloned();
        backend_refs(object.key.kind, body)
    });

    match references {
        Ok(references) => {
            for reference in references {
                let backend = resolve(&object.key, reference, Transport::Tcp, &mut rule.services, builder);
                let backend = backend.map_err(|cause| report.unresolved.push(cause)).ok();
                rule.backends.push((backend, reference.weight.unwrap_or(1)));
            }
        }
        Err(cause) => {
            rule.failure = Some(cause.message.clone());
            report.rejection = Some(cause);
        }
    }

    if let Err(error) = builder.add_tcp_rule(&object.key, &rule) {
        let cause = Cause::new(error.reason(), &error);
        match error {
            // Already listed, with a more specific reason.
            RuleError::Failure(_) => {}
            RuleError::Policy(..) => report.unresolved.push(cause.clone()),
            _ if error.is_warning() => builder.warn(object, cause.reason, &cause.message),
            _ => drop(report.rejection.get_or_insert(cause.clone())),
        }
        report.ineffective = Some(cause);
    }
    report
}

/// The types are those of HTTPRoute, so they accept fields that these kinds do not have.
fn backend_refs(kind: Kind, body: &RouteBody) -> Result<&[BackendRef], Cause> {
    let [spec] = body.rules.as_slice() else {
        return Err(Cause::unsupported(format_args!("A {kind} needs exactly one rule.")));
    };
    let rule = spec.body.0.as_ref().map_err(Cause::unsupported)?;

    let has_only_backends = *rule
        == RuleBody { backend_refs: rule.backend_refs.clone(), ..RuleBody::default() }
        && rule.backend_refs.iter().all(|reference| reference.filters.is_empty())
        && spec.matches.is_empty();
    if !has_only_backends {
        return Err(Cause::unsupported(format_args!(
            "The rule of a {kind} has only `name` and `backendRefs`."
        )));
    }
    if kind == Kind::TcpRoute && !body.hostnames.is_empty() {
        return Err(Cause::unsupported("A TCPRoute has no `hostnames`. Use a TLSRoute."));
    }
    Ok(&rule.backend_refs)
}
