//! GatewayClass: which Gateways are ours, and which features we support.

use serde_json::json;

use crate::builder::Builder;
use crate::condition::{self, ACCEPTED, Cause, StatusCondition};
use crate::input::Settings;
use crate::object::{Kind, Object};
use crate::spec::Spec;

/// The API requires ascending order.
const SUPPORTED_FEATURES: &[&str] = &[
    "BackendTLSPolicy",
    "BackendTLSPolicySANValidation",
    "GRPCRoute",
    "GRPCRouteNamedRouteRule",
    "Gateway",
    "GatewayAddressEmpty",
    "GatewayHTTPListenerIsolation",
    "GatewayPort8080",
    "HTTPRoute",
    "HTTPRoute303RedirectStatusCode",
    "HTTPRoute307RedirectStatusCode",
    "HTTPRoute308RedirectStatusCode",
    "HTTPRouteBackendProtocolH2C",
    "HTTPRouteBackendProtocolWebSocket",
    "HTTPRouteBackendTimeout",
    "HTTPRouteDestinationPortMatching",
    "HTTPRouteHostRewrite",
    "HTTPRouteMethodMatching",
    "HTTPRouteNamedRouteRule",
    "HTTPRouteParentRefPort",
    "HTTPRoutePathRedirect",
    "HTTPRoutePathRewrite",
    "HTTPRoutePortRedirect",
    "HTTPRouteQueryParamMatching",
    "HTTPRouteRequestMirror",
    "HTTPRouteRequestPercentageMirror",
    "HTTPRouteRequestTimeout",
    "HTTPRouteResponseHeaderModification",
    "HTTPRouteSchemeRedirect",
    "ReferenceGrant",
    "TCPRoute",
    "TLSRoute",
];

/// `None` if the class belongs to another controller.
pub(crate) fn accept(class: &Object, settings: &Settings) -> Option<Result<(), Cause>> {
    let Spec::GatewayClass(spec) = &class.spec else { return None };
    (spec.controller_name == settings.controller_name).then(|| match spec.parameters_ref {
        None => Ok(()),
        Some(_) => Err(Cause::new(
            "InvalidParameters",
            "The GatewayClass has a `parametersRef`, which is not supported. Use the chart's values.",
        )),
    })
}

pub(crate) fn set_statuses(builder: &mut Builder<'_>) {
    if builder.settings.is_namespaced {
        return;
    }

    for class in builder.objects.of_kind(Kind::GatewayClass) {
        let Some(problem) = accept(class, builder.settings).map(Result::err) else { continue };
        builder.report(class, &problem);
        let accepted = StatusCondition::unless(ACCEPTED, problem.as_ref());
        let conditions = condition::merge(class, &class.status, vec![accepted], builder.observed);
        let features = SUPPORTED_FEATURES.iter().map(|name| json!({"name": name})).collect();
        builder.set_status(
            class,
            condition::status_with(class, [("conditions", conditions), ("supportedFeatures", features)]),
        );
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_features_are_sorted() {
        assert!(super::SUPPORTED_FEATURES.is_sorted());
    }
}
