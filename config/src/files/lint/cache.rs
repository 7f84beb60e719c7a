//! Warns of a shared cache whose key is narrower or wider than its route suggests.

use crate::cache::{Cache, Sharing};
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::headers::{EditValue, ResponseEdits};
use crate::template::Variable;

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        let Some(cache) = &route.cache else { continue };
        if cache.sharing() == Sharing::Caller {
            continue;
        }

        check_vary(&route.headers.response, cache, &routes.index(index).key("cache"), findings);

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

/// The route's edits apply after the cache, so their `Vary` does not separate its entries.
fn check_vary(edits: &ResponseEdits, cache: &Cache, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let values = [&edits.set, &edits.add, &edits.always].into_iter().filter_map(|values| values.get("vary"));
    for value in values.flat_map(EditValue::items) {
        let EditValue::Literal(names) = value else { continue };
        for name in names.split(',').map(|name| name.trim().to_ascii_lowercase()) {
            if cache.headers().all(|keyed| *keyed != name) {
                findings.warning(
                    path,
                    format!("The route adds `Vary: {name}`, but its cache reads only the upstream's `Vary`."),
                    &format!(
                        "if the upstream's response depends on it, add `{{header: {name}}}` to `cache.key`"
                    ),
                );
            }
        }
    }
}
