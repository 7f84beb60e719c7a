//! `quorumgate route explain`: which route matches a request, and why the others do not.

mod cache;
mod explanation;
mod expressions;
mod matching;
mod models;
mod request;
mod tcp;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::process::ExitCode;

use config::ids::PlanName;
use loader::input::Input;
use router::policy::expressions::{Programs, lint};

use self::explanation::{Explanation, render};
use self::expressions::Sample;
use self::matching::explain;
use self::request::{Request, read_body};
use super::input::OverlayArgs;
use super::print::{self, Format};
use super::run::ConfigError;
use crate::command::error::CommandError;

#[derive(Debug, clap::Args)]
pub struct Route {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, clap::Subcommand)]
enum Action {
    /// Show which route matches a request, and why the others do not.
    ///
    /// For every other route with a matching path or host, prints the first condition that fails, or the
    /// precedence rule by which it lost. Evaluates the `require`, `values` and `when` of the matching route.
    /// For a TCP route, give `--listener`, and the TLS server name as `--host`. Exits with 1 if no route
    /// matches.
    Explain(Explain),
}

#[derive(Debug, clap::Args)]
struct Explain {
    /// The gateway configuration: a file or a directory.
    #[arg(long, value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    overlays: OverlayArgs,
    #[command(flatten)]
    request: Request,
    /// The request body, for expressions that read `request.json`. `@FILE` reads it from a file.
    #[arg(long)]
    body: Option<String>,
    /// The value of `caller.plan`. By default it is the plan that the file gives the tenant in `--claim`.
    #[arg(long, value_name = "NAME", value_parser = PlanName::parse)]
    plan: Option<PlanName>,
}

impl Route {
    pub fn run(self, format: Format) -> Result<ExitCode, CommandError> {
        let Action::Explain(Explain { file, overlays, mut request, body, plan }) = self.action;
        let Input { name, text, warnings, .. } = Input::load_with(&file, &overlays.overlays)?;
        print::notice(&warnings);
        let checked = config::gateway::parse(&text)
            .map_err(|diagnostics| ConfigError::invalid(&name, &text, &diagnostics))?;
        let programs = Programs::compile(checked.value.expressions());
        let errors = lint::errors(&checked.value, &programs, &text);
        if !errors.is_empty() {
            return Err(ConfigError::invalid(&name, &text, &errors).into());
        }

        if let Some(explanation) = tcp::explain(&checked.value, &request) {
            return show(format, &explanation);
        }

        let listener = request.listener.as_ref().and_then(|name| checked.value.listener(name.as_str()));
        if listener.is_some_and(|listener| listener.tls) {
            request.scheme = "https".to_owned();
        }
        let received = request.received()?;
        let claims = super::by_name(request.claims);
        let body = read_body(body.as_deref().unwrap_or_default())?;

        let mut explanation = explain(&checked.value, &received, &claims);
        let sample = Sample { received: &received, claims: &claims, plan: plan.as_ref(), body: &body };
        sample.explain(&checked.value, &mut explanation);
        show(format, &explanation)
    }
}

fn show(format: Format, explanation: &Explanation) -> Result<ExitCode, CommandError> {
    print::result(format, explanation, &render(explanation))?;
    Ok(if explanation.route.is_some() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
