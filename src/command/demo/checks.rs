//! The result of a scenario that runs fixed steps.

/// Whether each check holds, and its description.
#[derive(Debug)]
pub struct Checks(pub Vec<(bool, String)>);

impl Checks {
    pub fn passed(&self) -> bool {
        self.0.iter().all(|(holds, _)| *holds)
    }

    pub fn render(&self) -> String {
        let line =
            |(holds, text): &(bool, String)| format!("{}  {text}\n", if *holds { "PASS" } else { "FAIL" });
        self.0.iter().map(line).collect()
    }
}
