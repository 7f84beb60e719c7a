//! Tests of the parser through its public interface. They are one program, so that it is compiled and linked
//! once.

mod advice;
mod cache;
mod canonical;
mod diagnostics;
mod examples;
mod expressions;
mod forms;
mod forward_auth;
mod grpc_web;
mod header_rules;
mod large_files;
mod model_routing;
mod never_panics;
mod ordered_routes;
mod pricing;
mod profiles;
mod quotas;
mod route_defaults;
mod schema;
mod tcp_routes;
mod yaml_features;
