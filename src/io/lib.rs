//! The operating system's implementation of `World`, and the I/O building blocks that the proxy, the control
//! plane and the CLI share.

pub mod bounded_read;
pub mod cpu_pool;
pub mod fair_semaphore;
pub mod lazy_timer;
pub mod log_queue;
pub mod log_writer;
pub mod os;
pub mod outbound;
pub mod print;
pub mod proxy_protocol;
pub mod redactor;
pub mod restart_budget;
pub mod stream;
pub mod unusable;
