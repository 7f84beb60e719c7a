//! The rules of one Ingress.
//!
//! A path that cannot be served keeps its rule, which responds with 500. Otherwise its requests would reach a
//! shorter path of the host, without the protection that they should have.

mod locations;

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, json};

use super::annotations::HttpsRedirect;
use super::direct_response::{DirectResponse, is_url, redirect_to, rewrite_to_url};
use super::protections::{ProtectionError, ResolvedProtections};
use super::regex_path::{
    RegexPath, RegexPathError, has_operators, intended_expression, is_prefix_like, literal_prefix,
    string_prefix,
};
use super::snippet::LOCATIONS_MAX;
use super::spec::{IngressBackend, IngressPath, PathType};
use super::variables::PathVariables;
use super::virtual_hosts::{IngressHost, IngressHosts};
use super::{AdmittedIngresses, Ingress, backend_tls, backends, headers, nested_locations, passthrough};
use crate::builder::Builder;
use crate::rule::{PathMatch, Rule, RuleMatch};

// The lowest tier wins. That of a prefix or an expression is its negative length, in steps.
const SOLVER_TIER: i32 = i32::MIN;
const CLOSED_HOST_TIER: i32 = i32::MIN + 1;
const APP_ROOT_TIER: i32 = i32::MIN + 2;
const FIRST_LOCATION_TIER: i32 = i32::MIN + 3;
const EXACT_TIER: i32 = FIRST_LOCATION_TIER + TIER_STEP;
const DEFAULT_BACKEND_TIER: i32 = TIER_STEP;
/// Leaves room ahead of each path: a half for the nested locations of two snippets, and before it a half for
/// those of the host.
const TIER_STEP: i32 = 256;
const _: () = assert!(4 * LOCATIONS_MAX <= TIER_STEP as usize);

/// Returns whether any path of the Ingress is served.
pub(super) fn add(
    ingress: &Ingress,
    hosts: &IngressHosts,
    all: &AdmittedIngresses,
    builder: &mut Builder<'_>,
) -> bool {
    let mut rules = Vec::new();
    for (name, paths) in &ingress.paths {
        if let Some(host) = hosts.get(name) {
            HostTranslator { ingress, hosts, name, host, builder, rules: &mut rules }.translate(paths, all);
        }
    }
    // The first of two equal paths wins.
    let mut ids = BTreeSet::new();
    rules.retain(|rule| ids.insert(rule.id.clone()));

    let is_checked = |rule: &Rule| rule.failure.is_none() && !rule.is_auxiliary;
    let mut working: BTreeSet<usize> = (0..rules.len()).filter(|index| is_checked(&rules[*index])).collect();
    for problem in builder.add_rules(&ingress.object, &rules) {
        let rule = &rules[problem.rule];
        let message = format!("{}: {}", rule.id, problem.error);
        if problem.error.is_warning() {
            builder.warn(&ingress.object, problem.error.reason(), message);
        } else if rule.failure.is_none() {
            working.remove(&problem.rule);
            builder.error(&ingress.object, problem.error.reason(), message);
        }
    }
    !working.is_empty()
}

/// Translates what one Ingress has on one host. It reports each `failure` that it sets.
struct HostTranslator<'a, 'b> {
    ingress: &'a Ingress,
    hosts: &'a IngressHosts,
    name: &'a str,
    host: &'a IngressHost,
    builder: &'a mut Builder<'b>,
    rules: &'a mut Vec<Rule>,
}

impl HostTranslator<'_, '_> {
    fn translate(&mut self, paths: &[IngressPath], all: &AdmittedIngresses) {
        let ingress = self.ingress;

        // ACME challenges are solved even on a closed host, and without protections.
        for path in paths.iter().filter(|path| path.is_acme_solver()) {
            let mut rule = self.rule(path.text(), PathMatch::Exact(path.text().to_owned()), SOLVER_TIER);
            rule.backends =
                vec![(backends::resolve(ingress, &path.backend, &ingress.object, false, self.builder), 1)];
            self.rules.push(rule);
        }

        if let Some(cause) = &self.host.closed_by {
            let message =
                format!("All of {} responds with 500, because of an annotation of {cause}.", self.name);
            self.builder.error(&ingress.object, "UnsupportedAnnotation", &message);
            if *cause == ingress.object.key {
                let rule = self.rule("/", everything(), CLOSED_HOST_TIER);
                self.rules.push(Rule { failure: Some(message), is_restricted: true, ..rule });
            }
            return;
        }

        if let Some(chosen) = self.host.passed_to() {
            self.pass_through(paths, *chosen == ingress.object.key);
            return;
        }

        if let Some(root) = &ingress.annotations.app_root
            && !ingress.annotations.is_closed()
            && self.host.direct_response().is_none()
        {
            let rule = self.rule(" (app-root)", PathMatch::Exact("/".to_owned()), APP_ROOT_TIER);
            self.rules.push(Rule { settings: redirect_to(302, &json!(root)), ..rule });
        }

        self.add_server_locations(!paths.is_empty() || ingress.spec.default_backend.is_some());
        self.serve_paths(paths, all);
    }

    /// The host's TLS goes to the Service of one Ingress, and its plain HTTP is redirected there.
    fn pass_through(&mut self, paths: &[IngressPath], is_chosen: bool) {
        let is_used = |path: &IngressPath| {
            path.is_acme_solver() || (is_chosen && path.text() == "/" && path.backend.canary.is_none())
        };
        if !paths.iter().all(is_used) {
            let message = format!(
                "With `ssl-passthrough`, one Service gets all of {}, so other paths and canaries are unused.",
                self.name
            );
            self.builder.warn(&self.ingress.object, "Shadowed", message);
        }
        if !is_chosen {
            return;
        }

        let hosts = BTreeMap::from([(self.hosts.https.clone(), BTreeSet::from([self.name.to_owned()]))]);
        passthrough::add_route(self.ingress, self.name, hosts, self.builder);
        let redirect = self.https_redirect(&self.rule("/", everything(), DEFAULT_BACKEND_TIER));
        self.rules.push(Rule { is_auxiliary: false, ..redirect });
    }

    /// Adds the rules of the paths and of the default backend, with the protections of the Ingress.
    fn serve_paths(&mut self, paths: &[IngressPath], all: &AdmittedIngresses) {
        let ingress = self.ingress;
        let protections = match self.resolve_protections(paths, all) {
            Ok(protections) => Some(protections),
            Err(error) => {
                self.builder.error(
                    &ingress.object,
                    "InvalidAnnotation",
                    format_args!("The Ingress responds with 500. {error}"),
                );
                None
            }
        };

        // The Ingress may have an implicit path for a `server-snippet` that does not apply.
        let needs_backend = !ingress.annotations.responds_itself() && self.host.direct_response().is_none();
        for path in paths {
            if path.is_acme_solver() || (path.is_implicit && needs_backend) {
                continue;
            }
            let mut variables = self.variables(&path.backend);
            let mut rule = self.path_rule(path, &mut variables);
            if path.is_implicit {
                rule.tier = DEFAULT_BACKEND_TIER;
            }
            self.add_nested_locations(&rule, path, &variables);
            self.serve(rule, &path.backend, &variables, protections.as_ref(), !path.is_acme_challenge());
        }

        if let Some(backend) = &ingress.spec.default_backend {
            let rule = self.rule(" (defaultBackend)", everything(), DEFAULT_BACKEND_TIER);
            let variables = self.variables(backend);
            self.add_nested_locations(&rule, &IngressPath::implicit(), &variables);
            self.serve(rule, backend, &variables, protections.as_ref(), true);
        }
    }

    fn variables(&self, backend: &IngressBackend) -> PathVariables {
        let service = backend.service.as_ref();
        PathVariables {
            namespace: self.ingress.object.key.namespace.clone(),
            service_name: service.map_or_default(|it| it.name.clone()),
            service_port: service.map_or_default(|it| it.port().to_string()),
            group_count: 0,
        }
    }

    /// A rule without an action, on both listeners unless the host is passed through.
    fn rule(&self, id: &str, path: PathMatch, tier: i32) -> Rule {
        let mut settings = Map::new();
        if self.name.starts_with("*.") {
            settings.insert("single_label_wildcards".into(), true.into());
        }
        let https = self.host.passed_to().is_none().then_some(&self.hosts.https);
        let listeners = https.into_iter().chain([&self.hosts.http]);
        Rule {
            id: format!("{}{id}", self.name),
            hosts: listeners.map(|it| (it.clone(), BTreeSet::from([self.name.to_owned()]))).collect(),
            matches: vec![RuleMatch { path, settings, ..RuleMatch::default() }],
            tier,
            ..Rule::default()
        }
    }

    /// Adds the captures of an expression to `variables`.
    fn path_rule(&mut self, path: &IngressPath, variables: &mut PathVariables) -> Rule {
        let ingress = self.ingress;
        let text = path.text();
        let is_exact = path.path_type == PathType::Exact;
        let id = if is_exact { format!("{text} (Exact)") } else { text.to_owned() };

        // In ingress-nginx, one expression turns all paths of its host into expressions. A restricted path
        // must follow suit, or `/ADMIN` would bypass it.
        let is_restricted = ingress.annotations.is_restricted() && text != "/";
        if ingress.annotations.makes_regex(text)
            || (self.host.has_regex && (is_restricted || has_operators(text)))
        {
            return self.regex_rule(&id, text, is_exact, variables);
        }

        if is_restricted && let Some(expression) = self.bypassed_pattern(path) {
            let rule = self.regex_rule(&id, &expression, is_exact, variables);
            let message = format!(
                "{text} is not a regular expression here, so its requests would reach the same Service \
                 through a public path. They get 500. Write a plain prefix, or set `use-regex` and write \
                 {expression}."
            );
            self.builder.error(&ingress.object, "LiteralPath", &message);
            return Rule { failure: Some(message), ..rule };
        }
        if has_operators(text) {
            let message =
                format!("The path {text} is matched literally. For a regular expression, set `use-regex`.");
            self.builder.warn(&ingress.object, "LiteralPath", message);
        }

        let tier = length_tier(text.trim_end_matches('/').len().max(1));
        match path.path_type {
            PathType::Exact => self.rule(&id, PathMatch::Exact(text.to_owned()), EXACT_TIER),
            // nginx protects `/admin.php` as well as `/admin`.
            PathType::ImplementationSpecific if is_restricted && !text.ends_with('/') => {
                self.rule(&id, PathMatch::Regex(string_prefix(text)), tier)
            }
            _ => self.rule(&id, PathMatch::Prefix(text.to_owned()), tier),
        }
    }

    /// The expression that a literal path was meant to be, if a public path gets its requests instead.
    fn bypassed_pattern(&self, path: &IngressPath) -> Option<String> {
        let expression = intended_expression(path.text())?;
        let service = path.backend.service_key(&self.ingress.object.key.namespace)?;
        self.host.serves_openly(literal_prefix(&expression), service).then_some(expression)
    }

    fn regex_rule(&mut self, id: &str, text: &str, is_exact: bool, variables: &mut PathVariables) -> Rule {
        let ingress = self.ingress;
        // `/app(/|$)(.*)` is longer than a restricted `/app/admin`, but must not take its requests. A
        // restricted `/.*/admin` keeps its rank, or it would also fall behind a public `/shop`.
        let yields = !ingress.annotations.is_restricted() || is_prefix_like(text);
        let restricted_len = if yields { self.host.shortest_restricted_below(text) } else { None };
        let len = restricted_len.map_or(text.len(), |len| text.len().min(len - 1));
        let tier = if is_exact { EXACT_TIER } else { length_tier(len) };

        let regex = match RegexPath::new(text, is_exact) {
            Ok(regex) => regex,
            Err(error) => {
                let tier = if ingress.annotations.is_restricted() { tier } else { DEFAULT_BACKEND_TIER + 1 };
                let rule = self.rule(id, everything(), tier);
                return self.fail(rule, &error);
            }
        };
        variables.group_count = regex.group_count;
        let rule = self.rule(id, PathMatch::Regex(regex.expression.clone()), tier);

        let Some(target) = ingress.annotations.rewrite_target(text) else { return rule };
        let settings = if is_url(target) {
            rewrite_to_url(target, &regex, variables)
        } else {
            regex
                .rewrite(target)
                .map(|(key, value)| Map::from_iter([("rewrite".to_owned(), json!({key: value}))]))
        };
        match settings {
            Ok(settings) => Rule { settings, ..rule },
            Err(error) => self.fail(rule, &error),
        }
    }

    fn fail(&mut self, rule: Rule, error: &RegexPathError) -> Rule {
        let message = format!("{} is not served: {error}.", rule.id);
        self.builder.error(&self.ingress.object, "UnsupportedValue", &message);
        Rule { failure: Some(message), ..rule }
    }

    /// Gives `rule` its action, and adds it after its redirect to HTTPS. `protections` is `None` if they are
    /// invalid.
    fn serve(
        &mut self,
        mut rule: Rule,
        backend: &IngressBackend,
        variables: &PathVariables,
        protections: Option<&ResolvedProtections>,
        may_redirect: bool,
    ) {
        let ingress = self.ingress;
        let annotations = &ingress.annotations;
        rule.is_restricted = annotations.is_restricted();
        if annotations.is_closed() || protections.is_none() {
            rule.failure = Some("an annotation is not supported".to_owned());
        }
        let (None, Some(protections)) = (&rule.failure, protections) else {
            self.rules.push(rule);
            return;
        };

        let needs_certificate = self.host.client_auth.as_ref().is_some_and(|it| it.settings.required);
        let needs_https = match annotations.https_redirect {
            HttpsRedirect::Never => false,
            HttpsRedirect::WithTls => self.host.has_tls,
            HttpsRedirect::Always => true,
        };
        if (needs_https || needs_certificate) && may_redirect {
            let redirect = self.https_redirect(&rule);
            self.rules.push(redirect);
        }
        // A proxy that reports HTTPS on port 80 skips the redirect, but has presented no certificate.
        if needs_certificate && may_redirect {
            rule.hosts.remove(&self.hosts.http);
        }

        rule.policy.clone_from(&annotations.policy);
        if let Some(response) = self.host.direct_response().or(annotations.direct_response()) {
            rule.settings = response.settings(variables);
        }
        if !rule.responds_itself() {
            rule.settings.extend(annotations.route.clone());
        }
        headers::edit_response(&mut rule, self.host.snippet.as_deref(), &annotations.snippet, variables);

        if rule.responds_itself() {
            // nginx responds before it checks access.
            self.rules.push(rule);
        } else {
            self.forward(rule, backend, variables, protections);
        }
    }

    fn forward(
        &mut self,
        mut rule: Rule,
        backend: &IngressBackend,
        variables: &PathVariables,
        protections: &ResolvedProtections,
    ) {
        let ingress = self.ingress;
        // Applications may rely on nginx to drop these headers.
        rule.drops_underscores = !ingress.annotations.is_grpc;
        headers::edit_request(&mut rule, &ingress.annotations.snippet, variables, self.builder);
        if let Some(client_auth) = &self.host.client_auth {
            client_auth.set_headers(&mut rule);
        }
        for rule in self.split_by_listener(rule) {
            let client_has_tls = !rule.hosts.contains_key(&self.hosts.http);
            for variant in backends::forward(ingress, backend, rule, client_has_tls, self.builder) {
                self.rules.extend(protections.apply(variant));
            }
        }
    }

    /// With `AUTO_HTTP`, each listener needs its own upstream.
    fn split_by_listener(&self, mut rule: Rule) -> Vec<Rule> {
        if !backend_tls::follows_client(&self.ingress.object) || !rule.hosts.contains_key(&self.hosts.http) {
            return vec![rule];
        }

        let mut plain = rule.clone();
        plain.id.push_str(" (HTTP)");
        plain.hosts.remove(&self.hosts.https);
        rule.hosts.remove(&self.hosts.http);
        vec![plain, rule]
    }

    fn resolve_protections(
        &mut self,
        paths: &[IngressPath],
        all: &AdmittedIngresses,
    ) -> Result<ResolvedProtections, ProtectionError> {
        if self.ingress.annotations.passes_tls
            && let Some(Err(error)) = &self.host.passthrough
        {
            return Err(error.clone().into());
        }
        let own_response =
            self.ingress.annotations.server_snippet.as_ref().and_then(|it| it.response.as_ref());
        if own_response.is_some_and(DirectResponse::is_denial) && self.host.direct_response().is_none() {
            return Err(ProtectionError::UnusedServerSnippet(self.name.to_owned()));
        }
        nested_locations::check(self.nested_locations(), self.ingress, paths)?;
        if let Some(own) = &self.ingress.annotations.client_auth
            && self.host.client_auth.as_ref().is_none_or(|of_host| of_host.settings != own.settings)
        {
            return Err(ProtectionError::ClientCaConflict(self.name.to_owned()));
        }
        ResolvedProtections::new(self.ingress, self.name, all, self.builder)
    }

    /// Matches by scheme, because a load balancer that terminates TLS sends HTTPS requests to port 80.
    fn https_redirect(&self, rule: &Rule) -> Rule {
        let mut redirect = rule.clone();
        redirect.id.push_str(" (redirect to HTTPS)");
        redirect.is_auxiliary = true;
        redirect.hosts.remove(&self.hosts.https);
        redirect.settings =
            Map::from_iter([("redirect".to_owned(), json!({"status": 308, "scheme": "https"}))]);
        for matched in &mut redirect.matches {
            matched.settings.insert("scheme".into(), "http".into());
        }
        redirect
    }
}

fn everything() -> PathMatch {
    PathMatch::Prefix("/".to_owned())
}

fn length_tier(len: usize) -> i32 {
    -i32::from(u16::try_from(len).unwrap_or(u16::MAX)) * TIER_STEP
}
