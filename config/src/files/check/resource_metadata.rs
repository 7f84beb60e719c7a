//! Validates that a client which follows a route's OAuth metadata gets a token that the route accepts.

use crate::access::Access;
use crate::configuration::PartialConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::identity::Issuer;
use crate::route::Route;
use crate::section::Partial;

pub(super) fn check(
    configuration: &PartialConfiguration,
    route: &Partial<Route>,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let Some(access) = route.access.as_ref().and_then(Access::credentials) else { return };
    if !access.resource_metadata {
        return;
    }
    let path = path.key("access");
    let path = path.key("resource_metadata");

    if !access.reads_authorization() {
        findings
            .key_error(
                &path,
                "a route that does not read `Authorization`",
                "`authorization` in `credential_from`",
            )
            .help = Some("OAuth clients send their token in that header".into());
    }

    let is_accepted =
        |issuer: &&Partial<Issuer>| issuer.name.as_ref().is_some_and(|name| access.issuers.contains(name));
    let has_url =
        |issuer: &&Partial<Issuer>| issuer.issuer.as_deref().and_then(Issuer::authorization_server).is_some();
    let published: Vec<_> = configuration.issuers.iter().filter(is_accepted).filter(has_url).collect();
    let mut audiences = published.iter().flat_map(|issuer| issuer.audiences.iter().flatten());

    if published.is_empty() {
        findings.key_error(
            &path,
            "no authorization server to publish",
            "one of `issuers` whose `issuer` is a URL",
        );
    } else if !audiences.any(|audience| audience.contains("://")) {
        findings.warning(
            &path,
            "Clients request a token for the URL that they call, \
             but none of the `audiences` of this route's issuers is a URL.",
            "add the route's URL, such as https://api.example.com/mcp, to the issuer's `audiences`",
        );
    }
}
