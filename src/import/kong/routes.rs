//! Writes one or more routes for each path of a Kong route, with priorities that reproduce Kong's precedence.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::entities::METADATA;
use super::matching::{self, Rank};
use super::paths::{Forwarding, KongPath};
use super::{Converter, Draft};
use crate::source::{Item, Result, is_among};
use crate::{Note, output};

const ROUTE_KEYS: &str = "name service plugins protocols hosts methods headers paths regex_priority \
    priority strip_path path_handling preserve_host https_redirect_status_code request_buffering \
    response_buffering";
const SERVICE_KEYS: &str = "name routes plugins enabled url protocol host port path retries connect_timeout \
    read_timeout write_timeout tls_verify";
const PRIORITY_MAX: i64 = 1_000;

struct KongRoute<'a> {
    item: &'a Item<'a>,
    name: &'a str,
    draft: Draft,
    forwarding: Forwarding,
    /// The status for plain HTTP, if the route requires HTTPS.
    plaintext_status: Option<i64>,
}

/// One path of a route.
struct Candidate<'a> {
    route: usize,
    path: KongPath<'a>,
    rank: Rank,
    blocker: Option<Note>,
}

struct Written<'a> {
    source: &'a Item<'a>,
    /// The rank, and the precedence among the forms of one path.
    order: (Rank, bool),
    draft: Draft,
}

impl<'a> Converter<'a> {
    pub(super) fn convert_routes(&mut self) -> Result<()> {
        let mut routes = Vec::new();
        let mut candidates = Vec::new();
        for index in 0..self.entities.routes.items.len() {
            if let Some((route, rank)) = self.read_route(index)? {
                routes.push(route);
                self.add_candidates(&routes, rank, &mut candidates)?;
            }
        }

        let mut written = Vec::new();
        for (candidate, is_contested) in candidates.iter().zip(contested(&candidates)) {
            self.write(&routes[candidate.route], candidate, is_contested, &mut written);
        }
        assign_priorities(&mut written);
        self.close_invalid(&mut written);

        self.warn_of_closed_routes(&written);
        Ok(())
    }

    /// One warning for each cause, because a plugin of a service closes all of its routes.
    fn warn_of_closed_routes(&mut self, written: &[Written<'_>]) {
        let mut routes_by_blocker = BTreeMap::<&Note, Vec<String>>::new();
        for Written { draft, .. } in written {
            for blocker in BTreeSet::from_iter(&draft.blockers) {
                routes_by_blocker.entry(blocker).or_default().push(draft.route["name"].to_string());
            }
        }

        for (blocker, routes) in routes_by_blocker {
            let mut warning = blocker.clone();
            warning.message += &match routes.as_slice() {
                [only] => format!(" Route {only} responds with 503 until you edit it."),
                all => format!(" Routes {} respond with 503 until you edit them.", all.join(", ")),
            };
            self.warnings.push(warning);
        }
    }

    /// `None`: Kong does not serve the route over HTTP.
    fn read_route(&mut self, index: usize) -> Result<Option<(KongRoute<'a>, Rank)>> {
        let entities = self.entities;
        let item = &entities.routes.items[index];
        let get = |key| entities.setting("route", item, key);
        let protocols = get("protocols").texts_or(&["http", "https"])?;
        let has_protocol = |words: &str| protocols.iter().any(|protocol| is_among(protocol, words));
        if has_protocol("tcp tls udp tls_passthrough") {
            self.warn(item, "The route is left out: only HTTP routes are imported. See `tcp_routes`.");
            return Ok(None);
        }

        let mut draft = Draft::default();
        // On each route, because `route_defaults` would also change the routes of other files.
        draft.route["profile"] = json!("transparent");
        let mut name = entities.routes.name(index)?;
        let service = entities.route_services[index];
        if let Some(service) = service {
            if !entities.services.items[service].get("enabled").flag_or(true)? {
                self.warn(item, "The route is left out, because its service is disabled.");
                return Ok(None);
            }
            draft.block_others(&entities.services.items[service], SERVICE_KEYS)?;
            name = name.or(entities.services.name(service)?);
        }

        // A misspelled `strip_path: false` is not set, but matters.
        for (_, other) in item.others(&format!("{ROUTE_KEYS} {METADATA}"))? {
            if other.is_set() || other.flag_or(true) == Ok(false) {
                draft.block(&other, "This setting is not converted.");
            }
        }

        let mut rank = matching::add_conditions(item, entities.is_legacy, &mut draft)?;
        self.add_plugins(index, &protocols, &mut draft)?;
        block_if_plugins_may_be_missing(&entities.root, &mut draft);

        let mut forwarding = Forwarding::default();
        if !draft.route["respond"].is_null() {
            remove_upstream_settings(&mut draft.route);
        } else if let Some(service) = service {
            let base = self.add_upstream(service, get("preserve_host").flag_or(false)?, &mut draft)?;
            let is_buffered = get("request_buffering").flag_or(true)? && has_protocol("http https");
            draft.route["request_buffering"] = json!(is_buffered.then_some(true));
            // Kong passes no other upgrade, and the gateway checks nothing after one.
            draft.route["upgrades"] = json!(["websocket"]);
            if get("path_handling").text()? == Some("v1") && !base.ends_with('/') {
                self.warn(&get("path_handling"), "Paths are joined with a slash, as with v0.");
            }
            forwarding = Forwarding {
                base: base.trim_end_matches('/').to_owned(),
                had_trailing_slash: base.ends_with('/'),
                strips: get("strip_path").flag_or(!has_protocol("grpc grpcs"))?
                    && self.passes_stripped_path(index)?,
            };
        } else {
            draft.block(item, "The route has no service.");
        }

        // The more restricted route wins a tie, and a blocked route is the most restricted.
        let restrictions = ["access", "ip_restriction", "respond"]
            .iter()
            .filter(|key| draft.route[**key].is_object())
            .count();
        rank.restrictions = if draft.blockers.is_empty() { restrictions } else { usize::MAX };

        let redirect_status = get("https_redirect_status_code").count()?.unwrap_or(426);
        let plaintext_status = if has_protocol("http grpc ws") { None } else { Some(redirect_status) };
        let name = name.unwrap_or("route");
        Ok(Some((KongRoute { item, name, draft, forwarding, plaintext_status }, rank)))
    }

    /// Adds the paths of the last of `routes`.
    fn add_candidates(
        &mut self,
        routes: &[KongRoute<'a>],
        shared: Rank,
        candidates: &mut Vec<Candidate<'a>>,
    ) -> Result<()> {
        let index = routes.len() - 1;
        let route = &routes[index];
        for (item, mut path, mut rank) in self.ranked_paths(route, shared)? {
            let blocker = path_blocker(&item, path, &route.forwarding);
            if blocker.is_some() {
                path = KongPath::Prefix(path.literal_prefix());
                rank.restrictions = usize::MAX;
            }

            let own = &route.draft.route["match"];
            for other in candidates.iter().filter(|other| other.path == path) {
                let theirs = &routes[other.route].draft.route["match"];
                let is_tie =
                    Rank { restrictions: rank.restrictions, repetition: rank.repetition, ..other.rank }
                        == rank;
                if is_tie && own["headers"] == theirs["headers"] && matching::may_overlap(own, theirs) {
                    let name = routes[other.route].name;
                    self.warn(
                        &item,
                        format!(
                            "Route {name} has the same precedence. \
                             The more restricted route wins, or else the first."
                        ),
                    );
                    rank.repetition = rank.repetition.min(other.rank.repetition - 1);
                }
            }
            candidates.push(Candidate { route: index, path, rank, blocker });
        }
        Ok(())
    }

    /// A route without `paths` has one path, which is a prefix of whatever its `expression` matches.
    fn ranked_paths(
        &self,
        route: &KongRoute<'a>,
        shared: Rank,
    ) -> Result<Vec<(Item<'a>, KongPath<'a>, Rank)>> {
        let mut paths = Vec::new();
        for item in route.item.get("paths").items()? {
            let path = KongPath::parse(item.required_text()?, self.entities.is_legacy);
            let priority = self
                .entities
                .setting("route", route.item, "regex_priority")
                .integer(i32::MIN.into()..=i32::MAX.into())?;
            let rank = match path {
                KongPath::Prefix(prefix) => Rank { prefix_bytes: prefix.len(), ..shared },
                KongPath::Regex(_) => {
                    Rank { is_regex: true, regex_priority: priority.unwrap_or(0), ..shared }
                }
            };
            paths.push((item, path, rank));
        }

        if paths.is_empty() {
            let expression = route.item.get("expression");
            let path = KongPath::of_expression(expression.text()?.unwrap_or_default());
            paths.push((expression, path, shared));
        }
        Ok(paths)
    }

    fn write(
        &mut self,
        kong: &KongRoute<'a>,
        candidate: &Candidate<'a>,
        with_partial_segments: bool,
        written: &mut Vec<Written<'a>>,
    ) {
        let forms = candidate.path.forms(&kong.forwarding, with_partial_segments);
        for (index, form) in forms.into_iter().enumerate() {
            // The forms of a regular expression can overlap, so the first needs a higher priority.
            let order = (candidate.rank, index == 0 || !candidate.rank.is_regex);
            let mut route = kong.draft.route.clone();
            route["name"] = json!(self.name("routes", kong.name));
            route["match"]["path"] = form.path;

            match form.rewrite {
                Some(("prefix", new)) if new == "/" && route["rewrite"].is_null() => {
                    route["strip_prefix"] = json!(true)
                }
                Some((key, new)) => route["rewrite"][key] = json!(new),
                None => {}
            }
            if route.get("upstream").is_some() {
                let stripped_path = kong.forwarding.strips.then_some(candidate.path);
                self.add_forwarding_headers(kong.item, stripped_path, &mut route);
            }

            // A route that requires HTTPS gets a twin, which rejects or redirects plain HTTP.
            if let Some(status) = kong.plaintext_status {
                route["match"]["scheme"] = json!("http");
                let plaintext = json!({
                    "name": self.name("routes", &format!("{}-http", kong.name)),
                    "match": route["match"],
                    "access": "public",
                    "profile": route["profile"],
                    "respond": (status == 426).then(|| json!({"status": status})),
                    "redirect": (status != 426).then(|| json!({"status": status, "scheme": "https"})),
                });
                written.push(Written {
                    source: kong.item,
                    order,
                    draft: Draft { route: plaintext, blockers: Vec::new() },
                });
                route["match"]["scheme"] = json!("https");
            }

            let blockers = kong.draft.blockers.iter().chain(&candidate.blocker).cloned().collect();
            written.push(Written { source: kong.item, order, draft: Draft { route, blockers } });
        }
    }

    /// Stores the routes, and closes those that the gateway rejects. The parser reports only so many errors
    /// at a time.
    fn close_invalid(&mut self, written: &mut [Written<'_>]) {
        let mut has_changed = true;
        while std::mem::take(&mut has_changed) {
            let section = |Written { draft, .. }: &Written<'_>| {
                if draft.blockers.is_empty() {
                    draft.route.clone()
                } else {
                    output::closed_route(&draft.route, &draft.blockers)
                }
            };
            self.document["routes"] = written.iter().map(section).collect();

            for error in config::gateway::parse(&output::yaml(&self.document)).err().unwrap_or_default() {
                let index = error
                    .path
                    .strip_prefix("routes[")
                    .and_then(|rest| rest.split_once(']')?.0.parse::<usize>().ok());
                if let Some(route) = index.and_then(|index| written.get_mut(index)) {
                    has_changed |= route.draft.blockers.is_empty();
                    route.draft.blockers.push(output::unsupported(route.source, &error));
                }
            }
        }
    }
}

/// A file with `select_tags` has only some of Kong's entities, so a global plugin may protect a route that
/// seems to be public.
fn block_if_plugins_may_be_missing(root: &Item<'_>, draft: &mut Draft) {
    let tags = root.get("_info").get("select_tags");
    if tags.is_set() && draft.route["access"].is_string() && draft.route["respond"].is_null() {
        draft.block(
            &tags,
            "The file has only the entities with these tags. Add any global plugin that it lacks, and \
             remove `select_tags`.",
        );
    }
}

/// Why `path` cannot be converted. `None`: it can.
fn path_blocker(item: &Item<'_>, path: KongPath<'_>, forwarding: &Forwarding) -> Option<Note> {
    if path.is_inexpressible() {
        return Some(item.note("This path cannot be converted."));
    }
    let forms = path.forms(forwarding, false);
    forms.iter().find_map(|form| matching::validate(item, &json!({"path": form.path})).err())
}

/// For each prefix such as `/admin`, whether a route of lower rank would take `/admin.php`. If none would,
/// that path gets 404.
fn contested(candidates: &[Candidate<'_>]) -> Vec<bool> {
    let is_contested = |candidate: &Candidate<'_>| {
        let KongPath::Prefix(prefix) = candidate.path else { return false };
        // A route with the same path takes it only if that route is contested, and then this one is too.
        candidates.iter().any(|other| {
            other.path != candidate.path && other.rank <= candidate.rank && other.path.may_continue(prefix)
        })
    };
    candidates.iter().map(is_contested).collect()
}

fn assign_priorities(written: &mut [Written<'_>]) {
    let orders = Vec::from_iter(written.iter().map(|route| route.order).collect::<BTreeSet<_>>());
    let lowest = (PRIORITY_MAX + 1 - orders.len() as i64).min(0);
    for route in written {
        let priority = lowest + orders.partition_point(|order| *order < route.order) as i64;
        route.draft.route["priority"] = json!((priority != 0).then_some(priority));
    }
}

fn remove_upstream_settings(route: &mut Value) {
    for pointer in [
        "/rewrite",
        "/grpc_web",
        "/headers/request",
        "/values",
        "/access/identity_headers",
        "/access/forward_credential",
    ] {
        if let Some(value) = route.pointer_mut(pointer) {
            *value = Value::Null;
        }
    }
}
