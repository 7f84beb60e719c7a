//! The checks of a scenario, and their output.

/// The most columns in a line of the demo's output.
pub const COLUMNS_MAX: usize = 100;
/// As wide as `PASS` and the gap after it.
const INDENT: &str = "      ";

#[derive(Debug)]
struct Check {
    holds: bool,
    claim: String,
    violations: Vec<String>,
}

#[derive(Debug, Default)]
pub struct Checks(Vec<Check>);

impl Checks {
    pub fn require(&mut self, holds: bool, claim: impl Into<String>) {
        self.0.push(Check { holds, claim: claim.into(), violations: Vec::new() });
    }

    /// Adds a check that holds if there are no `violations`. They are listed below `claim`.
    pub fn require_none(&mut self, violations: impl IntoIterator<Item = String>, claim: impl Into<String>) {
        let violations: Vec<String> = violations.into_iter().collect();
        self.0.push(Check { holds: violations.is_empty(), claim: claim.into(), violations });
    }

    pub fn passed(&self) -> bool {
        self.0.iter().all(|check| check.holds)
    }

    /// Each check, and then the verdict.
    pub fn render(&self) -> String {
        let mut text = String::new();
        for check in &self.0 {
            text += &wrap(if check.holds { "PASS  " } else { "FAIL  " }, &check.claim);
            for violation in &check.violations {
                text += &wrap(INDENT, violation);
            }
        }
        text + if self.passed() { "verdict: all checks passed\n" } else { "verdict: FAILED\n" }
    }
}

/// Breaks `text` between words into lines of at most [`COLUMNS_MAX`]. The first starts with `prefix`, and the
/// others are indented as far.
pub fn wrap(prefix: &str, text: &str) -> String {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if line.len() + 1 + word.len() <= COLUMNS_MAX => *line += &format!(" {word}"),
            Some(_) => lines.push(" ".repeat(prefix.len()) + word),
            None => lines.push(format!("{prefix}{word}")),
        }
    }
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_violation_fails_the_verdict_and_is_wrapped_below_its_check() {
        let mut checks = Checks::default();
        checks.require(true, "first");
        checks.require_none(["abcd ".repeat(20)], "second");

        let full = ["abcd"; 19].join(" ");
        assert_eq!(
            checks.render(),
            format!("PASS  first\nFAIL  second\n      {full}\n      abcd\nverdict: FAILED\n")
        );
    }
}
