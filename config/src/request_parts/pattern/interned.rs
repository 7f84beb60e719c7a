//! Shares one compiled form among all equal regular expressions of the process.
//!
//! Each revision is deserialized several times, and compiling its expressions costs more than everything else
//! in a change. The table holds no expression alive, so it is bounded by the configurations in use.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use regex::Regex;

static TABLE: Mutex<BTreeMap<Arc<str>, Weak<Interned>>> = Mutex::new(BTreeMap::new());

/// An expression, and what is derived from it on first use.
pub(super) struct Interned {
    pub text: Arc<str>,
    /// `None`: the expression is invalid.
    pub regex: OnceLock<Option<Regex>>,
    /// With literals that match in either case. `None`: invalid or too large.
    pub caseless: OnceLock<Option<Regex>>,
    pub examples: OnceLock<Vec<String>>,
}

pub(super) fn intern(text: &str) -> Arc<Interned> {
    let mut table = TABLE.lock().unwrap_or_else(PoisonError::into_inner);
    table.get(text).and_then(Weak::upgrade).unwrap_or_else(|| {
        let new = Arc::new(Interned {
            text: text.into(),
            regex: OnceLock::new(),
            caseless: OnceLock::new(),
            examples: OnceLock::new(),
        });
        table.insert(Arc::clone(&new.text), Arc::downgrade(&new));
        new
    })
}

impl Drop for Interned {
    fn drop(&mut self) {
        let mut table = TABLE.lock().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have interned the same text again.
        if table.get(&self.text).is_some_and(|entry| entry.strong_count() == 0) {
            table.remove(&self.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pattern::Pattern;

    #[test]
    fn an_expression_is_compiled_once_and_forgotten_with_its_last_use() {
        let text = "interned-[0-9]+";
        let first = Pattern::parse(text).expect("valid");
        let deserialized = Pattern::from(text.to_owned());
        drop(first);
        assert!(deserialized.0.regex.get().is_some());
        drop(deserialized);
        assert!(!TABLE.lock().expect("not poisoned").contains_key(text));
    }
}
