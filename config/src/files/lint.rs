//! Warns of valid settings that do nothing, or something other than they do in nginx, Kong or Traefik.
//!
//! Their meaning is released, so it stays. These checks run only on files, and never when a node reads a
//! stored revision.

mod auth_services;
mod authentication;
mod budgets;
mod cache;
mod claims;
mod combinations;
mod literals;
mod model_routing;
mod plaintext_listeners;
mod pricing;
mod quorum_loss;
mod tcp_routes;
mod trusted_proxies;

use std::collections::BTreeSet;

use crate::configuration::GatewayConfiguration;
use crate::diagnostic::Diagnostic;
use crate::findings::Findings;
use crate::node::NodeFile;
use crate::yaml::Node;

pub(crate) fn gateway(tree: &Node, configuration: &GatewayConfiguration) -> Vec<Diagnostic> {
    let mut findings = Findings::in_file(tree, BTreeSet::new());
    literals::check(tree, literals::GATEWAY, &mut findings);
    literals::check_protections(tree, &mut findings);
    literals::check_conditions(&configuration.routes, &mut findings);
    combinations::check_gateway(configuration, &mut findings);
    auth_services::check(tree, configuration, &mut findings);
    cache::check(configuration, &mut findings);
    claims::check(configuration, &mut findings);
    authentication::check(configuration, &mut findings);
    model_routing::check(configuration, &mut findings);
    budgets::check(configuration, &mut findings);
    pricing::check(configuration, &mut findings);
    tcp_routes::check(configuration, &mut findings);
    quorum_loss::check(tree, configuration, &mut findings);
    findings.finish()
}

pub(crate) fn node(tree: &Node, file: &NodeFile) -> Vec<Diagnostic> {
    let mut findings = Findings::in_file(tree, BTreeSet::new());
    literals::check(tree, literals::NODE, &mut findings);
    combinations::check_log(file, &mut findings);
    plaintext_listeners::check(tree, file, &mut findings);
    trusted_proxies::check(&file.http, &mut findings);
    [findings.finish(), combinations::alert_warnings(file)].concat()
}
