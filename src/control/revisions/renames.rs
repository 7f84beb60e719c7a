//! Resolves `renamed_from`, so that a quota or a plan keeps its ID through any number of renames.
//!
//! In a file, `renamed_from` is a previous name, and may be deleted once it has been applied. In a stored
//! revision, it is the first name, from which the ID is derived. After the renames from `a` to `b` to `c`, the
//! revision has `c: {renamed_from: a}`.

mod renamable;

use std::collections::{BTreeMap, BTreeSet};

use config::gateway::GatewayConfiguration;
use config::quota::{Plan, Quota};
use serde::Deserialize;
use state::accounts::Accounts;
use state::view::View;

pub use self::renamable::is_compatible;
use self::renamable::{Renamable, Words};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    #[error(
        "{title} \"{name}\" has `renamed_from: {old}`, but this cluster has no {noun} \"{old}\". Did you mean \
         \"{removed}\", which this change removes?",
        title = .words.title, noun = .words.noun
    )]
    Misspelled { words: &'static Words, name: String, old: String, removed: String },
    #[error(
        "Quota \"{name}\" cannot keep the usage of \"{old}\", because its key, kind, period or unit \
         differs. Keep those unchanged, or remove `renamed_from` to start at 0."
    )]
    Incompatible { name: String, old: String },
    #[error(
        "{title}s \"{first}\" and \"{second}\" would share their {kept}, because both have or had the name \
         \"{original}\". Give the new {noun} a name that has not been used, and no `renamed_from`.",
        title = .words.title, noun = .words.noun, kept = .words.kept
    )]
    SharedId { words: &'static Words, first: String, second: String, original: String },
}

/// Gives each quota and plan of `document` the first name that the cluster knows it by. Returns warnings.
pub fn resolve_in(
    view: &View,
    accounts: &Accounts,
    document: &mut GatewayConfiguration,
) -> Result<Vec<String>, RenameError> {
    let active = view.configuration.clone().unwrap_or_default();

    // Reading the history is slow, and only a new or renamed quota or plan needs it.
    let is_current =
        are_current(&document.quotas, &active.quotas) && are_current(&document.plans, &active.plans);
    let earlier = if is_current { Sections::default() } else { earlier_sections(view, accounts) };

    let mut warnings = resolve(&mut document.quotas, &active.quotas, &earlier.quotas)?;
    warnings.extend(resolve(&mut document.plans, &active.plans, &earlier.plans)?);
    Ok(warnings)
}

fn are_current<T: Renamable>(items: &[T], active: &[T]) -> bool {
    items.iter().all(|item| {
        namesake(active, item)
            .is_some_and(|known| item.renamed_from().is_none() || item.renamed_from() == known.renamed_from())
    })
}

/// The sections of a configuration that have `renamed_from`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Sections {
    quotas: Vec<Quota>,
    plans: Vec<Plan>,
}

/// The quotas and plans of older revisions, newest first, and then the quotas that only have accounts left.
fn earlier_sections(view: &View, accounts: &Accounts) -> Sections {
    let mut earlier = Sections::default();
    let revisions = view.history.iter().rev().skip(1);
    for sections in revisions.filter_map(|stored| serde_json::from_str::<Sections>(&stored.json()).ok()) {
        add_distinct(&mut earlier.quotas, sections.quotas);
        add_distinct(&mut earlier.plans, sections.plans);
    }

    // Credit can outlast the revisions that had its quota.
    add_distinct(&mut earlier.quotas, accounts.quotas().map(|(_, quota)| Quota::clone(quota)));
    earlier
}

fn add_distinct<T: Renamable>(known: &mut Vec<T>, older: impl IntoIterator<Item = T>) {
    let identity = |item: &T| (item.id(), item.name().clone());
    let mut seen: BTreeSet<_> = known.iter().map(identity).collect();
    known.extend(older.into_iter().filter(|item| seen.insert(identity(item))));
}

/// `earlier` has the items of older revisions, newest first.
fn resolve<T: Renamable>(items: &mut [T], active: &[T], earlier: &[T]) -> Result<Vec<String>, RenameError> {
    if items == active {
        return Ok(Vec::new());
    }

    // By index: the items that are new, and those whose `renamed_from` names no known item.
    let mut added = Vec::new();
    let mut unknown = Vec::new();
    for (index, item) in items.iter_mut().enumerate() {
        let current = namesake(active, item);
        let predecessor = predecessor(item, current, active.iter().chain(earlier))?;
        // The previous name of an already renamed item may have left the history.
        if predecessor.is_none() && current.is_none_or(|current| current.renamed_from().is_none()) {
            unknown.extend(item.renamed_from().map(|old| (index, old.to_string())));
        }
        match predecessor.or(current) {
            Some(known) => continue_as(item, known),
            None if item.renamed_from().is_none() => added.push(index),
            None => {}
        }
    }

    let mut ids: BTreeSet<_> = items.iter().map(T::id).collect();
    // An item that returns gets its ID back, unless another has taken that over.
    for index in added {
        if let Some(known) = namesake(earlier, &items[index])
            && ids.insert(known.id())
        {
            continue_as(&mut items[index], known);
        }
    }
    check_distinct(items)?;

    // A cluster that has never had such an item has nothing to lose.
    if active.is_empty() && earlier.is_empty() {
        return Ok(Vec::new());
    }

    // An unknown previous name is probably a typo if the change also removes a compatible item.
    let mut warnings = Vec::new();
    for (index, old) in unknown {
        let name = items[index].name().to_string();
        let is_removed = |known: &&T| known.is_compatible(&items[index]) && !ids.contains(&known.id());
        if let Some(removed) = active.iter().find(is_removed) {
            return Err(RenameError::Misspelled {
                words: T::WORDS,
                name,
                old,
                removed: removed.name().to_string(),
            });
        }

        let Words { title, noun, kept } = T::WORDS;
        warnings.push(format!(
            "{title} \"{name}\" has `renamed_from: {old}`, but this cluster has no {noun} \"{old}\", so it takes \
             over no {kept}. Correct the name, or remove `renamed_from`."
        ));
    }
    Ok(warnings)
}

fn namesake<'a, T: Renamable>(known: &'a [T], item: &T) -> Option<&'a T> {
    known.iter().find(|known| known.name() == item.name() && known.is_compatible(item))
}

/// The item that `renamed_from` refers to. That is `current`, the active item of the same name, if the rename
/// was already applied.
fn predecessor<'a, T: Renamable>(
    item: &T,
    current: Option<&'a T>,
    known: impl Iterator<Item = &'a T>,
) -> Result<Option<&'a T>, RenameError> {
    let Some(old) = item.renamed_from() else { return Ok(None) };
    let mut named: Vec<&T> =
        known.filter(|known| known.name() == old || known.original_name() == old).collect();
    if current.is_some_and(|current| named.iter().any(|known| known.id() == current.id())) {
        return Ok(current);
    }
    named.sort_by_key(|known| known.name() != old);
    match named.iter().find(|known| known.is_compatible(item)) {
        None if !named.is_empty() => {
            Err(RenameError::Incompatible { name: item.name().to_string(), old: old.to_string() })
        }
        found => Ok(found.copied()),
    }
}

fn continue_as<T: Renamable>(item: &mut T, known: &T) {
    let original = Some(known.original_name()).filter(|original| *original != item.name()).cloned();
    item.set_renamed_from(original);
}

fn check_distinct<T: Renamable>(items: &[T]) -> Result<(), RenameError> {
    let mut names = BTreeMap::new();
    for item in items {
        if let Some(first) = names.insert(item.id(), item.name()) {
            return Err(RenameError::SharedId {
                words: T::WORDS,
                first: first.to_string(),
                second: item.name().to_string(),
                original: item.original_name().to_string(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use config::amount::{Amount, Unit};
    use config::ids::QuotaName;

    use super::*;

    /// Reads `b<a c`: a quota `b` with `renamed_from: a`, and a quota `c`.
    fn quotas(list: &str) -> Vec<Quota> {
        let quota = |text: &str| {
            let mut names = text.split('<').map(|name| QuotaName::parse(name).expect("a valid name"));
            let quota = Quota::new(names.next().expect("a name"), Vec::new(), Amount::whole(1));
            Quota { renamed_from: names.next(), ..quota }
        };
        list.split_whitespace().map(quota).collect()
    }

    /// Applies each file in turn. Returns the stored quotas and all warnings.
    fn apply(files: &[&str]) -> Result<(Vec<Quota>, Vec<String>), RenameError> {
        let mut active = Vec::new();
        let mut earlier = Vec::new();
        let mut warnings = Vec::new();
        for file in files {
            let mut next = quotas(file);
            warnings.extend(resolve(&mut next, &active, &earlier)?);
            earlier = [std::mem::replace(&mut active, next), earlier].concat();
        }
        Ok((active, warnings))
    }

    #[test]
    fn a_quota_keeps_its_first_name_however_often_a_file_is_applied() {
        for (files, stored) in [
            (&["a", "b<a", "c<b"][..], "c<a"),
            (&["a", "b<a", "c<a"], "c<a"),
            (&["a", "b<a", "b"], "b<a"),
            (&["a", "b<a", "a<b"], "a"),
            (&["a", "b<a", "a"], "a"),
            (&["a", "b<a", "", "b"], "b<a"),
            (&["a", "b", "b<a"], "b<a"),
            (&["a b", "a<b b<a"], "a<b b<a"),
            (&["a", "b<a", "c<b", "b c"], "b c<a"),
            (&["c<b"], "c<b"),
        ] {
            for again in [&[][..], &files[files.len() - 1..], &[stored]] {
                assert_eq!(
                    apply(&[files, again].concat()),
                    Ok((quotas(stored), vec![])),
                    "{files:?} {again:?}"
                );
            }
        }
    }

    #[test]
    fn a_rename_holds_after_the_previous_name_has_left_the_history() {
        assert_eq!(apply(&["c<a", "c<b"]), Ok((quotas("c<a"), vec![])));
    }

    #[test]
    fn an_unknown_previous_name_is_an_error_if_a_quota_disappears_and_otherwise_a_warning() {
        assert_matches!(apply(&["a", "b<x"]), Err(RenameError::Misspelled { .. }));
        let (stored, warnings) = apply(&["a", "b", "b<x"]).expect("it changes nothing");
        assert_eq!(stored, quotas("b"));
        assert!(warnings[0].contains("no quota \"x\""), "{warnings:?}");
    }

    #[test]
    fn a_plan_keeps_its_first_name_and_shares_it_with_no_other() {
        let plans = |entries: &str| {
            config::gateway::parse(&format!("routes: []\nplans: {{{entries}}}"))
                .expect("it is valid")
                .value
                .plans
        };
        let resolved = |entries: &str| {
            let mut next = plans(entries);
            resolve(&mut next, &plans("b: {renamed_from: a}"), &plans("a: {}")).map(|_| next)
        };

        assert_eq!(resolved("c: {renamed_from: b}"), Ok(plans("c: {renamed_from: a}")));
        assert_eq!(resolved("b: {}"), Ok(plans("b: {renamed_from: a}")));
        assert_eq!(resolved("a: {renamed_from: b}"), Ok(plans("a: {}")));
        assert_matches!(resolved("a: {}, b: {}"), Err(RenameError::SharedId { .. }));
        assert_matches!(resolved("c: {renamed_from: x}"), Err(RenameError::Misspelled { .. }));
    }

    #[test]
    fn usage_is_neither_shared_nor_converted() {
        for last in ["a b", "c<a d<b"] {
            assert_matches!(apply(&["a", "b<a", last]), Err(RenameError::SharedId { .. }), "{last}");
        }
        let mut in_tokens = quotas("b<a");
        in_tokens[0].unit = Unit::Tokens;
        assert_matches!(resolve(&mut in_tokens, &quotas("a"), &[]), Err(RenameError::Incompatible { .. }));
    }
}
