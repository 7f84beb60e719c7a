//! Bounds on the number and size of diagnostics, so that reporting costs no more than reading, whatever a
//! file contains.

use std::borrow::Cow;

use crate::diagnostic::{Diagnostic, Severity};

/// The most diagnostics that are shown for one file.
pub const DIAGNOSTICS_MAX: usize = 100;
/// Diagnostics kept per severity. The extra one shows that there are too many.
const KEPT_MAX: usize = DIAGNOSTICS_MAX + 1;

/// Appends a diagnostic and returns it, for the caller to set its severity and help.
///
/// The severity of a diagnostic is therefore known only at the next call, which drops it if there are too
/// many of its kind. Warnings never displace errors.
pub(crate) fn push_bounded(list: &mut Vec<Diagnostic>, diagnostic: Diagnostic) -> &mut Diagnostic {
    if list.last().is_some_and(|last| count(list, last.severity) > KEPT_MAX) {
        list.pop();
    }
    list.push(diagnostic);
    let last = list.len() - 1;
    &mut list[last]
}

/// Whether further errors will not be shown, so that work on their text can be skipped.
pub(crate) fn is_full(list: &[Diagnostic]) -> bool {
    count(list, Severity::Error) > KEPT_MAX
}

fn count(list: &[Diagnostic], severity: Severity) -> usize {
    list.iter().filter(|diagnostic| diagnostic.severity == severity).count()
}

/// `text`, cut after `chars_max` characters and marked with an ellipsis.
pub(crate) fn truncate(text: &str, chars_max: usize) -> Cow<'_, str> {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => Cow::Owned(format!("{}…", &text[..end])),
        None => Cow::Borrowed(text),
    }
}
