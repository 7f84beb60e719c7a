//! `quorumgate-controller`: programs a quorumgate cluster from Gateway API and Ingress objects.
//!
//! The crate `kubernetes` decides what the objects mean. This program does the I/O around it; `leader` has
//! the overview.

mod activation;
mod admin;
mod api_server;
mod base;
mod cache;
mod certificates;
mod election;
mod endpoints;
mod error;
mod garbage;
mod health;
mod leader;
mod manifests;
mod reconciler;
mod references;
mod revision;
mod routing_options;
mod run;
mod scope;
mod system;
mod token;
mod watcher;
mod write_queue;
mod writes;

use std::process::ExitCode;

use clap::Parser;

// It only selects features, so Cargo would report it as unused.
#[cfg(test)]
use unified_features as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The Gateway API and Ingress controller of quorumgate.
#[derive(Parser)]
#[command(version, propagate_version = true, arg_required_else_help = true)]
enum Command {
    /// Watch Kubernetes, and program a quorumgate cluster, until SIGTERM or Ctrl-C.
    Run(Box<run::Options>),
    /// Print the problems of manifests, without a cluster. The exit code is 1 if an object has an error.
    Check(manifests::Options),
    /// Print the gateway configuration that manifests result in. The exit code is 1 if an object has an
    /// error.
    Translate(manifests::Options),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Run(options) => run::run(*options),
        Command::Check(options) => manifests::check(&options),
        Command::Translate(options) => manifests::translate(&options),
    };
    let exit_code =
        result.unwrap_or_else(|error| gateway_io::print::failed(&format!("quorumgate-controller: {error}")));
    gateway_io::log_queue::flush();
    exit_code
}
