//! Collects the findings of all lints for a valid configuration. `check`, the admin API and the alert for a
//! stored revision use it, so they agree on what is unsafe.

use config::diagnostic::{Diagnostic, Severity, locate, render};
use config::gateway::GatewayConfiguration;
use config::suppression::{self, Suppressions};

use crate::matching;
use crate::policy::auth_lint;
use crate::policy::expressions::{self, Programs};

/// The findings that no comment suppresses. Each message ends with its ID.
#[derive(Debug, Default)]
pub struct Lints {
    /// See [`Severity::Unsafe`].
    pub unsafe_settings: Vec<Diagnostic>,
    pub warnings: Vec<Diagnostic>,
}

impl Lints {
    /// `of_parser` are the warnings with which the YAML of `configuration` was parsed.
    pub fn of(
        configuration: &GatewayConfiguration,
        programs: &Programs,
        of_parser: Vec<Diagnostic>,
        suppressions: &Suppressions,
    ) -> Self {
        let is_suppressed = |finding: &Diagnostic| suppressions.contains(finding);
        let conflicts = matching::lint::findings(configuration, programs, &is_suppressed);
        let of_expressions = expressions::lint::warnings(configuration, programs);
        let of_tokens = auth_lint::findings(configuration, programs);

        let findings = conflicts.into_iter().chain(of_parser).chain(of_expressions).chain(of_tokens);
        let (unsafe_settings, warnings) = findings.partition(|finding| finding.severity == Severity::Unsafe);
        Self { unsafe_settings: suppressions.apply(unsafe_settings), warnings: suppressions.apply(warnings) }
    }

    /// Gives each finding its position in `text`.
    pub fn located_in(self, text: &str) -> Self {
        Self { unsafe_settings: locate(text, self.unsafe_settings), warnings: locate(text, self.warnings) }
    }

    /// The errors with which the file `name` is rejected, and how to accept one.
    pub fn render_unsafe_settings(&self, name: &str, text: &str) -> String {
        format!("{}{}\n", render(name, text, &self.unsafe_settings), suppression::HELP)
    }
}
