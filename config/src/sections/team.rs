//! Team grants: what a team's operators may use in addition to the team's own upstreams and routes.

use std::time::Duration;

use ipnet::IpNet;

use crate::declare::section;
use crate::expressions::parse_expression_name;
use crate::flag::FlagName;
use crate::host::{parse_host, parse_network};
use crate::http::parse_header_name;
use crate::identity::parse_client_name;
use crate::ids::{ContractName, IssuerName, QuotaName, TeamName, UpstreamName};
use crate::kind::{DurationIn, Kind, any_text, name, text, texts};
use crate::section::OwnName;

section! {
    /// The grants of one team. They limit changes by the team's operators, and have no effect on requests.
    stored pub struct Team {
        /// The team, as in `quorumgate operator add --team`.
        name: TeamName = OwnName(TeamName::parse),
        /// Other upstreams that its routes may forward to, mirror to or use for forward auth.
        upstreams: Vec<UpstreamName> = texts(name(UpstreamName::parse), 256).or_empty("only its own"),
        /// Other quotas that its routes may charge.
        quotas: Vec<QuotaName> = texts(name(QuotaName::parse), 256).or_empty("only its own"),
        /// Other issuers whose tokens its routes may accept.
        issuers: Vec<IssuerName> = texts(name(IssuerName::parse), 256).or_empty("only its own"),
        /// The `login.clients` of a granted issuer that its routes may log in with.
        login_clients: Vec<String> =
            texts(name(parse_client_name), 256).or_empty("only an issuer's default client"),
        /// Other feature flags that its routes may send.
        flags: Vec<FlagName> = texts(name(FlagName::parse), 256).or_empty("only its own"),
        /// Other contracts that its routes may validate against.
        contracts: Vec<ContractName> = texts(name(ContractName::parse), 256).or_empty("only its own"),
        /// Headers whose edits in `route_defaults` its routes may ignore or override.
        headers: Vec<String> = texts(text(parse_header_name), 256).or_empty("none"),
        /// Rules of `route_defaults.require` that its routes may ignore or replace.
        require: Vec<String> = texts(text(parse_expression_name), 256).or_empty("none"),
        /// Values of `route_defaults` and of its quotas that the team's routes may define themselves.
        values: Vec<String> = texts(text(parse_expression_name), 256).or_empty("none"),
        /// Hosts on which the team may take over the paths below `/TEAM` from a broader route that names the
        /// host.
        hosts: Vec<String> = texts(text(parse_host), 256).or_empty("none"),
        /// Files on the nodes that the `tls` and `credential` sections of its upstreams may reference.
        /// `env:NAME` grants an environment variable, and `certificate:NAME` a stored certificate.
        files: Vec<String> =
            texts(any_text(), 256).or_empty("its current files, and the CA files of all upstreams"),
        /// Restricts its new endpoints to these host names and to `endpoint_networks`. `*.example.com`
        /// matches subdomains.
        endpoint_hosts: Vec<String> =
            texts(text(parse_host), 256).or_empty("any, unless `endpoint_networks` is set"),
        /// Restricts its new endpoints to addresses in these networks and to `endpoint_hosts`.
        endpoint_networks: Vec<IpNet> =
            texts(text(parse_network), 256).or_empty("any, unless `endpoint_hosts` is set"),
        /// The longest trial (`--confirm-within`, `--canary`) that it may start. A trial blocks the changes
        /// of all other teams.
        trial_max: Option<Duration> =
            DurationIn(Duration::from_secs(1)..=Duration::from_secs(86_400)).optional("no trials"),
    }
}

impl Team {
    /// A team without grants.
    pub fn without_grants(name: TeamName) -> Self {
        let partial = crate::section::Partial::<Self> { name: Some(name), ..Default::default() };
        crate::section::Section::complete(partial).expect("all other keys have a default")
    }
}

/// Whether `name` is the name of `team`, or has it as its prefix.
pub fn is_named_after(name: &str, team: &str) -> bool {
    name.strip_prefix(team).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
}
