//! Finds tenant IDs that differ only in letter case or in invisible characters, such as `Acme` and `acme`. Pure.
//!
//! Tables of tenants are ordered byte by byte, so `Acme` and `acme` are far apart. The search walks a table in
//! order, and skips all IDs with a prefix as soon as that prefix rules them out. Looking for `Acme` among a
//! million IDs that begin with `customer-` reads one of them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;

use config::folding::{folded, is_invisible, push_folded};
use config::ids::TenantId;

/// An unknown tenant, and the known one that it was probably meant to be.
#[derive(Debug, PartialEq, Eq)]
pub struct Lookalike {
    pub requested: TenantId,
    pub known: TenantId,
}

impl fmt::Display for Lookalike {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { requested, known } = self;
        write!(f, "Tenant \"{requested}\" is unknown, and differs from tenant \"{known}\" only in ")?;

        let is_hidden = |char: &char| is_invisible(*char) || (char.is_whitespace() && *char != ' ');
        let hidden_in = |id: &TenantId, other: &TenantId| {
            id.as_str().chars().filter(is_hidden).find(|char| !other.as_str().contains(*char))
        };
        match hidden_in(requested, known).or_else(|| hidden_in(known, requested)) {
            Some(char) if char.is_whitespace() => write!(f, "the special space U+{:04X}.", u32::from(char)),
            Some(char) => write!(f, "the invisible character U+{:04X}.", u32::from(char)),
            None => f.write_str("letter case or invisible characters."),
        }
    }
}

/// The IDs of one request, by their [`folded`] form.
pub struct LookalikeSearch<'r>(BTreeMap<String, Vec<&'r TenantId>>);

impl<'r> LookalikeSearch<'r> {
    pub fn new(requested: impl Iterator<Item = &'r TenantId>) -> Self {
        let mut by_folded = BTreeMap::<String, Vec<_>>::new();
        for id in requested {
            by_folded.entry(folded(id.as_str())).or_default().push(id);
        }
        Self(by_folded)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn requested(&self) -> impl Iterator<Item = &'r TenantId> {
        self.0.values().flatten().copied()
    }

    /// The requested IDs that look like `known`, but are not equal to it.
    pub fn compare(&self, known: &str) -> Vec<Lookalike> {
        let Some(alike) = self.0.get(&folded(known)) else { return Vec::new() };
        let Ok(known) = TenantId::parse(known) else { return Vec::new() };

        let others = alike.iter().copied().filter(|id| **id != known);
        others.map(|id| Lookalike { requested: id.clone(), known: known.clone() }).collect()
    }

    /// Searches an ordered table. `next_after` returns its first ID that follows a bound.
    pub fn search<'t>(
        &self,
        mut next_after: impl FnMut(Bound<TenantId>) -> Option<&'t TenantId>,
    ) -> Vec<Lookalike> {
        let mut found = Vec::new();
        let mut cursor = Bound::Unbounded;
        while let Some(known) = next_after(cursor) {
            let mut last = known.clone();
            if let Some(prefix) = self.excluded_prefix(known.as_str()) {
                // A prefix that leaves no room for another character is not skipped.
                if let Ok(end) = TenantId::parse(&format!("{prefix}{}", char::MAX)) {
                    last = last.max(end);
                }
            } else {
                found.extend(self.compare(known.as_str()));
            }
            cursor = Bound::Excluded(last);
        }
        found
    }

    /// The shortest prefix of `known` with which no lookalike can begin.
    fn excluded_prefix<'k>(&self, known: &'k str) -> Option<&'k str> {
        let mut prefix = String::new();
        for (at, char) in known.char_indices() {
            push_folded(&mut prefix, char);
            let next = self.0.range::<str, _>((Bound::Included(prefix.as_str()), Bound::Unbounded)).next();
            if !next.is_some_and(|(requested, _)| requested.starts_with(&prefix)) {
                return Some(&known[..at + char.len_utf8()]);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn id(text: &str) -> TenantId {
        TenantId::parse(text).expect("a valid ID")
    }

    /// The lookalikes, and the number of IDs that were read.
    fn search(table: &BTreeSet<TenantId>, requested: &str) -> (Vec<Lookalike>, usize) {
        let requested = id(requested);
        let mut reads = 0;
        let found = LookalikeSearch::new([&requested].into_iter()).search(|cursor| {
            reads += 1;
            table.range((cursor, Bound::Unbounded)).next()
        });
        (found, reads)
    }

    #[test]
    fn only_case_and_invisible_characters_make_a_lookalike() {
        let longest = "x".repeat(TenantId::LEN_BYTES_MAX);
        let ids = ["AcmeCorp", "Acme Ltd", "acme", "acme-eu", "ini\u{ad}tech", "Zoé", "ΟΔΟΣ", &longest];
        let table = BTreeSet::from(ids.map(id));

        for (requested, expected) in [
            ("ACME", Some("acme")),
            ("acmecorp", Some("AcmeCorp")),
            ("Acme\u{a0}Ltd", Some("Acme Ltd")),
            ("\u{2060}acme", Some("acme")),
            ("initech", Some("ini\u{ad}tech")),
            ("ZOÉ", Some("Zoé")),
            ("οδος", Some("ΟΔΟΣ")),
            (&longest.to_uppercase(), Some(&longest)),
            (&format!("{}y", &longest[1..]), None),
            ("acme", None),
            ("acme-us", None),
            ("AcmeLtd", None),
            ("Zoe", None),
        ] {
            let (found, _) = search(&table, requested);
            assert_eq!(found.first().map(|found| found.known.as_str()), expected, "{requested}");
        }
    }

    #[test]
    fn a_search_reads_few_ids_of_a_large_table() {
        let table = (0..100_000).map(|number| id(&format!("Shop-{number}-eU"))).collect();

        for (requested, expected) in [("shop-73519-eu", 1), ("Shop-100000-eU", 0), ("acme", 0)] {
            let (found, reads) = search(&table, requested);
            assert_eq!(found.len(), expected, "{requested}");
            assert!(reads < 100, "{requested}: {reads}");
        }
    }

    #[test]
    fn the_message_names_a_character_that_cannot_be_seen() {
        let lookalike = Lookalike { requested: id("Acme\u{a0}Ltd"), known: id("Acme Ltd") };
        assert!(lookalike.to_string().ends_with("the special space U+00A0."), "{lookalike}");
    }
}
