//! Listeners, HTTP parsing, routing and proxying.

mod cache;
mod connection_limits;
mod contracts;
mod cors;
mod direct_responses;
mod early_responses;
mod https;
mod idempotency;
mod listeners;
mod llm_fallbacks;
mod llm_routing;
mod ordered_routes;
mod outlier_detection;
mod path_normalization;
mod raw_requests;
mod responses;
mod routing_example;
mod shared_capacity;
mod slow_clients;
mod sticky_cookie;
mod stored_certificates;
mod tcp_routes;
mod traffic_splitting;
mod trusted_proxies;
mod utf8_headers;
