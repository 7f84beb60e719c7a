//! The top-level sections of the gateway configuration, in complete and in partially parsed form.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::acme::Acme;
use crate::amount::Unit;
use crate::contract::Contract;
use crate::cors::Cors;
use crate::cost::Cost;
use crate::descriptor::DescriptorRule;
use crate::findings::{Findings, ValuePath};
use crate::flag::Flag;
use crate::identity::Issuer;
use crate::ids::{PlanName, TenantId, UpstreamName};
use crate::ip_restriction::IpRestriction;
use crate::listener::Listener;
use crate::meter::Model;
use crate::quorum_loss::QuorumLoss;
use crate::quota::{Plan, Quota, Tenant};
use crate::reader::{ConfigValue, Diagnostics, Fields};
use crate::response::{Compression, ErrorResponse, RateLimitHeaders};
use crate::route::Route;
use crate::route_defaults::RouteDefaults;
use crate::section::{OWN_NAME, Partial, Section, names};
use crate::shape::Presence::Optional;
use crate::shape::{Key, Shape};
use crate::tcp_route::TcpRoute;
use crate::team::Team;
use crate::upstream::Upstream;

/// Declares the top-level sections: first maps (sorted by name) and lists, then, after `;`, the singletons.
macro_rules! configuration {
    ($(
        $(#[doc = $doc:literal])+
        $(#[serde($($serde:tt)+)])?
        $field:ident: $section:ident $(by $name:ident)? = ($presence:expr, $len_max:expr),
    )+; $(
        $(#[doc = $only_doc:literal])+
        $only:ident: $only_section:ident = $without:literal,
    )+) => {
        /// A complete, validated gateway configuration. The cluster replicates its canonical JSON.
        #[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        pub struct GatewayConfiguration {
            $($(#[doc = $doc])+ $(#[serde($($serde)+)])? pub $field: Vec<$section>,)+
            $(
                $(#[doc = $only_doc])+
                #[serde(default, skip_serializing_if = "Option::is_none")]
                pub $only: Option<$only_section>,
            )+
        }

        /// A gateway configuration whose invalid or missing values are `None`.
        pub(crate) struct PartialConfiguration {
            $(pub $field: Vec<Partial<$section>>,)+
            $(pub $only: Option<Partial<$only_section>>,)+
        }

        pub(crate) fn keys() -> Vec<Key> {
            vec![$(Key {
                name: stringify!($field),
                about: concat!($($doc),+),
                presence: $presence,
                shape: shape::<$section>($len_max, configuration!(@is_map $($name)?)),
            },)+ $(Key {
                name: stringify!($only),
                about: concat!($($only_doc),+),
                presence: Optional($without),
                shape: Shape::Section($only_section::keys()),
            },)+]
        }

        impl PartialConfiguration {
            /// Reads the valid values and reports the rest.
            pub fn read(file: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Self {
                let fields = file.fields(diagnostics, &names(&keys()));
                let fields = fields.unwrap_or_else(|| Fields::none(file));
                // Otherwise an empty or incomplete file would remove every route.
                let is_for_quota_service = fields.get("quotas").is_some() && fields.get("upstreams").is_none();
                if !is_for_quota_service && fields.get("tcp_routes").is_none() {
                    fields.get_required(diagnostics, "routes");
                }
                Self {
                    $($field: {
                        let sections = fields.get(stringify!($field));
                        read::<$section>(sections, $len_max, configuration!(@is_map $($name)?), diagnostics)
                    },)+
                    $($only: fields
                        .get(stringify!($only))
                        .map(|value| $only_section::read(value, diagnostics)),)+
                }
            }

            /// `configuration`, with its tenants replaced by those of a tenants file.
            pub fn with_tenants_of(
                configuration: &GatewayConfiguration,
                file: &ConfigValue<'_>,
                diagnostics: &mut Diagnostics,
            ) -> Self {
                let fields = file.fields(diagnostics, &["tenants"]);
                let fields = fields.unwrap_or_else(|| Fields::none(file));
                let tenants = fields.get_required(diagnostics, "tenants");
                let tenants = read::<Tenant>(tenants, crate::tenants::FILE_TENANTS_MAX, true, diagnostics);
                Self { tenants, ..Self::from(configuration) }
            }

            /// The configuration, if nothing is missing.
            pub fn complete(self) -> Option<GatewayConfiguration> {
                Some(GatewayConfiguration {
                    $($field: self
                        .$field
                        .into_iter()
                        .map(|partial| $section::complete(partial).ok())
                        .collect::<Option<_>>()?,)+
                    $($only: self.$only.map($only_section::complete).transpose().ok()?,)+
                })
            }
        }

        impl From<&GatewayConfiguration> for PartialConfiguration {
            fn from(configuration: &GatewayConfiguration) -> Self {
                Self {
                    $($field: configuration.$field.iter().map(Section::partial).collect(),)+
                    $($only: configuration.$only.as_ref().map(Section::partial),)+
                }
            }
        }

        impl GatewayConfiguration {
            /// Validates the bounds of each value and the order of the sections. Parsing YAML already
            /// guarantees both.
            pub(crate) fn check_values(&self, findings: &mut Findings<'_>) {
                $(
                    let path = ValuePath::section(stringify!($field));
                    if self.$field.len() > $len_max {
                        let found = format!("{} entries", self.$field.len());
                        findings.error(&path, found, format!("at most {}", $len_max));
                    }
                    $(if !self.$field.is_sorted_by(|a, b| a.$name < b.$name) {
                        let expected = "unique names in ascending order";
                        findings.error(&path, "unsorted or duplicate names", expected);
                    })?
                    for (index, section) in self.$field.iter().enumerate() {
                        let _ = index;
                        section.check(&configuration!(@path path section index $($name)?), findings);
                    }
                )+
                $(if let Some(section) = &self.$only {
                    section.check(&ValuePath::section(stringify!($only)), findings);
                })+
            }
        }
    };
    (@is_map) => { false };
    (@is_map $name:ident) => { true };
    (@path $path:ident $section:ident $index:ident) => { $path.index($index) };
    (@path $path:ident $section:ident $index:ident $name:ident) => { $path.key($section.$name.as_str()) };
}

configuration! {
    /// The services that requests are forwarded to.
    upstreams: Upstream by name = (Optional("none"), GatewayConfiguration::UPSTREAMS_MAX),
    /// The identity providers whose tokens are accepted.
    issuers: Issuer by name = (Optional("none"), 1_000),
    /// Rate limits and quotas per tenant, client or address, enforced across the cluster.
    quotas: Quota by name = (Optional("none"), GatewayConfiguration::QUOTAS_MAX),
    /// Rules by which the quota service matches Envoy's descriptors to quotas.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    descriptors: DescriptorRule = (Optional("descriptors name their quota"), 10_000),
    /// Named sets of limits for groups of tenants.
    plans: Plan by name = (Optional("none"), 1_000),
    /// Tenants that have a plan or their own limits.
    tenants: Tenant by id = (Optional("none"), GatewayConfiguration::TENANTS_MAX),
    /// The language models that metered routes serve, with their limits and prices.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    models: Model by name = (Optional("none"), 1_000),
    /// The OpenAPI documents that routes validate requests against.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    contracts: Contract by name = (Optional("none"), 256),
    /// Feature flags that are sent to upstreams.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    flags: Flag by name = (Optional("none"), 1_000),
    /// What each team's operators may use in addition to the team's own upstreams and routes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    teams: Team by name = (Optional("no grants"), 1_000),
    /// Client listeners that every node opens without a restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    listeners: Listener by name = (Optional("only those of the node file"), Listener::COUNT_MAX),
    /// Which requests go where, and who may send them. Their order matters only on `listeners`.
    routes: Route = (
        Optional("none; allowed with `tcp_routes`, or for the quota service with `quotas` and no `upstreams`"),
        GatewayConfiguration::ROUTES_MAX
    ),
    /// Which TCP connections go where, by listener and TLS server name. `route_defaults` does not apply.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    tcp_routes: TcpRoute = (Optional("none"), GatewayConfiguration::ROUTES_MAX),
    /// Custom bodies for the gateway's own errors, on all routes and for requests that match none. The first
    /// match applies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    error_responses: ErrorResponse = (Optional("problem documents"), ErrorResponse::LIST_MAX),
    ;
    /// Defaults for these keys of all routes: `accept`, `body_bytes_max`, `headers`, `keep_request_id`,
    /// `profile`, `quotas`, `request_buffering`, `rewrite_location`, `slo`, `stream_idle_timeout`, `timeout`
    /// and `upgrades`. A route's own value wins, and header edits are combined.
    route_defaults: RouteDefaults = "none",
    /// The CORS policy of routes without their own `cors`, and of the 404 for requests that match no route.
    cors: Cors = "none",
    /// IP allow and deny lists for all requests. A route's own `ip_restriction` applies in addition.
    ip_restriction: IpRestriction = "none",
    /// Response compression for routes without their own `compression`.
    compression: Compression = "none",
    /// The rate limit headers of routes without their own `rate_limit_headers`.
    rate_limit_headers: RateLimitHeaders = "`RateLimit` and `RateLimit-Policy`",
    /// TLS certificates that the cluster orders and renews automatically.
    acme: Acme = "none",
    /// Keeps all routes and quotas serving while a node cannot reach a majority of the voters.
    quorum_loss: QuorumLoss = "such a node returns 503 for credentials and quotas after 5s",
}

impl GatewayConfiguration {
    /// Maximum number of routes.
    pub const ROUTES_MAX: usize = 10_000;
    /// Maximum number of upstreams.
    pub const UPSTREAMS_MAX: usize = 10_000;
    /// Maximum number of quotas.
    pub const QUOTAS_MAX: usize = 1_000;
    /// Maximum number of tenants.
    pub const TENANTS_MAX: usize = 100_000;

    pub fn quota(&self, name: &str) -> Option<&Quota> {
        self.quotas.iter().find(|quota| quota.name.as_str() == name)
    }

    /// Whether the quota of this name counts by tenant, client or claim, so that anonymous callers skip it.
    pub fn needs_identity(&self, quota: &str) -> bool {
        self.quota(quota).is_some_and(|quota| quota.key.iter().any(|part| part.is_authenticated()))
    }

    /// `route` with only the quotas that apply to anonymous callers.
    pub fn anonymous_variant(&self, route: &Route) -> Route {
        let mut variant = route.clone();
        variant.charges.retain(|charge| !self.needs_identity(charge.quota.as_str()));
        variant
    }

    /// Whether a client needs neither a credential nor a listed address to use `route`.
    pub fn is_open(&self, route: &Route) -> bool {
        let mut ip_lists = self.ip_restriction.iter().chain(&route.ip_restriction);
        route.access.required().is_none()
            && route.forward_auth.is_none()
            && route.matches.sources.is_empty()
            && ip_lists.all(|lists| lists.allow.is_empty())
    }

    /// Whether the gateway sends the operator's credential to this upstream.
    pub fn has_credential(&self, upstream: &UpstreamName) -> bool {
        self.upstreams.iter().any(|it| it.name == *upstream && it.credential.is_some())
    }

    pub fn listener(&self, name: &str) -> Option<&Listener> {
        let index = self.listeners.binary_search_by(|listener| listener.name.as_str().cmp(name)).ok()?;
        Some(&self.listeners[index])
    }

    pub fn plan(&self, name: &PlanName) -> Option<&Plan> {
        self.plans.iter().find(|plan| plan.name == *name)
    }

    /// The plan with this [`Plan::original_name`].
    pub fn plan_by_original_name(&self, original: &PlanName) -> Option<&Plan> {
        self.plans.iter().find(|plan| plan.original_name() == original)
    }

    /// The original name of the plan that is called `name`. An unknown name stays as it is.
    pub fn original_plan_name<'a>(&'a self, name: &'a PlanName) -> &'a PlanName {
        self.plan(name).map_or(name, Plan::original_name)
    }

    /// The inverse of [`Self::original_plan_name`].
    pub fn current_plan_name<'a>(&'a self, original: &'a PlanName) -> &'a PlanName {
        self.plan_by_original_name(original).map_or(original, |plan| &plan.name)
    }

    /// The tenant's entry. A tenant record in the cluster takes precedence over it.
    pub fn tenant(&self, id: &TenantId) -> Option<&Tenant> {
        self.tenants.binary_search_by(|tenant| tenant.id.cmp(id)).ok().map(|index| &self.tenants[index])
    }
}

impl PartialConfiguration {
    /// Sets the omitted costs in quotas of requests to 1. The others stay [`Cost::Metered`].
    pub fn fill_in_costs(&mut self) {
        let measured = self.quotas.iter().filter(|quota| quota.unit.unwrap_or_default() != Unit::Requests);
        let measured: BTreeSet<_> = measured.filter_map(|quota| quota.name.as_ref()).collect();
        let defaults = self.route_defaults.iter_mut().map(|defaults| &mut defaults.charges);
        for charge in
            self.routes.iter_mut().map(|route| &mut route.charges).chain(defaults).flatten().flatten()
        {
            if charge.cost == Cost::Metered && !measured.contains(&charge.quota) {
                charge.cost = Cost::ONE;
            }
        }
    }
}

/// Reads a map of sections, sorted by name, or a list of them.
fn read<T: Section>(
    value: Option<&ConfigValue<'_>>,
    len_max: usize,
    is_map: bool,
    diagnostics: &mut Diagnostics,
) -> Vec<Partial<T>> {
    let Some(value) = value else { return Vec::new() };
    let mut sections = if is_map {
        let mut entries = value.entries(diagnostics).unwrap_or_default();
        value.at_most(diagnostics, entries.len(), len_max);
        entries.sort_by(|a, b| a.key().cmp(b.key()));
        entries
    } else {
        value.items(diagnostics, len_max)
    };
    sections.truncate(len_max);
    sections.iter().map(|section| T::read(section, diagnostics)).collect()
}

fn shape<T: Section>(len_max: usize, is_map: bool) -> Shape {
    let (mut own_name, keys): (Vec<Key>, Vec<Key>) =
        T::keys().into_iter().partition(|key| key.name == OWN_NAME);
    let len = (0, len_max);
    let section = Box::new(Shape::Section(keys));
    match own_name.pop() {
        Some(name) if is_map => Shape::Map { name: Box::new(name.shape), value: section, len },
        _ => Shape::List { item: section, len, or_text: false },
    }
}
