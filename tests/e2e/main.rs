//! Promises to users, on real processes and sockets. They are one program, so that it is linked once, and so
//! that one test runs while another waits.

// Tests stand outside the product: they have clients, upstreams and clocks of their own.
#![allow(clippy::disallowed_methods)]

mod raw;
mod support;

mod auth;
mod cluster;
mod configuration;
mod http;
mod operations;
mod quotas;
mod repository;
