//! Evaluates expressions for `tests/third_party/expressions.py`.
//!
//! Each line of the input is a JSON object with `source`, `request` and `caller`, and gives one line of
//! output.

use std::io::{self, Write};

use quorumgate_expression::testing::Sample;

fn main() -> io::Result<()> {
    for line in io::stdin().lines() {
        let case: serde_json::Value = serde_json::from_str(&line?)?;
        let source = case["source"].as_str().unwrap_or_default().to_owned();
        writeln!(io::stdout(), "{}", Sample::new(case).outcome(&source))?;
    }
    Ok(())
}
