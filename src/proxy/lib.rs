//! The data plane: accepts connections, runs each request through the pipeline, and forwards it upstream.
//!
//! ```text
//! pacing    defers new work while the worker lags
//! steps     the typed result of each step
//! upstream  connection pools, load balancing, retries
//! response  the response to the client
//! pipeline  the steps in order
//! client    listeners, HTTP/1.1 and HTTP/2
//! ```

pub mod client;
pub mod detached;
mod http2_ping;
pub mod large_buffers;
pub mod pacing;
pub mod pipeline;
pub mod response;
pub mod steps;
pub mod upstream;
