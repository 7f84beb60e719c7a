//! Compiles a gateway configuration into the structures that requests read. Pure: the caller supplies the
//! secrets.
//!
//! A revision's routes, quotas and keys are compiled and published together, so no request sees a mix of two
//! revisions. Unchanged routes, quotas and verification keys are shared with the previous revision, which
//! keeps verified tokens cached.
//!
//! Only this module decides whether a configuration is usable. `quorumgate check` calls it, the node that
//! receives a configuration calls it before proposing it, and every node calls it on activation. A node
//! activates a revision even if it cannot use a part of it, because the previous revision may admit clients
//! that are now locked out. That part fails closed: tokens for an unusable key, and requests for a route that
//! does not compile, get 503.

mod authentication;
mod charges;
mod lookalikes;
mod reuse;

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use auth::Verifiers;
use auth::login::CookieCipher;
use auth::secrets::{self, Secret, SecretError};
use config::access::{CredentialAccess, CredentialLocation};
use config::action::{Action, SplitBy};
use config::flag::{Flag, FlagName};
use config::gateway::GatewayConfiguration;
use config::identity::{Issuer, SecretSource};
use config::ids::{ContractName, QuotaName, UpstreamName};
use config::quota::{KeyPart, Quota};
use config::route::{Accept, Access, Route};
use config::upstream::Upstream;
use gateway_io::unusable::{self, Unusable};
use http::HeaderValue;
use llm::MeterRule;
use message::edits::{HeaderEdits, RouteEdits};
use message::header_names::Lookalikes;
use message::identity_headers::IdentityHeaders;
use openapi::contract::store::ContractSet;
use quota::QuotaRule;
use state::ids::{LimitId, Revision};
use state::key::limit_id;
use state::secret::SecretKey;

use self::reuse::Reusable;
use super::error::RouteError;
use super::rule::{Choice, RouteRule};
use super::{Common, PreRoutingAuth};
use crate::charging::named_quotas::NamedQuotas;
use crate::charging::usage::UsageRule;
use crate::matching::table::Table;
use crate::matching::tcp_table::TcpTable;
use crate::policy::cache::{CacheRule, CachedServices, caller_headers};
use crate::policy::contract_rule::{self, ContractRule, Served};
use crate::policy::cors::CorsRule;
use crate::policy::decision_headers::{DecisionHeaders, headers_read};
use crate::policy::direct::{Direct, Fallback};
use crate::policy::expressions::{Programs, RouteExpressions, caller_facts, with_effective_upgrades};
use crate::policy::flags::FlagsRule;
use crate::policy::ip_restriction::IpRule;
use crate::policy::lifecycle::LifecycleRule;
use crate::policy::mirror::MirrorRule;
use crate::policy::partition::PartitionRule;
use crate::policy::resource_metadata::ResourceMetadata;
use crate::policy::responses::ResponseRules;
use crate::policy::split::SplitRule;
use crate::policy::trusted_headers::{TrustedHeaders, identity_headers};

/// A compiled revision: everything that requests read. Immutable.
#[derive(Debug)]
pub struct Published {
    pub revision: Revision,
    /// The route table.
    pub table: Table<Arc<RouteRule>>,
    /// Each TCP route is compiled like the HTTP route with the same upstreams, IP lists and quotas.
    pub tcp_table: Arc<TcpTable<Arc<RouteRule>>>,
    /// The token verifiers.
    pub verifiers: Arc<Verifiers>,
    /// How to verify a token before routing, for routes that match by claims. They all read it from the same
    /// locations.
    pub pre_routing_auth: Arc<PreRoutingAuth>,
    /// Settings that do not depend on the route.
    pub common: Arc<Common>,
    pub quotas: BTreeMap<LimitId, Arc<QuotaRule>>,
    /// Kept for the next revision, which need not compile them again.
    pub contracts: ContractSet,
    /// Unchanged upstreams are shared between revisions, which makes the lookup of their connection pools
    /// fast.
    pub(super) upstreams: BTreeMap<UpstreamName, Arc<Upstream>>,
    /// The parts that this node cannot use. They fail closed.
    pub problems: Box<[Unusable]>,
    /// What `verifiers` was compiled from, including the fingerprints of secrets.
    issuers: Vec<Issuer>,
    /// Claims that routes match on: `verifiers` keeps their values.
    claims: BTreeSet<String>,
    /// What the next revision is compared with.
    pub(super) source: Source,
    header_names: Arc<BTreeSet<String>>,
    /// In the order of the configuration.
    pub(super) rules: Vec<Arc<RouteRule>>,
}

impl Published {
    /// All problems, one per line. `None` if the whole configuration is usable.
    pub fn problem(&self) -> Option<String> {
        (!self.problems.is_empty()).then(|| unusable::lines(&self.problems))
    }
}

/// The input of [`compile`]: one revision from the cluster's view.
#[derive(Clone, Debug)]
pub struct Source {
    pub revision: Revision,
    pub document: Arc<GatewayConfiguration>,
    /// The documents of its contracts.
    pub contracts: ContractSet,
    /// The cluster secret, for keyed hashes such as quota keys.
    pub secret: SecretKey,
}

/// Compiles a revision, and records the parts that this node cannot use. `read` loads a secret; it is not
/// called if the verifiers of `last` can be reused.
pub fn compile(
    source: &Source,
    last: Option<&Published>,
    read: impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
) -> Published {
    let document = &source.document;
    let mut problems = Vec::new();

    let programs = Programs::compile(document.expressions());
    for invalid in programs.errors_in_defaults(document) {
        problems.push(Unusable { path: "route_defaults".to_owned(), why: invalid.to_string() });
    }

    let claims = claims_read(document, &programs);
    let verifiers = match last {
        Some(last)
            if last.issuers == document.issuers
                && last.claims == claims
                && last.verifiers.is_fully_usable() =>
        {
            Arc::clone(&last.verifiers)
        }
        _ => {
            let (verifiers, unusable) = Verifiers::compile(source.revision, &document.issuers, read);
            problems.extend(unusable);
            Arc::new(verifiers.keeping(claims.iter().map(String::as_str)))
        }
    };

    let quotas: BTreeMap<LimitId, Arc<QuotaRule>> =
        document.quotas.iter().filter_map(|quota| rule_of(quota, last)).collect();
    let upstreams = share_upstreams(document, last);
    let responses = ResponseRules::top_level(document).unwrap_or_else(|error| {
        problems.push(Unusable { path: "error_responses".to_owned(), why: error.to_string() });
        ResponseRules::default()
    });

    let compiler = Compiler {
        source,
        responses: &responses,
        verifiers: &verifiers,
        programs: &programs,
        upstreams: upstreams.clone(),
        quotas: document.quotas.iter().map(|quota| (quota.name.clone(), Arc::new(quota.clone()))).collect(),
        rules: &quotas,
        flags: document.flags.iter().map(|flag| (flag.name.clone(), Arc::new(flag.clone()))).collect(),
        header_names: Arc::new(lookalikes::shared_names(document)),
        trusted: TrustedHeaders::of(document, &programs),
        contracts: contract_rule::serve_all(source, &mut problems),
        cached_services: CachedServices::of(document),
        usage: OnceCell::new(),
        ip_restriction: document.ip_restriction.as_ref().map(IpRule::top_level).map(Arc::new),
    };

    let rules = compiler.all_routes(last, &mut problems);
    let table =
        Table::with_listeners(&document.listeners, rules.iter().map(|rule| (&rule.route, Arc::clone(rule))))
            .with_variants(document, |rule| &rule.route);
    let tcp_table = Arc::new(compiler.tcp_table(&mut problems));
    let pre_routing_auth = Arc::new(pre_routing_auth(document, &verifiers));
    let common = Arc::new(compiler.common(&rules, &mut problems));
    let header_names = Arc::clone(&compiler.header_names);

    Published {
        revision: source.revision,
        table,
        tcp_table,
        verifiers,
        pre_routing_auth,
        common,
        quotas,
        contracts: source.contracts.clone(),
        upstreams,
        problems: problems.into(),
        issuers: document.issuers.clone(),
        claims,
        source: source.clone(),
        header_names,
        rules,
    }
}

/// Prepares a configuration for proposal: inlines its public key files, adds the fingerprints of its secrets,
/// and compiles it as every node will. Returns the parts that this node cannot use.
pub fn prepare(
    document: &mut GatewayConfiguration,
    contracts: &ContractSet,
    active: Option<&Published>,
    read_file: impl Fn(&str) -> io::Result<Vec<u8>>,
    mut read_secret: impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
) -> Vec<Unusable> {
    let mut problems = secrets::resolve_public_files(document, read_file);
    problems.extend(secrets::fill_fingerprints(document, &mut read_secret));
    for upstream in &document.upstreams {
        if let Some(credential) = &upstream.credential
            && let Err(error) = read_secret(&credential.source)
        {
            problems.push(Unusable::of_credential(&upstream.name, error.to_string()));
        }
    }
    problems.extend(auth::tls::client_certificates::problems(&document.listeners));

    // The cluster secret affects only hashes, so any value will do. That of `active` lets its routes be
    // reused.
    let source = Source {
        revision: Revision(active.map_or(0, |active| active.revision.0 + 1)),
        document: Arc::new(std::mem::take(document)),
        contracts: contracts.clone(),
        secret: active.map_or(SecretKey::new([0; 16]), |active| active.source.secret),
    };

    // Reused verifiers would hide that a secret has disappeared since they were compiled.
    let can_reuse = active.is_some() && {
        let (_, unusable_keys) =
            Verifiers::compile(source.revision, &source.document.issuers, &mut read_secret);
        unusable_keys.is_empty()
    };
    let last = if can_reuse { active } else { None };
    let unusable = compile(&source, last, read_secret).problems;
    *document = Arc::unwrap_or_clone(source.document);

    let is_new = |problem: &Unusable| problems.iter().all(|known| known.path != problem.path);
    let others: Vec<Unusable> = unusable.into_iter().filter(is_new).collect();
    problems.extend(others);
    problems
}

/// The claims that routes, quota keys and expressions read.
fn claims_read(document: &GatewayConfiguration, programs: &Programs) -> BTreeSet<String> {
    let of_routes = document.routes.iter().flat_map(Route::claims);
    let of_quotas = document.quotas.iter().flat_map(|quota| &quota.key).filter_map(|part| match part {
        KeyPart::Claim(name) => Some(name.as_str()),
        _ => None,
    });
    of_routes.chain(of_quotas).chain(programs.claims()).map(str::to_owned).collect()
}

/// The upstreams by name. Unchanged ones are shared with the last revision.
fn share_upstreams(
    document: &GatewayConfiguration,
    last: Option<&Published>,
) -> BTreeMap<UpstreamName, Arc<Upstream>> {
    let share = |upstream: &Upstream| match last.and_then(|last| last.upstreams.get(&upstream.name)) {
        Some(known) if **known == *upstream => Arc::clone(known),
        _ => Arc::new(upstream.clone()),
    };
    document.upstreams.iter().map(|upstream| (upstream.name.clone(), share(upstream))).collect()
}

fn pre_routing_auth(document: &GatewayConfiguration, verifiers: &Arc<Verifiers>) -> PreRoutingAuth {
    let by_claims = document.routes.iter().filter(|route| !route.matches.claims.is_empty());
    let accesses: Vec<&CredentialAccess> = by_claims.filter_map(|route| route.access.credentials()).collect();
    let uses_introspection = |access: &&CredentialAccess| {
        verifiers.introspection_issuer().is_some_and(|issuer| access.issuers.contains(issuer))
    };

    PreRoutingAuth {
        places: accesses.first().map_or_default(|access| access.credential_locations()).into(),
        may_introspect: accesses.iter().any(uses_introspection),
        verifiers: Arc::clone(verifiers),
    }
}

/// Compiles a rate limit, reusing the rule of the last revision if it is unchanged.
fn rule_of(quota: &Quota, last: Option<&Published>) -> Option<(LimitId, Arc<QuotaRule>)> {
    let limit_id = limit_id(quota);
    let rule = QuotaRule {
        name: quota.name.clone(),
        limit_id,
        wait: quota.wait,
        on_quorum_loss: quota.on_quorum_loss,
        limit: quota.limit.rate()?,
        counts: Default::default(),
    };
    let kept = last.and_then(|last| last.quotas.get(&limit_id)).filter(|kept| ***kept == rule);
    Some((limit_id, kept.cloned().unwrap_or_else(|| Arc::new(rule))))
}

struct Compiler<'a> {
    source: &'a Source,
    /// The top-level ones.
    responses: &'a ResponseRules,
    verifiers: &'a Arc<Verifiers>,
    programs: &'a Programs,
    upstreams: BTreeMap<UpstreamName, Arc<Upstream>>,
    quotas: BTreeMap<QuotaName, Arc<Quota>>,
    rules: &'a BTreeMap<LimitId, Arc<QuotaRule>>,
    flags: BTreeMap<FlagName, Arc<Flag>>,
    contracts: BTreeMap<ContractName, Arc<Served>>,
    header_names: Arc<BTreeSet<String>>,
    trusted: TrustedHeaders<'a>,
    cached_services: CachedServices<'a>,
    /// Shared by all routes with `usage: true`, because it can have a key for each route.
    usage: OnceCell<Arc<UsageRule>>,
    ip_restriction: Option<Arc<IpRule>>,
}

impl Compiler<'_> {
    /// A rule for each route, in order. A route that does not compile fails closed, and is added to
    /// `problems`.
    fn all_routes(&self, last: Option<&Published>, problems: &mut Vec<Unusable>) -> Vec<Arc<RouteRule>> {
        let routes = &self.source.document.routes;
        let reusable = last.and_then(|last| Reusable::of(last, self));

        let mut rules = Vec::with_capacity(routes.len());
        for (index, route) in routes.iter().enumerate() {
            if let Some(rule) = reusable.as_ref().and_then(|reusable| reusable.rule(route)) {
                rules.push(rule);
                continue;
            }

            let effective = llm::with_defaults(route);
            let rule =
                self.route_with_variants(&with_effective_upgrades(&effective)).unwrap_or_else(|error| {
                    problems.push(Unusable { path: format!("routes[{index}]"), why: error.to_string() });
                    self.closed_route(route)
                });
            rules.push(Arc::new(rule));
        }
        rules
    }

    /// A TCP route that does not compile fails closed, and is added to `problems`.
    fn tcp_table(&self, problems: &mut Vec<Unusable>) -> TcpTable<Arc<RouteRule>> {
        TcpTable::new(&self.source.document, |index, tcp_route| {
            let route = tcp_route.to_route();
            Arc::new(self.route(&route).unwrap_or_else(|error| {
                problems.push(Unusable { path: format!("tcp_routes[{index}]"), why: error.to_string() });
                RouteRule::closed(route, self.source.revision)
            }))
        })
    }

    /// Rejects every request, with the route's CORS and response headers if those compile.
    fn closed_route(&self, route: &Route) -> RouteRule {
        RouteRule {
            responses: self.responses.clone(),
            cors: self.cors(route).unwrap_or_default(),
            edits: Arc::new(RouteEdits::compile(route, HeaderEdits::default()).unwrap_or_default()),
            ..RouteRule::closed(route.clone(), self.source.revision)
        }
    }

    /// The settings that do not depend on the route. Those that do not compile are added to `problems`.
    fn common(&self, routes: &[Arc<RouteRule>], problems: &mut Vec<Unusable>) -> Common {
        let document = &self.source.document;
        let cors = document.cors.as_ref().map(CorsRule::compile).transpose();
        let cors = cors.unwrap_or_else(|error| {
            problems.push(Unusable { path: "cors".to_owned(), why: error.to_string() });
            None
        });

        let defaults = document.route_defaults.as_ref();
        let always = defaults.map(|defaults| HeaderEdits::setting(&defaults.headers.response.always));
        let response_edits = always.transpose().unwrap_or_else(|error| {
            problems.push(Unusable { path: "route_defaults".to_owned(), why: error.to_string() });
            None
        });

        Common {
            response_edits: response_edits.unwrap_or_default(),
            cors,
            ip_restriction: self.ip_restriction.clone(),
            responses: self.responses.clone(),
            verifiers: Arc::clone(self.verifiers),
            cookie_cipher: CookieCipher::new(self.source.secret),
            credential_parameters: credential_names(document, |location| match location {
                CredentialLocation::Query(name) => Some(name),
                _ => None,
            }),
            credential_headers: credential_names(document, |location| match location {
                CredentialLocation::Header(name) => Some(name),
                _ => None,
            }),
            named_quotas: NamedQuotas::compile(self.source, self.rules, routes),
        }
    }

    fn route_with_contract(&self, route: &Route) -> Result<RouteRule, RouteError> {
        let mut rule = self.route(route)?;
        if let Some(settings) = &route.contract {
            let served = self.contracts.get(&settings.name).cloned();
            let served = served.ok_or_else(|| RouteError::Contract { name: settings.name.clone() })?;
            let variant = |variant: &Route| self.route(&Self::with_flood_limits_of(&rule, variant));
            let contract = ContractRule::compile(&self.source.document, route, settings, served, variant)?;
            rule.contract = Some(Box::new(contract));
        }
        Ok(rule)
    }

    // References were validated at parse time. One can be dangling here only if a node of another version
    // accepted it.
    fn route(&self, route: &Route) -> Result<RouteRule, RouteError> {
        for pattern in route.matches.patterns() {
            pattern
                .validate()
                .map_err(|rule| RouteError::Pattern { pattern: pattern.as_str().to_owned(), rule })?;
        }

        let document = &self.source.document;
        let upstream_names = || route.upstreams_with_models(&document.models);
        let upstreams = upstream_names().map(|name| self.upstream(name)).collect::<Result<_, _>>()?;
        let (choice, direct) = match &route.action {
            Action::Upstream(_) | Action::Usage(_) => (None, None),
            Action::Split(split) => {
                (Some(Choice::Split(SplitRule::compile(split, self.source.secret)?)), None)
            }
            Action::Partition(partition) => {
                (Some(Choice::Partition(PartitionRule::compile(partition))), None)
            }
            Action::Redirect(redirect) => (None, Some(Direct::redirect(redirect)?)),
            Action::Respond(respond) => (None, Some(Direct::respond(respond)?)),
        };
        let mirror = self.mirror(route)?;
        let flags = route.flags.iter().map(|name| self.flag(name)).collect::<Result<_, _>>()?;

        // A client must not supply a header that one of the upstreams trusts.
        let trusted_headers = upstream_names().flat_map(|name| self.trusted.by(name));
        let request_edits = HeaderEdits::of_request(&route.headers.request)?.removing(trusted_headers)?;
        let decision_headers = self.decision_headers(route, &request_edits);

        let expressions = RouteExpressions::compile(document, route, self.programs, &self.trusted)?;
        let (pre_auth_charges, charges) = self.charges(route, &decision_headers, expressions.as_ref())?;
        let hedge_after = if charges.forbids_hedging() { None } else { route.hedge_after };

        let quotas = route.charges.iter().filter_map(|charge| self.quotas.get(&charge.quota));
        let mut key_parts: Vec<KeyPart> = quotas.flat_map(|quota| quota.key.iter().cloned()).collect();
        key_parts.extend(split_part(&route.action));
        if route.access == Access::Public
            && let Some(feature) = feature_needing_identity(route, &key_parts)
        {
            return Err(RouteError::NeedsAuthentication { feature });
        }

        Ok(RouteRule {
            route: Route { hedge_after, ..route.clone() },
            upstreams,
            choice,
            mirror,
            contract: None,
            meter: self.meter(route)?,
            flags: FlagsRule::new(flags, self.source.secret),
            forward_auth: self.forward_auth(route)?,
            issuer_service: self.issuer_service(route)?,
            anonymous: None,
            resource_metadata: self.resource_metadata(route),
            cors: self.cors(route)?,
            ip_restrictions: self.ip_restrictions(route),
            responses: self.responses.for_route(route)?,
            lifecycle: route.lifecycle.as_deref().map(LifecycleRule::compile).transpose()?.map(Box::new),
            cache: CacheRule::compile(document, route),
            purged_upstreams: self.cached_services.purged_through(route),
            caller_headers: caller_headers(document, route, &self.trusted),
            fallback: route.fallback.as_deref().map(Fallback::compile).transpose()?.map(Box::new),
            direct,
            usage: if matches!(route.action, Action::Usage(_)) { Some(self.usage()) } else { None },
            host: host_of(route)?,
            lookalikes: Lookalikes {
                keeps_underscores: route.accepts(Accept::Underscores),
                known: self.known_header_names(route, expressions.as_ref()),
            },
            expressions: expressions.map(Box::new),
            edits: Arc::new(RouteEdits::compile(route, request_edits)?),
            identity_headers: match route.access.credentials() {
                Some(access) => IdentityHeaders::compile(&access.identity_headers)?,
                None => IdentityHeaders::default(),
            },
            decision_headers,
            revision: self.source.revision,
            reused_in: Default::default(),
            access: self.access(&route.access, &key_parts),
            pre_auth_charges,
            charges,
        })
    }

    fn upstream(&self, name: &UpstreamName) -> Result<Arc<Upstream>, RouteError> {
        self.upstreams.get(name).cloned().ok_or_else(|| RouteError::undefined("upstream", name))
    }

    fn flag(&self, name: &FlagName) -> Result<Arc<Flag>, RouteError> {
        self.flags.get(name).cloned().ok_or_else(|| RouteError::undefined("flag", name))
    }

    fn mirror(&self, route: &Route) -> Result<Option<Box<MirrorRule>>, RouteError> {
        let Some(mirror) = &route.mirror else { return Ok(None) };
        // A copy would cost what no quota has reserved.
        if route.meter.is_some() {
            return Ok(None);
        }

        let mut rule = MirrorRule::new(mirror.clone(), self.upstream(&mirror.upstream)?, self.source.secret);

        // The copy is made after the route has set its own headers.
        let facts = caller_facts(&self.source.document, route, &mirror.upstream, self.programs);
        let is_set = |name: &String| {
            route.headers.request.set.contains_key(name)
                || facts.iter().any(|fact| fact.header == name)
                || identity_headers(route).any(|own| own == name)
                || route.access.headers_from_service(&self.source.document.issuers).contains(name)
        };
        let untrusted = self.trusted.by(&mirror.upstream).filter(|name| !is_set(name));
        rule.untrusted = HeaderEdits::default().removing(untrusted)?;
        Ok(Some(Box::new(rule)))
    }

    fn meter(&self, route: &Route) -> Result<Option<Box<MeterRule>>, RouteError> {
        let Some(meter) = &route.meter else { return Ok(None) };
        let rule = MeterRule::compile(meter, &self.source.document);
        Ok(Some(Box::new(rule.ok_or_else(|| RouteError::undefined("the meter's", "`api`"))?)))
    }

    fn usage(&self) -> Arc<UsageRule> {
        let compile = || Arc::new(UsageRule::compile(&self.source.document, self.source.secret));
        Arc::clone(self.usage.get_or_init(compile))
    }

    fn resource_metadata(&self, route: &Route) -> Option<Box<ResourceMetadata>> {
        ResourceMetadata::compile(route.access.credentials()?, &self.source.document.issuers).map(Box::new)
    }

    fn cors(&self, route: &Route) -> Result<Option<Box<CorsRule>>, RouteError> {
        let cors = route.cors.as_deref().or(self.source.document.cors.as_ref());
        Ok(cors.map(CorsRule::compile).transpose()?.map(Box::new))
    }

    fn ip_restrictions(&self, route: &Route) -> Box<[Arc<IpRule>]> {
        let own = route.ip_restriction.as_ref().map(IpRule::of_route).map(Arc::new);
        self.ip_restriction.iter().cloned().chain(own).collect()
    }

    fn decision_headers(&self, route: &Route, edits: &HeaderEdits) -> DecisionHeaders {
        let quotas = route.charges.iter().filter_map(|charge| self.quotas.get(&charge.quota));
        let flags = route.flags.iter().filter_map(|name| self.flags.get(name));
        let upstreams = route
            .upstreams_with_models(&self.source.document.models)
            .filter_map(|name| self.upstreams.get(name));
        let read =
            headers_read(route, quotas.map(Arc::as_ref), flags.map(Arc::as_ref), upstreams.map(Arc::as_ref));
        let from_service = route.access.headers_from_service(&self.source.document.issuers);
        DecisionHeaders::compile(route, from_service, read, |name| edits.removes(name))
    }
}

/// The names of the locations, of the kind that `name_of` selects, from which any route reads a credential.
fn credential_names(
    document: &GatewayConfiguration,
    name_of: impl Fn(&CredentialLocation) -> Option<&String>,
) -> BTreeSet<String> {
    let accesses = document.routes.iter().filter_map(|route| route.access.credentials());
    let sources = accesses.flat_map(|access| &access.credential_from);
    sources.filter_map(|source| name_of(&source.location)).cloned().collect()
}

/// The first feature of a route that works only for authenticated clients, as an error message names it.
fn feature_needing_identity(route: &Route, key_parts: &[KeyPart]) -> Option<&'static str> {
    if matches!(route.action, Action::Usage(_)) {
        Some("`usage`")
    } else if route.deciding_claims().next().is_some() {
        Some("claims")
    } else if split_part(&route.action).is_some() {
        Some("a split by tenant or client")
    } else if key_parts.iter().any(KeyPart::is_authenticated) {
        Some("a quota keyed by tenant, client or claim")
    } else {
        None
    }
}

/// The identity attribute that a split needs to choose a branch.
fn split_part(action: &Action) -> Option<KeyPart> {
    match action {
        Action::Split(split) => match split.by {
            SplitBy::Tenant => Some(KeyPart::Tenant),
            SplitBy::Client => Some(KeyPart::Client),
            SplitBy::Address | SplitBy::Request => None,
        },
        // A partition handles requests without a tenant itself.
        Action::Upstream(_)
        | Action::Partition(_)
        | Action::Redirect(_)
        | Action::Respond(_)
        | Action::Usage(_) => None,
    }
}

/// The `Host` for a route's upstreams, if the route sets one.
fn host_of(route: &Route) -> Result<Option<HeaderValue>, RouteError> {
    let host = route.rewrite.as_ref().and_then(|rewrite| rewrite.host.as_ref());
    let value = |host: &String| {
        HeaderValue::from_bytes(host.as_bytes()).map_err(|_| RouteError::invalid("host", host))
    };
    host.map(value).transpose()
}

#[cfg(test)]
pub(crate) mod tests;
