//! The rules for the `location` blocks of snippets, ranked among the paths of their host as in nginx.
//!
//! nginx takes an exact match, then the longest prefix if it has `^~`, then the first expression, and then
//! the longest prefix. Where that would keep a location with an error status from hiding the very path that
//! it names, the location wins here.

use super::{EXACT_TIER, FIRST_LOCATION_TIER, HostTranslator, TIER_STEP, length_tier};
use crate::ingress::headers;
use crate::ingress::nested_locations::{Overlap, overlap};
use crate::ingress::snippet::{Location, Selector, Snippet};
use crate::ingress::spec::IngressPath;
use crate::ingress::variables::PathVariables;
use crate::rule::Rule;

impl<'a> HostTranslator<'a, '_> {
    /// Adds the locations of the host's `server-snippet`, if it is from this Ingress.
    pub(super) fn add_server_locations(&mut self, has_paths: bool) {
        let ingress = self.ingress;
        let Some(snippet) = &ingress.annotations.server_snippet else { return };
        if self.host.snippet_source.as_ref() != Some(&ingress.object.key) || snippet.response.is_some() {
            return;
        }

        let variables = PathVariables {
            namespace: ingress.object.key.namespace.clone(),
            service_name: String::new(),
            service_port: String::new(),
            group_count: 0,
        };
        for (position, location) in (0..).zip(&snippet.locations) {
            let Some(tier) = self.server_tier(location, position, &snippet.locations) else {
                let message = format!(
                    "`{}` has no effect, as in ingress-nginx, because {} has a path with `use-regex` or \
                     `rewrite-target`. Add the modifier `^~`.",
                    location.id, self.name
                );
                self.builder.warn(&ingress.object, "IgnoredAnnotation", message);
                continue;
            };
            let rule = self.rule(&format!(" ({})", location.id), location.path_match(), tier);
            let rule = self.respond(rule, location, &Snippet::default(), &variables);
            self.rules.push(Rule { is_auxiliary: has_paths, ..rule });
        }
    }

    /// `None` if the location gets no request.
    fn server_tier(&self, location: &Location, position: i32, all: &[Location]) -> Option<i32> {
        let first = FIRST_LOCATION_TIER + position;
        // In ingress-nginx, one expression turns all paths of its host into expressions, even exact ones.
        let before_prefixes = if self.host.has_regex { first } else { EXACT_TIER + 1 + position };
        let (path, skips_regexes) = match &location.selector {
            Selector::Exact(_) => return Some(first),
            Selector::Regex { .. } => return Some(before_prefixes),
            Selector::Prefix { path, skips_regexes } => (path, *skips_regexes),
        };

        let is_longest = location.precedes_regexes(all) && !self.host.has_path_below(path);
        if is_longest || (skips_regexes && self.host.has_regex) {
            return Some(before_prefixes);
        }
        if location.is_blocking() || (path.ends_with('/') && !self.host.has_regex) {
            let len = path.len().max(self.host.longest_regex_above(path));
            return Some(length_tier(len) - TIER_STEP + 1 + position);
        }
        // The Prefix path `/app` is `/app/` and `= /app` in nginx, which both win over `location /app`.
        (!self.host.has_regex).then(|| length_tier(path.len()) + 1)
    }

    /// The locations that apply only to the paths of this Ingress: those of its `configuration-snippet`, and
    /// of a `server-snippet` that is not the host's.
    pub(super) fn nested_locations(&self) -> Vec<&'a Location> {
        if self.host.direct_response().is_some() {
            return Vec::new();
        }
        let annotations = &self.ingress.annotations;
        let unused = annotations.server_snippet.iter().filter(|own| self.host.snippet.as_ref() != Some(*own));
        annotations.snippet.locations.iter().chain(unused.flat_map(|own| &own.locations)).collect()
    }

    /// Adds them just ahead of `parent`, which is the rule for `path`.
    pub(super) fn add_nested_locations(
        &mut self,
        parent: &Rule,
        path: &IngressPath,
        variables: &PathVariables,
    ) {
        if parent.failure.is_some() || self.ingress.annotations.is_closed() {
            return;
        }

        for (position, location) in (0..).zip(self.nested_locations()) {
            let mut rule = parent.clone();
            match overlap(location, path) {
                Overlap::Within => rule.matches[0].path = location.path_match(),
                Overlap::Covers => {}
                Overlap::Disjoint | Overlap::Partial => continue,
            }
            rule.id = format!("{} ({})", parent.id, location.id);
            rule.tier = parent.tier - TIER_STEP / 2 + position;
            let rule = self.respond(rule, location, &self.ingress.annotations.snippet, variables);
            self.rules.push(Rule { is_auxiliary: true, ..rule });
        }
    }

    /// `enclosing` is the snippet whose response headers the location inherits, besides the host's.
    fn respond(
        &self,
        mut rule: Rule,
        location: &Location,
        enclosing: &Snippet,
        path: &PathVariables,
    ) -> Rule {
        let group_count = match location.selector {
            Selector::Regex { group_count, .. } => group_count,
            _ => 0,
        };
        let variables = PathVariables { group_count, ..path.clone() };

        rule.settings = location.response.settings(&variables);
        if let Some(name) = location.content_type()
            && let Some(content_type) = rule.settings["respond"].get_mut("content_type")
        {
            *content_type = name.into();
        }
        headers::edit_response(&mut rule, self.host.snippet.as_deref(), enclosing, &variables);

        rule.policy.clone_from(&self.ingress.annotations.policy);
        Rule { is_restricted: true, hides_paths: true, ..rule }
    }
}
