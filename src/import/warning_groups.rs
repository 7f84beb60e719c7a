//! Groups the warnings of an import by kind, so that hundreds of harmless ones cannot hide a serious one.

use config::printable;

use crate::output::distinct;
use crate::{Imported, Note};

const LISTED_SUBJECTS_MAX: usize = 12;

/// The worst comes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WarningKind {
    NotServed,
    NotLimited,
    Setup,
    Assumed,
    Routing,
    Price,
    Ignored,
}

impl WarningKind {
    fn heading(self) -> &'static str {
        match self {
            Self::NotServed => "Some requests will fail",
            Self::NotLimited => "Some spending is not limited",
            Self::Setup => "The nodes need secrets",
            Self::Assumed => "Some values are assumed",
            Self::Routing => "Some requests are routed differently",
            Self::Price => "Some prices are not exact",
            Self::Ignored => "Some settings have no effect",
        }
    }
}

impl Imported {
    /// The warnings, as lines for a terminal. Within a kind, each message appears once, with what it applies
    /// to.
    pub fn warning_lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for notes in self.warnings.chunk_by(|a, b| a.kind == b.kind) {
            let Some(kind) = notes[0].kind else {
                lines.extend(notes.iter().map(|note| note.render("warning")));
                continue;
            };

            lines.push(format!("warning: {}", kind.heading()));
            for message in distinct(notes.iter().map(|note| &note.message)) {
                let same: Vec<&Note> = notes.iter().filter(|note| note.message == *message).collect();
                lines.push(format!("  {}", printable::line(message)));
                lines.push(format!("    {}", printable::line(&subjects(&same))));
            }
        }
        lines
    }
}

/// The position of the first note, and the subjects of all.
fn subjects(notes: &[&Note]) -> String {
    let subjects = distinct(notes.iter().map(|note| note.subject()));
    let (listed, others) = subjects.split_at(subjects.len().min(LISTED_SUBJECTS_MAX));
    let line = format!("{}: {}", notes[0].location(), listed.join(", "));
    if others.is_empty() { line } else { format!("{line}, and {} more (see --output json)", others.len()) }
}
