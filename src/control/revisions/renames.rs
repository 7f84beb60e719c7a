//! Resolves `renamed_from`, so that a quota keeps its ID through any number of renames.
//!
//! In a file, `renamed_from` is a previous name, and may be deleted once it has been applied. In a stored
//! revision, it is the quota's first name, from which its ID is derived. After the renames from `a` to `b` to
//! `c`, the revision has `c: {renamed_from: a}`.

use std::collections::{BTreeMap, BTreeSet};

use config::ids::QuotaName;
use config::quota::Quota;
use serde::Deserialize;
use state::accounts::Accounts;
use state::key::limit_id;
use state::view::View;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum RenameError {
    #[error(
        "Quota \"{name}\" has `renamed_from: {old}`, but this cluster has no quota \"{old}\". Did you mean \
         \"{removed}\", which this change removes?"
    )]
    Misspelled { name: QuotaName, old: QuotaName, removed: QuotaName },
    #[error(
        "Quota \"{name}\" cannot keep the usage of \"{old}\", because its key, kind, period or unit \
         differs. Keep those unchanged, or remove `renamed_from` to start at 0."
    )]
    Incompatible { name: QuotaName, old: QuotaName },
    #[error(
        "Quotas \"{first}\" and \"{second}\" would share their usage, because both have or had the name \
         \"{original}\". Give the new quota a name that has not been used, and no `renamed_from`."
    )]
    SharedId { first: QuotaName, second: QuotaName, original: QuotaName },
}

/// Gives each of `quotas` the first name that the cluster knows it by. Returns warnings.
pub fn resolve_in(
    view: &View,
    accounts: &Accounts,
    quotas: &mut [Quota],
) -> Result<Vec<String>, RenameError> {
    let active = view.configuration.as_ref().map_or(&[][..], |active| &active.quotas);
    if quotas == active {
        return Ok(Vec::new());
    }

    let is_current = |quota: &Quota| {
        namesake(active, quota)
            .is_some_and(|known| quota.renamed_from.is_none() || quota.renamed_from == known.renamed_from)
    };
    // Reading the history is slow, and only a new or renamed quota needs it.
    if quotas.iter().all(is_current) {
        return resolve(quotas, active, &[]);
    }

    resolve(quotas, active, &earlier_quotas(view, accounts))
}

/// The quotas of older revisions, newest first, and then those that only have accounts left.
fn earlier_quotas(view: &View, accounts: &Accounts) -> Vec<Quota> {
    #[derive(Deserialize)]
    struct QuotasSection {
        quotas: Vec<Quota>,
    }

    let revisions = view.history.iter().rev().skip(1);
    let revisions = revisions.filter_map(|stored| serde_json::from_str::<QuotasSection>(&stored.json()).ok());
    // Credit can outlast the revisions that had its quota.
    let with_accounts = accounts.quotas().map(|(_, quota)| Quota::clone(quota));

    let mut seen = BTreeSet::new();
    let earlier = revisions.flat_map(|section| section.quotas).chain(with_accounts);
    earlier.filter(|quota| seen.insert((limit_id(quota), quota.name.clone()))).collect()
}

/// Whether one of the two can continue the usage of the other.
pub fn is_compatible(a: &Quota, b: &Quota) -> bool {
    a.key == b.key && a.kind() == b.kind() && a.unit == b.unit
}

/// `earlier` has the quotas of older revisions, newest first.
fn resolve(quotas: &mut [Quota], active: &[Quota], earlier: &[Quota]) -> Result<Vec<String>, RenameError> {
    // By index: the quotas that are new, and those whose `renamed_from` names no known quota.
    let mut added = Vec::new();
    let mut unknown = Vec::new();
    for (index, quota) in quotas.iter_mut().enumerate() {
        let current = namesake(active, quota);
        let predecessor = predecessor(quota, current, active.iter().chain(earlier))?;
        // The previous name of an already renamed quota may have left the history.
        if predecessor.is_none() && current.is_none_or(|current| current.renamed_from.is_none()) {
            unknown.extend(quota.renamed_from.clone().map(|old| (index, old)));
        }
        match predecessor.or(current) {
            Some(known) => continue_as(quota, known),
            None if quota.renamed_from.is_none() => added.push(index),
            None => {}
        }
    }

    let mut ids: BTreeSet<_> = quotas.iter().map(limit_id).collect();
    // A quota that returns gets its usage back, unless another quota has taken that over.
    for index in added {
        if let Some(known) = namesake(earlier, &quotas[index])
            && ids.insert(limit_id(known))
        {
            continue_as(&mut quotas[index], known);
        }
    }
    check_distinct(quotas)?;

    // A cluster that has never had a quota has nothing to lose.
    if active.is_empty() && earlier.is_empty() {
        return Ok(Vec::new());
    }

    // An unknown previous name is probably a typo if the change also removes a compatible quota.
    let mut warnings = Vec::new();
    for (index, old) in unknown {
        let name = quotas[index].name.clone();
        let is_removed =
            |known: &&Quota| is_compatible(known, &quotas[index]) && !ids.contains(&limit_id(known));
        if let Some(removed) = active.iter().find(is_removed) {
            return Err(RenameError::Misspelled { name, old, removed: removed.name.clone() });
        }
        warnings.push(format!(
            "Quota \"{name}\" has `renamed_from: {old}`, but this cluster has no quota \"{old}\", so no \
             usage or credit is taken over. Correct the name, or remove `renamed_from`."
        ));
    }
    Ok(warnings)
}

fn namesake<'a>(known: &'a [Quota], quota: &Quota) -> Option<&'a Quota> {
    known.iter().find(|known| known.name == quota.name && is_compatible(known, quota))
}

/// The quota that `renamed_from` refers to. That is `current`, the active quota of the same name, if the
/// rename was already applied.
fn predecessor<'a>(
    quota: &Quota,
    current: Option<&'a Quota>,
    known: impl Iterator<Item = &'a Quota>,
) -> Result<Option<&'a Quota>, RenameError> {
    let Some(old) = &quota.renamed_from else { return Ok(None) };
    let mut named: Vec<&Quota> =
        known.filter(|known| known.name == *old || known.original_name() == old).collect();
    if current.is_some_and(|current| named.iter().any(|known| limit_id(known) == limit_id(current))) {
        return Ok(current);
    }
    named.sort_by_key(|known| known.name != *old);
    match named.iter().find(|known| is_compatible(known, quota)) {
        None if !named.is_empty() => {
            Err(RenameError::Incompatible { name: quota.name.clone(), old: old.clone() })
        }
        found => Ok(found.copied()),
    }
}

fn continue_as(quota: &mut Quota, known: &Quota) {
    quota.renamed_from = Some(known.original_name()).filter(|original| **original != quota.name).cloned();
}

fn check_distinct(quotas: &[Quota]) -> Result<(), RenameError> {
    let mut names = BTreeMap::new();
    for quota in quotas {
        if let Some(first) = names.insert(limit_id(quota), quota.name.clone()) {
            return Err(RenameError::SharedId {
                first,
                second: quota.name.clone(),
                original: quota.original_name().clone(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use config::amount::{Amount, Unit};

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
    fn usage_is_neither_shared_nor_converted() {
        for last in ["a b", "c<a d<b"] {
            assert_matches!(apply(&["a", "b<a", last]), Err(RenameError::SharedId { .. }), "{last}");
        }
        let mut in_tokens = quotas("b<a");
        in_tokens[0].unit = Unit::Tokens;
        assert_matches!(resolve(&mut in_tokens, &quotas("a"), &[]), Err(RenameError::Incompatible { .. }));
    }
}
