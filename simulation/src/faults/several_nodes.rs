//! Faults that name several nodes, such as `at 5s power-cut node-1 node-2, lost, for 10s` for a zone.

use config::reader::Expected;

use super::kind::{Fault, FaultKind};
use super::sentence::usage;
use crate::machine::addresses::node;

/// The nodes follow `at TIME KIND`.
const NODES_FROM: usize = 3;

/// Parses a sentence into one fault for each node that it names. `nodes` is the size of the cluster.
///
/// # Errors
/// If the sentence is malformed.
pub fn parse_all(sentence: &str, nodes: u8) -> Result<Vec<Fault>, Expected> {
    let words = Vec::from_iter(sentence.split([' ', '\t', '\n', ',']).filter(|word| !word.is_empty()));
    let is_node =
        |word: &str| word.starts_with("node-") || ["leader", "follower", "holder", "and"].contains(&word);
    let count = words.iter().skip(NODES_FROM).take_while(|word| is_node(word)).count();
    if count < 2 || !usage(words[NODES_FROM - 1]).starts_with("NODE") {
        return Ok(vec![sentence.parse()?]);
    }

    let (head, rest) = words.split_at(NODES_FROM);
    let (named, tail) = rest.split_at(count);
    let named = Vec::from_iter(named.iter().copied().filter(|word| *word != "and"));
    let faults: Vec<Fault> = named
        .iter()
        .map(|node| [head, &[node], tail].concat().join(" ").parse())
        .collect::<Result<_, _>>()?;
    match faults.first() {
        Some(fault @ Fault { kind: FaultKind::Isolate { .. }, .. }) => isolate_together(fault, &named, nodes),
        Some(_) => Ok(faults),
        None => Ok(vec![sentence.parse()?]),
    }
}

/// The nodes of a zone that is cut off still reach each other.
fn isolate_together(fault: &Fault, named: &[&str], nodes: u8) -> Result<Vec<Fault>, Expected> {
    let inside: Option<Vec<u8>> = named.iter().map(|name| node(name)).collect();
    let inside = inside.ok_or("numbered nodes to isolate together, such as `isolate node-1 node-2`")?;

    let mut faults = Vec::new();
    for other in (1..=nodes).filter(|node| !inside.contains(node)) {
        faults.extend(inside.iter().map(|&one| Fault { kind: FaultKind::Part { one, other }, ..*fault }));
    }
    if faults.is_empty() { Err("some nodes to isolate from the others, not all".into()) } else { Ok(faults) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(sentence: &str) -> Option<Vec<String>> {
        parse_all(sentence, 3).ok().map(|faults| faults.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn each_named_node_gets_the_fault_and_an_isolated_zone_stays_connected() {
        for (sentence, faults) in [
            ("kill leader and follower", vec!["kill leader", "kill follower"]),
            ("slow-disk node-1, node-3 by 1s", vec!["slow-disk node-1 by 1s", "slow-disk node-3 by 1s"]),
            ("isolate node-1 node-2", vec!["part node-1 node-3", "part node-2 node-3"]),
            ("part node-1 node-2", vec!["part node-1 node-2"]),
        ] {
            let whole = |words: &str| format!("at 1s {words} for 2s");
            assert_eq!(expanded(&whole(sentence)), Some(faults.into_iter().map(whole).collect()));
        }
    }

    #[test]
    fn a_group_without_a_meaning_is_rejected() {
        for words in
            ["isolate node-1 node-2 node-3", "isolate leader follower", "kill and and", "kill node-1 node-9"]
        {
            assert_eq!(expanded(&format!("at 1s {words} for 2s")), None, "{words}");
        }
    }
}
