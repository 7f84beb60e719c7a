//! Warns of a shared cache whose key is narrower than its route suggests.

use crate::cache::Sharing;
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::template::Variable;

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(cache) = &route.cache else { continue };
        if cache.sharing() == Sharing::Caller {
            continue;
        }

        let divides_callers = |name: &str| match Variable::named(name) {
            Some(variable) => matches!(variable, Variable::ClientAddress | Variable::ClientCertificate(_)),
            None => route.values.contains_key(name) && cache.values().all(|keyed| keyed != name),
        };
        let edits = &route.headers.request;
        for (header, value) in edits.set.iter().chain(&edits.add) {
            let is_listed = cache.headers().any(|keyed| keyed == header);
            if !is_listed && value.template().is_some_and(|template| template.names().any(divides_callers)) {
                findings.warning(
                    &routes.index(index).key("cache"),
                    format!(
                        "Only requests with the same `{header}` share a response, because a template sets it."
                    ),
                    &format!(
                        "add `{{header: {header}}}` to `cache.key` if that is intended, or do not set it"
                    ),
                );
            }
        }
    }
}
