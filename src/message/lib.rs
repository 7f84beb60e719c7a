//! HTTP messages: validation, header rewriting, body streaming and rejections, independent of routing and
//! upstreams.

pub mod auth_decision;
pub mod body;
pub mod body_buffer;
pub mod cache_bypass;
pub mod caller;
mod captures;
pub mod computed_cookies;
pub mod content_coding;
pub mod credential;
pub mod cross_origin;
pub mod deadline;
pub mod edits;
pub mod ext_authz;
pub mod failure_cause;
pub mod flow_control;
pub mod forwarded;
pub mod grpc;
pub mod grpc_framing;
pub mod grpc_web;
pub mod head;
pub mod header_effect;
pub mod header_names;
pub mod header_set;
pub mod header_values;
pub mod http2_body;
pub mod identity_headers;
pub mod interim;
pub mod max_forwards;
pub mod named_values;
pub mod noise_headers;
pub mod paths;
pub mod proxy_headers;
pub mod readings;
pub mod received;
pub mod recorded_path;
pub mod redaction;
pub mod rejection;
pub mod replay;
pub mod request_id;
mod set_cookie;
pub mod stopwatch;
pub mod trace_context;
mod unlisted_headers;
pub mod upgrade;
pub mod upload;
pub mod variables;
pub mod websocket;

/// hyper parses up to this many headers without an allocation.
pub const HYPER_HEADERS_MAX: usize = 100;
