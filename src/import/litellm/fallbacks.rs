//! Converts `fallbacks` and `default_fallbacks`. The further deployments of a model come before them.

use serde_json::json;

use super::deployment::{Deployment, capture};
use crate::Note;
use crate::output::{distinct, non_empty};
use crate::source::{Item, Result};
use crate::warning_groups::WarningKind;

const FALLBACKS_MAX: usize = 5;

pub(super) fn add(
    root: &Item<'_>,
    deployments: &mut [Deployment<'_>],
    warnings: &mut Vec<Note>,
) -> Result<()> {
    let setting = |key| root.get("router_settings").get(key).or(root.get("litellm_settings").get(key));
    let mut chains = Vec::new();
    for item in setting("fallbacks").items()? {
        chains.extend(item.entries()?);
    }
    chains.push(("*", setting("default_fallbacks")));

    for (name, chain) in &chains {
        if *name != "*" && !deployments.iter().any(|it| it.group == *name || it.listed_name == *name) {
            let note = chain.note("These fallbacks are left out, because no converted model has this name.");
            warnings.push(note.of_kind(WarningKind::Routing).about(name));
        }
    }

    for index in 0..deployments.len() {
        let first = &deployments[index];
        let chain_of = |name: &str| chains.iter().find(|(other, _)| *other == name);
        let chain = chain_of(&first.group).or(chain_of(&first.listed_name)).or(chain_of("*"));
        if first.name == first.group
            && let Some((_, chain)) = chain
        {
            let names = fallbacks_of(first, chain, deployments, warnings)?;
            deployments[index].model["fallbacks"] = json!(non_empty(names));
        }
    }
    Ok(())
}

fn fallbacks_of(
    first: &Deployment<'_>,
    chain: &Item<'_>,
    all: &[Deployment<'_>],
    warnings: &mut Vec<Note>,
) -> Result<Vec<String>> {
    let mut names = members(&first.group, first, all);
    for item in chain.items()? {
        let mut group = item.required_text()?.to_owned();
        if first.listed_name.contains('*')
            && let Some(text) = capture(&first.listed_name, &first.group)
        {
            group = group.replace('*', text);
        }

        let members = members(&group, first, all);
        if members.is_empty() {
            let note =
                item.note("This fallback is left out where it is not a converted model with a common API.");
            warnings.push(note.of_kind(WarningKind::Routing).about(&group));
        }
        names.extend(members);
    }

    let mut names = distinct(names.into_iter().filter(|name| *name != first.name));
    if names.len() > FALLBACKS_MAX {
        warnings.push(
            first
                .warning(WarningKind::Routing, format!("Only the first {FALLBACKS_MAX} fallbacks are kept.")),
        );
        names.truncate(FALLBACKS_MAX);
    }
    Ok(names)
}

/// The names of the deployments that serve `group`, and have an API in common with `first`.
fn members(group: &str, first: &Deployment<'_>, all: &[Deployment<'_>]) -> Vec<String> {
    if group.contains('*') && !first.name.contains('*') {
        return Vec::new();
    }

    let usable = all.iter().filter(|it| it.apis.iter().any(|api| first.apis.contains(api)));
    if all.iter().any(|it| it.group == group) {
        return usable.filter(|it| it.group == group).map(|it| it.name.clone()).collect();
    }
    usable.filter_map(|it| Some(it.name.replace('*', capture(&it.group, group)?))).collect()
}
