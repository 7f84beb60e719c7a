//! Finds route conditions in the syntax of other proxies, such as `/users/:id`. They are valid as literals,
//! so the route silently misses the requests that it was written for.
//!
//! Each is a warning. The router's lint looks up the requests that were meant, and reports an unsafe setting
//! with the same path and sentence if they reach a less protected route.

use std::collections::BTreeMap;

use crate::path::{Path, PathPattern, Template};
use crate::pattern::Pattern;
use crate::reader::nearest;
use crate::route::{Condition, Match};
use crate::yaml::quote;

/// The methods that a typo is compared with, and the registered ones that resemble them.
const METHODS: [&str; 12] = [
    "GET", "HEAD", "POST", "PUT", "DELETE", "CONNECT", "OPTIONS", "TRACE", "PATCH", "QUERY", "TRACK", "PURGE",
];

/// The sentence and the help for `0.0.0.0` or `::` without a prefix length.
pub(crate) const UNSPECIFIED_ADDRESS: (&str, &str) = (
    "This is a single address, which no client has.",
    "write a network; [0.0.0.0/0, \"::/0\"] covers every address",
);

/// A condition that does not mean what it seems to.
pub struct ForeignCondition {
    /// Its path below `match`, such as `hosts[1]`.
    pub key: String,
    pub sentence: String,
    pub help: String,
    /// Matches requests that the condition was meant to match. `None` if they are unknown.
    pub intended: Option<Match>,
}

pub fn conditions(matches: &Match) -> Vec<ForeignCondition> {
    let mut search = Search { matches, found: Vec::new() };
    match &matches.path {
        Path::Prefix(text) | Path::Exact(text) => search.check_literal_path(text),
        Path::Regex(_) => search.check_regex(matches.path.text()),
        Path::Template(_) => {}
    }
    search.check_methods();
    search.check_hosts();
    search.check_sources();
    search.check_header_names();
    search.check_values("headers", &matches.headers, |it| &mut it.headers);
    search.check_values("query", &matches.query, |it| &mut it.query);
    search.check_values("cookies", &matches.cookies, |it| &mut it.cookies);
    search.found
}

type Conditions = BTreeMap<String, Condition>;

struct Search<'a> {
    matches: &'a Match,
    found: Vec<ForeignCondition>,
}

impl Search<'_> {
    fn add(&mut self, key: &str, sentence: &str, help: &str, intended: Option<Match>) {
        self.found.push(ForeignCondition {
            key: key.to_owned(),
            sentence: sentence.to_owned(),
            help: help.to_owned(),
            intended,
        });
    }

    fn with_regex(&self, regex: &str) -> Option<Match> {
        let path = Path::Regex(PathPattern::parse(regex).ok()?);
        Some(Match { path, ..self.matches.clone() })
    }

    fn check_literal_path(&mut self, text: &str) {
        let is_prefix = matches!(self.matches.path, Path::Prefix(_));

        if let Some(template) = as_template(text) {
            let mut help = format!("write {{template: {template:?}}}");
            if is_prefix {
                help += &format!("; the paths below it need a route with \"{template}/{{rest*}}\"");
            }
            let path = Template::parse(&template).ok().map(Path::Template);
            let intended = path.map(|path| Match { path, ..self.matches.clone() });
            let sentence = "A segment that starts with `:` matches only itself, and captures nothing.";
            self.add("path", sentence, &help, intended);
        }

        if text.contains(['|', '[']) || text.contains(".+") || text.ends_with('$') {
            let regex = if is_prefix && !text.ends_with('$') { format!("{text}.*") } else { text.to_owned() };
            self.add(
                if is_prefix { "path" } else { "path.exact" },
                "This path looks like a regular expression, but is compared literally.",
                &format!(
                    "percent-encode the characters that are meant literally, or write {{regex: {regex:?}}}"
                ),
                self.with_regex(&regex),
            );
        }
    }

    fn check_regex(&mut self, text: &str) {
        let unanchored = text.trim_suffix('$');
        if unanchored.ends_with("/*") || text.contains("/*/") {
            let mut regex = unanchored.replace("/*/", "/[^/]+/");
            if regex.ends_with("/*") {
                regex.insert(regex.len() - 1, '.');
            }
            self.add(
                "path.regex",
                "In a regular expression, `/*` matches only slashes.",
                "write `/[^/]+` for one segment, `/?` for an optional slash, or `/.*` for the rest of the path",
                self.with_regex(&regex),
            );
        } else if let Some((path, query)) = text.split_once("\\?")
            && query.contains('=')
        {
            self.add(
                "path.regex",
                "The path does not include the query, so this expression cannot match a query parameter.",
                "use `match.query`",
                self.with_regex(path),
            );
        }
    }

    fn check_methods(&mut self) {
        let matches = self.matches;
        for method in matches.methods.iter().filter(|method| !METHODS.contains(&method.as_str())) {
            let Some(help) = nearest(method, METHODS) else { continue };
            let similar = METHODS.into_iter().filter(|known| nearest(method, [*known]).is_some());
            let intended = Match { methods: similar.map(str::to_owned).collect(), ..matches.clone() };
            let sentence = format!("{} is not a standard HTTP method.", quote(method));
            self.add("methods", &sentence, &help, Some(intended));
        }
    }

    fn check_hosts(&mut self) {
        let matches = self.matches;
        for (index, host) in matches.hosts.iter().enumerate() {
            if matches!(host.as_str(), "_" | "_default_" | "default_server" | "0.0.0.0") {
                self.add(
                    &format!("hosts[{index}]"),
                    "This is not a default host: it matches only requests with exactly this `Host` header.",
                    "omit `hosts` to match every host",
                    Some(Match { hosts: Vec::new(), ..matches.clone() }),
                );
            }
        }
    }

    fn check_sources(&mut self) {
        let matches = self.matches;
        let (sentence, help) = UNSPECIFIED_ADDRESS;
        for (index, network) in matches.sources.iter().enumerate() {
            if network.addr().is_unspecified() && network.prefix_len() == network.max_prefix_len() {
                let intended = Match { sources: Vec::new(), ..matches.clone() };
                self.add(&format!("sources[{index}]"), sentence, help, Some(intended));
            }
        }
    }

    fn check_header_names(&mut self) {
        let matches = self.matches;
        for name in matches.headers.keys() {
            if name == "x-request-id" || name.starts_with("quorumgate-") {
                let mut intended = matches.clone();
                intended.headers.remove(name);
                self.add(
                    &format!("headers.{name}"),
                    "The gateway removes this header before it matches routes.",
                    "match on another header",
                    Some(intended),
                );
            }
        }
    }

    /// `select` finds `conditions` in a copy of the match.
    fn check_values(
        &mut self,
        key: &str,
        conditions: &Conditions,
        select: fn(&mut Match) -> &mut Conditions,
    ) {
        for (name, condition) in conditions {
            let Condition::Equal(text) = condition else { continue };
            // In these headers, `*` is a value.
            if text == "*" && matches!(name.as_str(), "if-match" | "if-none-match") {
                continue;
            }
            let Some(regex) = as_regex(text) else { continue };

            let intended = Pattern::parse(&regex).ok().map(|pattern| {
                let mut intended = self.matches.clone();
                select(&mut intended).insert(name.clone(), Condition::Regex(pattern));
                intended
            });
            self.add(
                &format!("{key}.{name}"),
                "This value looks like a pattern, but is compared literally.",
                &format!("write `{{present: true}}` for any value, or {{regex: {regex:?}}}"),
                intended,
            );
        }
    }
}

/// `/users/{id}` for `/users/:id`; `None` if the path has no such segment.
fn as_template(path: &str) -> Option<String> {
    let convert = |segment: &str| match segment.strip_prefix(':') {
        Some(name) if name.starts_with(|c: char| c.is_ascii_alphabetic()) => {
            format!("{{{}}}", name.to_ascii_lowercase().replace('-', "_"))
        }
        _ => segment.to_owned(),
    };
    let template = path.split('/').map(convert).collect::<Vec<_>>().join("/");
    (template != path).then_some(template)
}

/// Our form of a wildcard, or of a regular expression of nginx or Kong. `None` if `value` is neither.
fn as_regex(value: &str) -> Option<String> {
    let unanchored = |regex: &str| format!(".*(?:{}).*", regex.trim_start());
    if let Some(regex) = value.strip_prefix("~*") {
        return Some(format!("(?i){}", unanchored(regex)));
    }
    if value.starts_with(['~', '^']) {
        return Some(unanchored(value.trim_start_matches('~')));
    }

    // `*/*` and `image/*` are literal values of `Accept`.
    let has_wildcard = (value.starts_with('*') || value.ends_with('*')) && !value.ends_with("/*");
    has_wildcard.then(|| Vec::from_iter(value.split('*').map(regex::escape)).join(".*"))
}
