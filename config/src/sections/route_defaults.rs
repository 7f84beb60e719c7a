//! `route_defaults`: settings that every route inherits.
//!
//! Parsing copies them into the routes, so validation, authorization and the router all see the effective
//! values. The section is stored too: only an operator without a team may change it, and it applies to
//! requests that match no route.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::expressions::{NamedExpressions, Rules, named_expressions, rules};
use crate::headers::{HeaderValues, Headers};
use crate::http::parse_protocol;
use crate::kind::{Boolean, DurationIn, Kind, Size, Words, text, texts, timeout};
use crate::profile::Profile;
use crate::route::charges::{self, Charges};
use crate::route::{Accept, Charge, Route};
use crate::section::{Partial, defaults, section};
use crate::slo::Objectives;

section! {
    /// The keys of a route that can have a default.
    stored pub struct RouteDefaults {
        /// The profile of routes that name none. The other keys of this section take precedence over any
        /// profile.
        profile: Profile = Words(&Profile::WORDS).or("strict"),
        /// Path forms and header names that are otherwise rejected or dropped.
        accept: Vec<Accept> = texts(Words(&Accept::WORDS), Accept::WORDS.len()).or_empty("none"),
        /// The largest request body.
        body_bytes_max: Option<u64> = Size(0..=1 << 40).optional("none"),
        /// Whether to read the whole request body before contacting the upstream.
        request_buffering: bool = Boolean.or("false"),
        /// Access rules, in addition to those of each route. A route's rule replaces one of the same name.
        require: Rules = rules().or_empty("none"),
        /// Values, in addition to those of each route. A route's value replaces one of the same name.
        values: NamedExpressions = named_expressions().or_empty("none"),
        /// The quotas of routes that list none.
        #[serde(with = "charges::stored")]
        charges as "quotas": Vec<Charge> = Charges.or_empty("none"),
        /// Timeout from the request headers to the response headers.
        timeout: Option<Duration> = timeout().optional("none"),
        /// How long a response body, a gRPC stream or a WebSocket may be idle.
        stream_idle_timeout: Option<Duration> =
            DurationIn(Duration::from_millis(1)..=Duration::from_hours(24)).optional("none"),
        /// Whether redirects that name the endpoint are rewritten to point to the gateway.
        rewrite_location: bool = Boolean.or("true"),
        /// Whether to keep the `X-Request-Id` of a trusted proxy.
        keep_request_id: bool = Boolean.or("false"),
        /// Protocols that clients may upgrade to, such as `websocket`.
        upgrades: Vec<String> = texts(text(parse_protocol), 8).or_empty("none"),
        /// Header edits, which are combined with those of each route.
        headers: Headers = section().or_empty("none"),
        /// Service level objectives.
        slo: Option<Objectives> = section().optional("none"),
    }
}

/// Declares the keys whose default a route's own value replaces as a whole: all but `headers`, `require`
/// and `values`.
macro_rules! replaced_keys {
    ($($variant:ident = $key:literal: $field:ident,)+) => {
        /// A key of [`RouteDefaults`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum DefaultKey {
            $($variant,)+
            Headers,
            Require,
            Values,
        }

        impl DefaultKey {
            pub(crate) const WORDS: [(&str, Self); 14] = [
                $(($key, Self::$variant),)+
                ("headers", Self::Headers),
                ("require", Self::Require),
                ("values", Self::Values),
            ];
        }

        impl RouteDefaults {
            /// Fills in the values that `route` inherits, and returns the keys that it takes as a whole.
            pub(crate) fn apply(&self, route: &mut Partial<Route>) -> Vec<&'static str> {
                let unset: Self = defaults();
                let forwards =
                    route.action.as_ref().is_some_and(|action| action.upstreams().next().is_some());
                let ignored = route.ignore_defaults.get_or_insert_default();

                let mut inherited = Vec::new();
                $(if self.$field != unset.$field && DefaultKey::$variant.applies(forwards, ignored) {
                    match &route.$field {
                        None => {
                            route.$field = Some(self.$field.to_owned());
                            inherited.push($key);
                        }
                        // A value such as `[]` is not stored, so an exported route would inherit the default.
                        Some(own) if *own == unset.$field => ignored.push(DefaultKey::$variant),
                        Some(_) => {}
                    }
                })+

                if DefaultKey::Headers.applies(forwards, ignored) {
                    combine(route.headers.get_or_insert_default(), &self.headers, forwards);
                }
                if DefaultKey::Require.applies(forwards, ignored) {
                    add_expressions(route.require.get_or_insert_default(), &self.require);
                }
                if DefaultKey::Values.applies(forwards, ignored) {
                    add_expressions(route.values.get_or_insert_default(), &self.values);
                }
                inherited
            }

            /// The inverse of [`RouteDefaults::apply`]: removes the values that `route` would inherit anyway.
            pub(crate) fn remove_from(&self, route: &mut Route) {
                let unset: Self = defaults();
                let forwards = route.upstreams().next().is_some();
                $(if route.$field == self.$field
                    && DefaultKey::$variant.applies(forwards, &route.ignore_defaults)
                {
                    route.$field = unset.$field;
                })+
                if DefaultKey::Headers.applies(forwards, &route.ignore_defaults) {
                    route.headers = own_edits(&route.headers, &self.headers, forwards);
                }
                if DefaultKey::Require.applies(forwards, &route.ignore_defaults) {
                    route.require.retain(|name, source| self.require.get(name) != Some(&*source));
                }
                if DefaultKey::Values.applies(forwards, &route.ignore_defaults) {
                    route.values.retain(|name, source| self.values.get(name) != Some(&*source));
                }
            }
        }
    };
}

replaced_keys! {
    Profile = "profile": profile,
    Accept = "accept": accept,
    BodyBytesMax = "body_bytes_max": body_bytes_max,
    RequestBuffering = "request_buffering": request_buffering,
    Quotas = "quotas": charges,
    Timeout = "timeout": timeout,
    StreamIdleTimeout = "stream_idle_timeout": stream_idle_timeout,
    RewriteLocation = "rewrite_location": rewrite_location,
    KeepRequestId = "keep_request_id": keep_request_id,
    Upgrades = "upgrades": upgrades,
    Slo = "slo": slo,
}

impl DefaultKey {
    /// `forwards`: whether the route has an upstream.
    fn applies(self, forwards: bool, ignored: &[Self]) -> bool {
        let needs_upstream = matches!(
            self,
            Self::Timeout
                | Self::StreamIdleTimeout
                | Self::RewriteLocation
                | Self::Upgrades
                | Self::RequestBuffering
        );
        (forwards || !needs_upstream) && !ignored.contains(&self)
    }
}

fn add_expressions<T: Clone>(own: &mut BTreeMap<String, T>, defaults: &BTreeMap<String, T>) {
    for (name, source) in defaults {
        own.entry(name.clone()).or_insert_with(|| source.clone());
    }
}

/// Adds the default edits, except for headers that the route itself removes or replaces.
fn combine(headers: &mut Headers, defaults: &Headers, forwards: bool) {
    let Headers { request, response } = headers;
    if forwards {
        let replaced = Vec::from_iter(request.remove.iter().chain(request.set.keys()).cloned());
        add_values(&mut request.set, &defaults.request.set, &replaced);
        add_values(&mut request.add, &defaults.request.add, &replaced);
        add_names(&mut request.remove, &defaults.request.remove);
    }
    let replaced = response.remove.iter().chain(response.set.keys()).chain(response.always.keys());
    let replaced = Vec::from_iter(replaced.cloned());
    add_values(&mut response.set, &defaults.response.set, &replaced);
    add_values(&mut response.add, &defaults.response.add, &replaced);
    // A route's `set` does not apply to errors, so they keep the default.
    add_values(&mut response.always, &defaults.response.always, &response.remove);
    add_names(&mut response.remove, &defaults.response.remove);
}

fn add_values(own: &mut HeaderValues, defaults: &HeaderValues, except: &[String]) {
    for (name, value) in defaults.iter().filter(|(name, _)| !except.contains(name)) {
        own.entry(name.clone()).or_insert_with(|| value.clone());
    }
}

fn add_names(own: &mut Vec<String>, defaults: &[String]) {
    for name in defaults {
        if !own.contains(name) {
            own.push(name.clone());
        }
    }
}

/// Edits that [`combine`] turns into `effective`, if possible without those of `defaults`.
fn own_edits(effective: &Headers, defaults: &Headers, forwards: bool) -> Headers {
    let mut own = effective.clone();
    own.request.remove.retain(|name| !defaults.request.remove.contains(name));
    own.response.remove.retain(|name| !defaults.response.remove.contains(name));
    for (values, inherited) in [
        (&mut own.request.set, &defaults.request.set),
        (&mut own.request.add, &defaults.request.add),
        (&mut own.response.set, &defaults.response.set),
        (&mut own.response.add, &defaults.response.add),
        (&mut own.response.always, &defaults.response.always),
    ] {
        values.retain(|name, value| inherited.get(name) != Some(&*value));
    }
    let mut combined = own.clone();
    combine(&mut combined, defaults, forwards);
    if combined == *effective { own } else { effective.clone() }
}
