//! The request headers that a client must not imitate with another spelling, such as `x_user` for `x-user`.
//!
//! Most routes share one set. An ordered route has its own, so that one author's route cannot make another's
//! drop a header.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::access::CredentialLocation;
use config::action::{Action, Partition, PartitionBy, Split, SplitOverride};
use config::contract::Mode;
use config::flag::Flag;
use config::gateway::GatewayConfiguration;
use config::quota::{KeyPart, Quota};
use config::route::Route;
use config::upstream::Upstream;
use message::header_names::lookalike_of;

use super::Compiler;
use crate::policy::expressions::RouteExpressions;
use crate::policy::trusted_headers::identity_headers;

pub(super) fn shared_names(document: &GatewayConfiguration) -> BTreeSet<String> {
    let routes = document.routes.iter().filter(|route| !is_ordered(document, route));
    let names = routes.flat_map(|route| route.matches.headers.keys().cloned().chain(names_of(route)));
    normalized(names, document.flags.iter(), document.quotas.iter())
}

impl Compiler<'_> {
    pub(super) fn known_header_names(
        &self,
        route: &Route,
        expressions: Option<&RouteExpressions>,
    ) -> Arc<BTreeSet<String>> {
        let document = &self.source.document;
        let mirror = route.mirror.iter().map(|mirror| &mirror.upstream);
        let forward_auth = route.forward_auth.iter().map(|forward_auth| &forward_auth.upstream);
        let upstreams = route.upstreams_with_models(&document.models).chain(mirror).chain(forward_auth);
        let trusted = upstreams.flat_map(|name| {
            let own = self.upstreams.get(name).into_iter().flat_map(|upstream| names_set_for(upstream));
            self.trusted.by(name).chain(own).cloned()
        });

        let evaluated = expressions.into_iter().flat_map(RouteExpressions::headers_read);
        let evaluated = evaluated.filter(|name| lookalike_of(name).is_none()).cloned();
        let trusted = trusted.chain(self.validated_names(route)).chain(evaluated);

        if is_ordered(document, route) {
            let flags = route.flags.iter().filter_map(|name| self.flags.get(name));
            let quotas = route.charges.iter().filter_map(|charge| self.quotas.get(&charge.quota));
            // A route that matches on `user_id` forwards it.
            let matched = route.matches.headers.keys().filter(|name| lookalike_of(name).is_none()).cloned();
            let names = trusted.chain(matched).chain(names_of(route));
            return Arc::new(normalized(names, flags.map(Arc::as_ref), quotas.map(Arc::as_ref)));
        }

        // An ordered route may set further identity headers for the same service.
        let mut names = Arc::clone(&self.header_names);
        for name in trusted.map(normalize).filter(|name| !self.header_names.contains(name)) {
            Arc::make_mut(&mut names).insert(name);
        }
        names
    }

    /// The headers that the route's contract enforces, except those for which it also declares a look-alike.
    fn validated_names(&self, route: &Route) -> Vec<String> {
        let Some(settings) = &route.contract else { return Vec::new() };
        let Some(served) = self.contracts.get(&settings.name) else { return Vec::new() };

        let operations = served.compiled.operations();
        let declared = operations.iter().flat_map(|operation| operation.header_names());
        let imitated: BTreeSet<String> = declared.filter_map(lookalike_of).collect();

        let enforced = operations.iter().filter(|operation| settings.mode_of(&operation.id) == Mode::Enforce);
        let mut names: BTreeSet<&str> = enforced.flat_map(|operation| operation.header_names()).collect();
        names.retain(|name| lookalike_of(name).is_none() && !imitated.contains(*name));
        names.into_iter().map(str::to_owned).collect()
    }
}

/// The request headers that the gateway sets because of an upstream's settings.
fn names_set_for(upstream: &Upstream) -> impl Iterator<Item = &String> {
    let credential = upstream.credential.iter().flat_map(|credential| &credential.header);
    credential.chain(&upstream.deadline_header)
}

fn is_ordered(document: &GatewayConfiguration, route: &Route) -> bool {
    route.matches.listeners.iter().any(|name| document.listener(name.as_str()).is_some())
}

/// The request headers that a route reads, removes or sets after it has matched.
fn names_of(route: &Route) -> Vec<String> {
    let edits = &route.headers.request;
    let chosen_by = match &route.action {
        Action::Split(Split { chosen_by: Some(SplitOverride::Header(name)), .. })
        | Action::Partition(Partition { by: PartitionBy::Header(name), .. }) => Some(name),
        _ => None,
    };
    let places = route.access.credentials().into_iter().flat_map(|access| access.credential_locations());
    let credentials = places.filter_map(|place| match place {
        CredentialLocation::Header(name) => Some(name),
        _ => None,
    });
    let edited = edits.remove.iter().chain(edits.set.keys()).chain(edits.add.keys());
    let names = edited.chain(identity_headers(route)).chain(chosen_by);
    names.cloned().chain(credentials).collect()
}

/// `names`, and the headers that the flags and quotas read.
fn normalized<'a>(
    names: impl Iterator<Item = String>,
    flags: impl Iterator<Item = &'a Flag>,
    quotas: impl Iterator<Item = &'a Quota>,
) -> BTreeSet<String> {
    let counted = quotas.flat_map(|quota| &quota.key).filter_map(|part| match part {
        KeyPart::Header(name) => Some(name.clone()),
        _ => None,
    });
    names.chain(flags.filter_map(|flag| flag.header.clone())).chain(counted).map(normalize).collect()
}

/// The name as an upstream may read it.
fn normalize(name: String) -> String {
    lookalike_of(&name).unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use http::HeaderName;
    use state::ids::Revision;
    use state::secret::SecretKey;

    use super::*;
    use crate::compile::{Source, compile};

    #[test]
    fn the_headers_of_an_ordered_route_affect_only_routes_to_the_same_service() {
        let text = "
listeners: {web: {port: 1}}
upstreams: {a: {endpoint_set: a}, a-too: {endpoint_set: a}, b: {endpoint_set: b}}
route_defaults: {accept: underscores}
routes:
- {name: own, match: {listeners: web, path: /, headers: {x-beta: a, user_id: a}}, upstream: a, \
    access: {api_keys: true, identity_headers: {x-user: client}}}
- {name: same-service, match: {listeners: web, path: /a}, upstream: a-too, access: public}
- {name: other, match: {listeners: web, path: /b}, upstream: b, access: public}
- {name: unordered-same-service, match: {path: /a}, upstream: a, access: public}
- {name: unordered-other, match: {path: /b}, upstream: b, access: public}
";
        let document = Arc::new(config::gateway::parse(text).expect("valid").value);
        let source = Source {
            revision: Revision(1),
            document,
            contracts: Default::default(),
            secret: SecretKey::new([0; 16]),
        };

        let rules = compile(&source, None, |_| unreachable!("there are no secrets")).rules;

        let drops =
            |name| Vec::from_iter(rules.iter().map(|it| it.lookalikes.drops(&HeaderName::from_static(name))));
        assert_eq!(drops("user_id"), [false; 5]);
        assert_eq!(drops("x_beta"), [true, false, false, false, false]);
        assert_eq!(drops("x_user"), [true, true, false, true, false]);
        assert_eq!(
            Vec::from_iter(rules.iter().map(|it| it.edits.request.removes("x-user"))),
            drops("x_user")
        );
    }
}
