//! Accepts client connections and reads requests from them.
//!
//! ```text
//! listener (actor)  accepts connections within the node's limit; supervises its handlers
//! handler (actor)   owns one connection at a time
//! connection        PROXY protocol, TLS, then HTTP/1.1 or HTTP/2; passes each request to the pipeline
//! tcp               takes the connections of TCP routes before TLS begins
//! ```

mod accept_queue;
pub mod configured_port;
pub mod connection;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
pub(crate) mod handler;
mod http1;
mod http2;
pub mod listener;
mod protocol_detection;
mod tcp;
pub mod timeouts;
