//! Routes a logged request by a configuration as it was written, with the gateway's own route table.
//!
//! A log lacks some of what routes match on. The first configuration fills that in: a request has the headers
//! that its logged route requires, and the host, listener and scheme with which it finds a route. Both
//! configurations then route that same request. Simulated clients only need the result, so a million distinct
//! paths do not make a million clients.

mod rewritten_paths;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use config::action::{Action, Scheme};
use config::meter::Api;
use config::model_routing::ModelMatch;
use config::path_normalization;
use config::route::{Access, Route};
use http::uri::Authority;
use router::policy::ip_restriction::IpRule;
use router::{MatchInput, NoMatch, Table};

use super::access_log::Entry;
use crate::history::request::{RequestedModel, Target, Token};
use crate::revision::costs::requested_name;
use crate::revision::{Revision, access, targets};
use crate::setup::client::KnownRejection;

/// In place of the name of a route.
pub const NO_ROUTE: &str = "(none)";
/// Only routes without `hosts` match it.
const OTHER_HOST: &str = "unknown.invalid";

/// What a configuration does with a request.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Destination {
    pub route: String,
    pub method: String,
    pub is_public: bool,
    pub needs_credentials: bool,
    pub model: Option<RequestedModel>,
    pub rejection: Option<KnownRejection>,
}

/// Why a request is not replayed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum LeftOut {
    #[error("the configuration has no such route")]
    UnknownRoute,
    #[error("no simulated client reaches the route")]
    Unreachable,
    #[error("the route needs credentials and the log has no caller")]
    UnknownCaller,
    #[error("the gateway rejects the path as malformed")]
    InvalidPath,
    #[error("the configuration rejects them")]
    Rejected,
    #[error("they call no model")]
    NoModel,
}

/// A logged request, with values for what the log lacks.
pub struct CompletedRequest<'r> {
    pub target: Target,
    listener: &'r str,
    pub address: IpAddr,
    /// The routes that fit it equally well.
    pub candidates: BTreeSet<&'r str>,
}

pub struct Router<'r> {
    pub revision: &'r Revision,
    /// The index of each route.
    table: Table<usize>,
    indexes: BTreeMap<&'r str, usize>,
    ip_rule: Option<IpRule>,
    route_ip_rules: Vec<Option<IpRule>>,
    /// The values that routes tell apart.
    hosts: Vec<String>,
    listeners: BTreeSet<&'r str>,
    /// Those that forward another path than they receive.
    rewriting_routes: Vec<&'r Route>,
}

impl<'r> Router<'r> {
    pub fn new(revision: &'r Revision) -> Self {
        let written = &revision.written;
        let routes = &written.routes;
        let virtual_hosts = written.listeners.iter().flat_map(|listener| listener.hosts.keys());
        let hosts = BTreeSet::from_iter(routes.iter().flat_map(|it| &it.matches.hosts).chain(virtual_hosts));
        let hosts = hosts.iter().map(|host| host.replacen('*', "any", 1));
        let listeners = routes.iter().flat_map(|route| &route.matches.listeners).map(|name| name.as_str());
        Self {
            revision,
            table: Table::with_listeners(&written.listeners, routes.iter().zip(0..)),
            indexes: routes.iter().map(|route| route.name.as_str()).zip(0..).collect(),
            ip_rule: written.ip_restriction.as_ref().map(IpRule::top_level),
            route_ip_rules: routes
                .iter()
                .map(|it| it.ip_restriction.as_ref().map(IpRule::of_route))
                .collect(),
            hosts: std::iter::once(OTHER_HOST.to_owned()).chain(hosts).collect(),
            listeners: listeners.chain(["http"]).collect(),
            rewriting_routes: routes.iter().filter(|route| rewritten_paths::rewrites_path(route)).collect(),
        }
    }

    /// # Errors
    /// If the entry has neither a valid path nor a known route.
    pub fn complete(&self, entry: &Entry) -> Result<CompletedRequest<'r>, LeftOut> {
        let logged = self.logged_route(entry).map(|index| &self.revision.written.routes[index]);
        let mut target = match logged {
            Some(route) => targets::with_conditions(route).ok_or(LeftOut::Unreachable)?,
            None => Target::default(),
        };
        target.method.clone_from(&entry.method);

        let mut host = entry.host.as_deref().and_then(normalize_host);
        if let Some(uri) = &entry.path {
            let (path, query) = uri.split_once('?').unwrap_or((uri.as_str(), ""));
            let normalized = path_normalization::read(path).map_err(|_| LeftOut::InvalidPath)?;
            target.path = normalized.map_or_else(|| path.to_owned(), |it| it.normalized);
            if !query.is_empty() {
                target.query = Some(query.to_owned());
            }
        } else {
            let route = logged.ok_or(LeftOut::UnknownRoute)?;
            let example = self.example(route.name.as_str(), &entry.method, None)?;
            target.path = example.path;
            host = host.or(Some(example.host));
        }

        let source = logged.and_then(|route| route.matches.sources.first()).map(|network| network.addr());
        let address = entry.address.or(source).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let mut request = CompletedRequest { target, listener: "http", address, candidates: BTreeSet::new() };
        let hosts = if host.is_some() { host.as_slice() } else { self.hosts.as_slice() };
        self.choose_origin(&mut request, hosts, entry);
        self.add_rewriting_candidates(&mut request, entry);
        Ok(request)
    }

    /// Sets the host, listener and scheme that lead to the most plausible route.
    fn choose_origin(&self, request: &mut CompletedRequest<'r>, hosts: &[String], entry: &Entry) {
        let routes: &'r [Route] = &self.revision.written.routes;
        let mut matches = Vec::new();
        for host in hosts {
            request.target.host.clone_from(host);
            for (listener, is_https) in self.listeners.iter().flat_map(|name| [(*name, true), (*name, false)])
            {
                request.listener = listener;
                request.target.is_https = is_https;
                matches.extend(self.find(request).map(|index| (&routes[index], host, listener, is_https)));
            }
        }

        let best = matches.iter().map(|(route, ..)| plausibility(route, entry)).max();
        matches.retain(|(route, ..)| Some(plausibility(route, entry)) == best);
        request.candidates = matches.iter().map(|&(route, ..)| route.name.as_str()).collect();

        let first_longest = matches.iter().rev().max_by_key(|(route, ..)| route.matches.path.text().len());
        if let Some(&(_, host, listener, is_https)) = first_longest {
            request.target.host.clone_from(host);
            request.listener = listener;
            request.target.is_https = is_https;
        }
    }

    /// Replaces a guessed host if `after` restricts the request's route to other hosts that fit the log too.
    /// Otherwise the guess alone would make the request lose its route.
    pub fn align_guessed_host(&self, request: &mut CompletedRequest<'_>, after: &Router<'_>) {
        let Some(index) = self.find(request) else { return };
        let old = &self.revision.written.routes[index];
        let is_successor = |found: usize| {
            let new = &after.revision.written.routes[found];
            let is_renamed = !after.indexes.contains_key(old.name.as_str())
                && !self.indexes.contains_key(new.name.as_str())
                && new.matches.path == old.matches.path;
            new.name == old.name || is_renamed
        };
        if after.find(request).is_some_and(is_successor) {
            return;
        }

        let guess = request.target.host.clone();
        for host in after.hosts.iter().chain(&self.hosts) {
            request.target.host.clone_from(host);
            if self.find(request) == Some(index) && after.find(request).is_some_and(is_successor) {
                return;
            }
        }
        request.target.host = guess;
    }

    /// The index of the route that has the logged name.
    pub fn logged_route(&self, entry: &Entry) -> Option<usize> {
        self.indexes.get(entry.route.as_deref()?).copied()
    }

    /// The route of this name, as it was written.
    pub fn route(&self, name: &str) -> Option<&'r Route> {
        Some(&self.revision.written.routes[*self.indexes.get(name)?])
    }

    /// The index of the route that matches.
    pub fn find(&self, request: &CompletedRequest<'_>) -> Option<usize> {
        self.look_up(request).ok().copied()
    }

    /// The response to a request that matches no route.
    pub fn unrouted(&self, request: &CompletedRequest<'_>) -> Destination {
        let has_other_methods = self.look_up(request).is_err_and(|no_match| !no_match.allowed.is_empty());
        let rejection =
            if has_other_methods { reject(405, "method-not-allowed") } else { reject(404, "no-route") };
        Destination { route: NO_ROUTE.to_owned(), rejection, ..Destination::default() }
    }

    fn look_up(&self, request: &CompletedRequest<'_>) -> Result<&usize, NoMatch<'_, usize>> {
        let target = &request.target;
        let input = MatchInput {
            method: &target.method,
            query: target.query.as_deref(),
            scheme: if target.is_https { Scheme::Https } else { Scheme::Http },
            listener: request.listener,
            ..MatchInput::get(&target.host, &target.path, &target.headers, request.address)
        };
        self.table.find(&input, |it| access::has_claims(&target.claims, &it.matches().claims))
    }

    /// What the route at `index` does with a request.
    ///
    /// # Errors
    /// If simulated clients cannot send such a request.
    pub fn destination(&self, index: usize, entry: &Entry) -> Result<Destination, LeftOut> {
        let route = &self.revision.written.routes[index];
        let model = self.requested_model(route, entry)?;
        let is_unknown_model = model.is_some() && self.revision.called_model(route, model.as_ref()).is_none();
        let mut ip_rules = self.ip_rule.iter().chain(&self.route_ip_rules[index]);
        let is_denied =
            entry.address.is_some_and(|address| ip_rules.any(|rule| rule.check(address).is_err()));
        let rejection = match &route.action {
            _ if is_denied => reject(403, "address-denied"),
            Action::Respond(respond) if respond.status >= 400 => reject(respond.status, ""),
            _ if is_unknown_model => reject(404, "unknown-model"),
            _ => None,
        };

        Ok(Destination {
            route: route.name.to_string(),
            method: entry.method.clone(),
            is_public: route.access == Access::Public,
            needs_credentials: !self.revision.admits(route, Token::None, None),
            model,
            rejection,
        })
    }

    /// The logged model, or else the first one of the API that the path names.
    fn requested_model(&self, route: &Route, entry: &Entry) -> Result<Option<RequestedModel>, LeftOut> {
        let Some(meter) = route.meter.as_deref().filter(|meter| meter.is_llm()) else { return Ok(None) };
        let models = &self.revision.written.models;
        let api = entry.path.as_deref().and_then(api_of_path);

        if let Some(name) = &entry.model {
            let own_api = || meter.apis_of(ModelMatch::find(models, name)?.model).next();
            let api = api.or_else(own_api).unwrap_or(meter.api[0]);
            return Ok(Some(RequestedModel { name: name.clone(), api }));
        }
        if entry.path.is_some() && entry.method != "POST" {
            return Err(LeftOut::NoModel);
        }

        let Some(api) = api else { return Ok(None) };
        let model = models.iter().find(|model| meter.apis_of(model).any(|own| own == api));
        Ok(model.map(|model| RequestedModel { name: requested_name(model), api }))
    }

    /// The request that a simulated client sends to a route, with the logged method if possible.
    ///
    /// # Errors
    /// If there is none.
    pub fn example(
        &self,
        route: &str,
        method: &str,
        model: Option<&RequestedModel>,
    ) -> Result<Target, LeftOut> {
        let route = self.revision.route(route).ok_or(LeftOut::UnknownRoute)?;
        let with = |method: Option<&str>| self.revision.request_with(route, method, model);

        // The response to a HEAD request has no problem type, and a meter accepts only its own calls.
        let is_replayable =
            ["GET", "POST", "PUT", "PATCH", "DELETE"].contains(&method) && route.meter.is_none();
        with(is_replayable.then_some(method)).or_else(|_| with(None)).map_err(|_| LeftOut::Unreachable)
    }
}

/// What each configuration does with a request. `request` is completed by the first.
///
/// # Errors
/// If simulated clients cannot send such a request.
pub fn destinations(
    routers: &[Router<'_>],
    request: &CompletedRequest<'_>,
    entry: &Entry,
) -> Result<Vec<Destination>, LeftOut> {
    let mut destinations = Vec::new();
    for router in routers {
        let is_by_name = destinations.is_empty() && entry.path.is_none();
        let route = if is_by_name { router.logged_route(entry) } else { router.find(request) };
        destinations.push(match route {
            Some(index) => router.destination(index, entry)?,
            None => router.unrouted(request),
        });
    }
    Ok(destinations)
}

fn reject(status: u16, problem: &str) -> Option<KnownRejection> {
    Some(KnownRejection { status, problem: problem.to_owned() })
}

fn normalize_host(text: &str) -> Option<String> {
    let authority: Authority = text.parse().ok()?;
    Some(config::host::normalize(authority.host())?.into_owned())
}

/// Whether it is the logged route, has the logged backend, and forwards at all.
fn plausibility(route: &Route, entry: &Entry) -> [bool; 3] {
    let has_backend = entry.backend.as_deref().map(words).is_some_and(|backend| {
        let mut upstreams = route.upstreams().map(|name| words(name.as_str()));
        upstreams.any(|upstream| backend.contains(&upstream) || upstream.contains(&backend))
    });
    [entry.route.as_deref() == Some(route.name.as_str()), has_backend, route.upstreams().next().is_some()]
}

/// A name in a form in which `contains` finds only whole words.
fn words(name: &str) -> String {
    format!("-{}-", name.replace(['.', '_'], "-"))
}

fn api_of_path(uri: &str) -> Option<Api> {
    let path = uri.split('?').next()?.replace(":streamGenerate", ":generate");
    Api::WORDS.into_iter().map(|(_, api)| api).find(|api| path.ends_with(targets::endpoint(*api)))
}
