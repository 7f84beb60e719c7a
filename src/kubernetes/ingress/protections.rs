//! Turns the annotations that restrict access to the paths of an Ingress into settings of its rules.
//!
//! `satisfy: any` and `limit-allowlist` exempt some networks from a protection. Each exemption becomes a
//! further rule that matches those networks, before the rule for all other clients.

use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::{Value, json};

use super::annotations::AnnotationParser;
use super::basic_auth::BasicAuth;
use super::catalog::Handling;
use super::external_auth::{AuthUrlError, ExternalAuth};
use super::nested_locations::NestingError;
use super::passthrough::PassthroughError;
use super::rate_limits::RateLimits;
use super::{AdmittedIngresses, Ingress};
use crate::budget::{LimitExceeded, Portion, Resource};
use crate::builder::Builder;
use crate::policy::PolicyError;
use crate::references::ReferenceError;
use crate::rule::{AuthService, Rule};
use crate::validation::json_bytes;

/// The limit of `match.sources`.
const SOURCES_MAX: usize = 64;
const EXEMPT_NETWORKS_MAX: usize = 256;

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum ProtectionError {
    #[error(transparent)]
    Reference(#[from] ReferenceError),
    #[error("The Secret {0} has no usable user, or more than 1,000. Create its entries with `htpasswd -B`.")]
    Users(String),
    #[error(
        "The Secret {0} needs PEM certificates in `ca.crt`, and may have PEM revocation lists in `ca.crl`, \
         of at most 64 KiB each."
    )]
    ClientCa(String),
    #[error(
        "{0} has the `auth-tls-*` settings of another Ingress, or belongs to another namespace. Give all its \
         Ingresses the same settings."
    )]
    ClientCaConflict(String),
    #[error(
        "The `return` of `server-snippet` cannot deny requests, because {0} has the `server-snippet` of an \
         older Ingress. Move it to `configuration-snippet`, or to that older snippet."
    )]
    UnusedServerSnippet(String),
    #[error(transparent)]
    AuthUrl(#[from] AuthUrlError),
    #[error(transparent)]
    Location(#[from] NestingError),
    #[error(transparent)]
    Passthrough(#[from] PassthroughError),
    #[error(transparent)]
    Policy(#[from] PolicyError),
    #[error("Both an annotation and the RoutePolicy set `{0}`. Remove one of them.")]
    AlsoInPolicy(&'static str),
    #[error(transparent)]
    Limit(#[from] LimitExceeded),
}

#[derive(Default)]
pub(super) struct Protections {
    allow: Vec<IpNet>,
    deny: Vec<IpNet>,
    pub basic_auth: Option<BasicAuth>,
    pub external_auth: Option<ExternalAuth>,
    limits: RateLimits,
    without_auth: Vec<IpNet>,
    without_limits: Vec<IpNet>,
}

/// The protections of an Ingress on one host, with what they refer to.
#[derive(Default)]
pub(super) struct ResolvedProtections {
    ip_restriction: Option<Value>,
    access: Option<Value>,
    forward_auth: Option<(AuthService, Value)>,
    quotas: serde_json::Map<String, Value>,
    /// The narrowest comes first.
    exemptions: Vec<Exemption>,
}

#[derive(Default)]
struct Exemption {
    /// Extends the id of the rule.
    id: &'static str,
    networks: Vec<IpNet>,
    from_auth: bool,
    from_limits: bool,
}

impl Protections {
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Self {
        let mut parsed = Self {
            allow: networks(parser, &["allowlist-source-range", "whitelist-source-range"]),
            deny: networks(parser, &["denylist-source-range"]),
            basic_auth: BasicAuth::parse(parser),
            external_auth: ExternalAuth::parse(parser),
            limits: RateLimits::parse(parser),
            without_auth: Vec::new(),
            without_limits: networks(parser, &["limit-allowlist", "limit-whitelist"]),
        };

        if parser.string("satisfy") == Some("any") && parsed.has_authentication() {
            parsed.without_auth = std::mem::take(&mut parsed.allow);
            if parsed.basic_auth.is_some() && parsed.external_auth.is_some() {
                parser.report(
                    "satisfy",
                    Handling::Ignore("A client needs both a password and the approval of `auth-url`."),
                );
            }
        }
        if parsed.limits.is_empty() {
            parsed.without_limits.clear();
        }
        for (name, exempt) in
            [("satisfy", &mut parsed.without_auth), ("limit-allowlist", &mut parsed.without_limits)]
        {
            if exempt.len() > EXEMPT_NETWORKS_MAX {
                exempt.clear();
                parser.report(name, Handling::Ignore("Exempt at most 256 networks."));
            }
        }

        // cert-manager gives each solver Ingress an allow list of all IPv4 and IPv6 addresses.
        if parsed.allow.iter().filter(|network| network.prefix_len() == 0).count() == 2 {
            parsed.allow.clear();
        }
        parsed
    }

    pub fn is_empty(&self) -> bool {
        !self.restricts_clients() && self.limits.is_empty()
    }

    /// Whether `other` has each of these protections, and exempts no further client from it.
    pub fn is_covered_by(&self, other: &Self) -> bool {
        let is_within = |inner: &[IpNet], outer: &[IpNet]| {
            inner.iter().all(|network| outer.binary_search(network).is_ok())
        };

        let has_lists =
            (self.allow.is_empty() || self.allow == other.allow) && is_within(&self.deny, &other.deny);
        let has_authentication = (self.basic_auth.is_none() || self.basic_auth == other.basic_auth)
            && (self.external_auth.is_none() || self.external_auth == other.external_auth)
            && (!self.has_authentication() || is_within(&other.without_auth, &self.without_auth));
        let has_limits = self.limits.is_empty()
            || (self.limits == other.limits && is_within(&other.without_limits, &self.without_limits));
        has_lists && has_authentication && has_limits
    }

    /// Whether it has more than IP lists.
    pub fn needs_requests(&self) -> bool {
        self.has_authentication() || !self.limits.is_empty()
    }

    fn restricts_clients(&self) -> bool {
        self.has_authentication() || !self.allow.is_empty() || !self.deny.is_empty()
    }

    fn has_authentication(&self) -> bool {
        self.basic_auth.is_some() || self.external_auth.is_some()
    }

    pub fn ip_restriction(&self) -> Option<Value> {
        match (&self.allow[..], &self.deny[..]) {
            ([], []) => None,
            ([], deny) => Some(json!({"deny": deny})),
            (allow, deny) => Some(json!({"allow": allow, "deny": deny})),
        }
    }

    fn exemptions(&self) -> Vec<Exemption> {
        let within = |inner: &[IpNet], outer: &[IpNet]| -> Vec<IpNet> {
            inner.iter().filter(|it| outer.iter().any(|outer| outer.contains(*it))).copied().collect()
        };
        let both = [
            within(&self.without_auth, &self.without_limits),
            within(&self.without_limits, &self.without_auth),
        ];

        let mut exemptions = vec![
            Exemption {
                id: " (exempt)",
                networks: IpNet::aggregate(&both.concat()),
                from_auth: true,
                from_limits: true,
            },
            Exemption {
                id: " (satisfy)",
                networks: self.without_auth.clone(),
                from_auth: true,
                from_limits: false,
            },
            Exemption {
                id: " (limit-allowlist)",
                networks: self.without_limits.clone(),
                from_auth: false,
                from_limits: true,
            },
        ];
        exemptions.retain(|exemption| !exemption.networks.is_empty());
        exemptions
    }
}

impl ResolvedProtections {
    pub fn new(
        ingress: &Ingress,
        host: &str,
        all: &AdmittedIngresses,
        builder: &mut Builder<'_>,
    ) -> Result<Self, ProtectionError> {
        let object = &ingress.object;
        let protections = &ingress.annotations.protections;
        if protections.is_empty() {
            return Ok(Self::default());
        }

        let mut resolved = Self {
            ip_restriction: protections.ip_restriction(),
            access: protections.basic_auth.as_ref().map(|it| it.access(object, builder)).transpose()?,
            forward_auth: protections
                .external_auth
                .as_ref()
                .map(|it| it.resolve(&object.key, host, all, builder))
                .transpose()?,
            quotas: protections.limits.quotas(&object.key),
            exemptions: protections.exemptions(),
        };
        if ingress.annotations.snippet.forwards_credential
            && let Some(access) = &mut resolved.access
        {
            access["forward_credential"] = true.into();
        }

        // Every rule gets a copy, so they count before they are made.
        let own = resolved.protect(Rule::default(), &Exemption::default()).settings;
        let exempt_networks: usize = resolved.exemptions.iter().map(|it| json_bytes(&it.networks)).sum();
        let bytes = json_bytes(&own) * (1 + resolved.exemptions.len()) + exempt_networks;
        let paths = ingress.paths.get(host).map_or(0, Vec::len).max(1);
        builder.budget.take(
            &object.key.namespace,
            Portion::Half,
            &[(Resource::ValidationBytes, bytes * paths)],
        )?;

        if let Some(name) = &ingress.annotations.policy
            && let Ok(policy) = builder.policy(&object.key.namespace, name)
        {
            if resolved.forward_auth.is_some() && policy.has_identity_headers() {
                return Err(PolicyError::SharedIdentityHeaders.into());
            }
            if let Some(key) = policy.restrictions().find(|key| own.contains_key(*key)) {
                return Err(ProtectionError::AlsoInPolicy(key));
            }
        }
        Ok(resolved)
    }

    /// The protected forms of a rule, in order of precedence.
    pub fn apply(&self, rule: Rule) -> Vec<Rule> {
        let mut rules = Vec::new();
        for exemption in &self.exemptions {
            let mut exempt = self.protect(rule.clone(), exemption);
            exempt.id.push_str(exemption.id);
            exempt.matches.clear();
            for sources in exemption.networks.chunks(SOURCES_MAX) {
                exempt
                    .matches
                    .extend(rule.matches.iter().map(|it| it.with_setting("sources", json!(sources))));
            }
            rules.push(exempt);
        }
        rules.push(self.protect(rule, &Exemption::default()));
        rules
    }

    fn protect(&self, mut rule: Rule, exemption: &Exemption) -> Rule {
        if let Some(lists) = &self.ip_restriction {
            rule.settings.insert("ip_restriction".into(), lists.clone());
        }
        if !exemption.from_limits {
            rule.quotas.clone_from(&self.quotas);
        }
        if exemption.from_auth {
            return rule;
        }

        if let Some(access) = &self.access {
            rule.settings.insert("access".into(), access.clone());
        }
        if let Some((service, settings)) = &self.forward_auth {
            rule.auth_service = Some(service.clone());
            rule.settings.insert("forward_auth".into(), settings.clone());
        }
        rule
    }
}

/// The networks in the first of these annotations that has a value. The later names are its aliases.
fn networks(parser: &mut AnnotationParser<'_>, names: &[&str]) -> Vec<IpNet> {
    let values: Vec<_> = names.iter().filter_map(|name| Some((*name, parser.long_string(name)?))).collect();
    let Some(&(name, value)) = values.first() else { return Vec::new() };

    let network = |text: &str| match text.parse::<IpAddr>() {
        Ok(address) => Some(IpNet::from(address)),
        Err(_) => config::host::parse_cidr(text).map(|network| network.trunc()),
    };
    let parsed: Option<Vec<IpNet>> =
        value.split(',').map(str::trim).filter(|it| !it.is_empty()).map(network).collect();
    let mut parsed = parsed.unwrap_or_default();
    if parsed.is_empty() {
        parser.report(
            name,
            Handling::ClosePaths("Write networks with commas, such as \"10.0.0.0/8, 192.0.2.7\"."),
        );
    }
    parsed.sort_unstable();
    parsed.dedup();
    parsed
}
