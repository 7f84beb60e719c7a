//! Mutation testing results: one line of JSON per mutant, written as soon as the result is known.

use std::fmt;
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::error::FileError;
use crate::mutants::MutantError;
use crate::mutants::patch::Mutant;
use crate::run::report::Violation;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Identifies the sources that the mutant was applied to.
    pub sources: String,
    pub name: String,
    /// The patch's text.
    pub patch: String,
    /// The seeds that were to be searched.
    pub seeds: Range<u64>,
    /// The seed and its violation, or `None` if the mutant survived.
    pub found: Option<(u64, Violation)>,
    pub runs: u64,
    /// Excludes the build of the simulator, but includes that of a test.
    pub seconds: u64,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { found, runs, seconds, .. } = self;
        match found {
            Some((_, broken)) if broken.invariant == "test" => write!(f, "{}, {seconds} s", broken.how),
            Some((seed, broken)) => write!(f, "{}, seed {seed}, {runs} runs, {seconds} s", broken.invariant),
            None => write!(f, "not found, {runs} runs, {seconds} s"),
        }
    }
}

pub struct Findings {
    file: PathBuf,
    sources: String,
    all: Vec<Finding>,
}

impl Findings {
    /// Reads `file`, which need not exist.
    ///
    /// # Errors
    /// If the file is unreadable or a line is invalid. An incomplete last line is removed instead.
    pub fn open(file: &Path, sources: &str) -> Result<Self, MutantError> {
        let text = match fs::read_to_string(file) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => String::new(),
            Err(error) => return Err(FileError::at(file)(error).into()),
        };
        let whole = text.rfind('\n').map_or(0, |end| end + 1);
        if whole < text.len() {
            fs::write(file, &text[..whole]).map_err(FileError::at(file))?;
        }
        let read = text[..whole].lines().enumerate().map(|(number, line)| {
            serde_json::from_str(line).map_err(|source| MutantError::Results {
                path: file.to_owned(),
                line: number + 1,
                source,
            })
        });
        Ok(Self { file: file.to_owned(), sources: sources.to_owned(), all: read.collect::<Result<_, _>>()? })
    }

    /// The result for this patch and these sources. A survival only counts for the same seeds.
    pub fn of(&self, mutant: &Mutant, seeds: &Range<u64>) -> Option<&Finding> {
        let same = |finding: &&Finding| {
            finding.sources == self.sources
                && finding.name == mutant.name
                && finding.patch == mutant.text
                && (finding.found.is_some() || finding.seeds == *seeds)
        };
        self.all.iter().rev().find(same)
    }

    /// Appends a result.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn keep(&mut self, finding: Finding) -> Result<(), MutantError> {
        let line = serde_json::to_string(&finding).expect("a finding is plain data");
        let opened = OpenOptions::new().create(true).append(true).open(&self.file);
        let written = opened.and_then(|mut file| writeln!(file, "{line}"));
        written.map_err(FileError::at(&self.file))?;
        self.all.push(finding);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::patch::Search;
    use super::*;

    #[test]
    fn results_are_reused_only_for_the_same_sources_patch_and_seeds() {
        // given a file with one mutant that was detected, one that was not, and an incomplete third line
        let file = std::env::temp_dir().join(format!("quorumgate-findings-{}", std::process::id()));
        let mutant = |name: &str, text: &str| Mutant {
            name: name.to_owned(),
            mistake: String::new(),
            noticed_by: Vec::new(),
            search: Search::Test(String::new()),
            text: text.to_owned(),
        };
        let finding = |name: &str, found: bool| Finding {
            sources: "c".to_owned(),
            name: name.to_owned(),
            patch: "p".to_owned(),
            seeds: 0..9,
            found: found.then(|| {
                (
                    3,
                    Violation {
                        invariant: "exact".to_owned(),
                        how: String::new(),
                        at_ms: 0,
                        last: Vec::new(),
                    },
                )
            }),
            runs: 4,
            seconds: 5,
        };
        let mut findings = Findings::open(&file, "c").expect("there is no file yet");
        findings.keep(finding("a", true)).expect("the disk has room");
        findings.keep(finding("b", false)).expect("the disk has room");
        let mut text = fs::read_to_string(&file).expect("it was written");
        text.push_str("{\"sources\":\"c\",");
        fs::write(&file, text).expect("the disk has room");

        // when it is opened again, and another result is written
        let mut again = Findings::open(&file, "c").expect("the last line may be cut off");
        again.keep(finding("d", true)).expect("the disk has room");
        let again = Findings::open(&file, "c").expect("all lines are whole");

        // then each result counts for what was searched
        assert_eq!(again.of(&mutant("a", "p"), &(0..20)), Some(&finding("a", true)));
        assert_eq!(again.of(&mutant("b", "p"), &(0..9)), Some(&finding("b", false)));
        assert!(
            again.of(&mutant("b", "p"), &(0..20)).is_none() && again.of(&mutant("a", "q"), &(0..9)).is_none()
        );
        assert!(again.of(&mutant("d", "p"), &(0..9)).is_some());
        assert!(Findings::open(&file, "other").expect("complete").of(&mutant("a", "p"), &(0..9)).is_none());
        fs::remove_file(&file).expect("a child of this process");
    }
}
