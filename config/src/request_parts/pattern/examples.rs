//! Generates strings from a regular expression, so that routes can be tested with example requests.

use regex_syntax::hir::{Class, Hir, HirKind, Repetition};

const EXAMPLES_MAX: usize = 32;
/// Nested repetitions multiply the length.
const BYTES_MAX: usize = 1_024;
/// A larger character class is represented by a few of its members.
const SMALL_CLASS_MAX: usize = 10;

/// Strings that take different branches of `hir`, the most readable first. Assertions such as `\b` are
/// ignored.
pub(super) fn of(hir: &Hir) -> Vec<String> {
    let mut examples = match hir.kind() {
        HirKind::Empty | HirKind::Look(_) => vec![String::new()],
        HirKind::Literal(bytes) => vec![String::from_utf8_lossy(&bytes.0).into_owned()],
        HirKind::Class(class) => members(class),
        HirKind::Capture(capture) => of(&capture.sub),
        HirKind::Alternation(choices) => interleave(&choices.iter().map(of).collect::<Vec<_>>()),
        HirKind::Concat(parts) => concatenations(&parts.iter().map(of).collect::<Vec<_>>()),
        HirKind::Repetition(repetition) => repetitions(repetition),
    };

    examples.retain(|example| example.len() <= BYTES_MAX);
    examples.truncate(EXAMPLES_MAX);
    examples
}

/// Examples with a usual, the lowest and a high number of repetitions.
fn repetitions(repetition: &Repetition) -> Vec<String> {
    let once = of(&repetition.sub);
    let usual = repetition.min.max(1);
    let mut counts = vec![usual, repetition.min, repetition.max.unwrap_or(usual + 2)];
    counts.dedup();

    let repeated =
        |count: u32| once.iter().map(|example| example.repeat(BYTES_MAX.min(count as usize))).collect();
    let mut lists: Vec<Vec<String>> = counts.into_iter().map(repeated).collect();
    lists.iter_mut().for_each(Vec::dedup);
    if repetition.max.is_none() {
        lists.push(vec![once.concat()]);
    }
    interleave(&lists)
}

fn members(class: &Class) -> Vec<String> {
    let ranges: Vec<_> = match class {
        Class::Unicode(class) => class.iter().map(|it| it.start()..=it.end()).collect(),
        Class::Bytes(class) => class.iter().map(|it| char::from(it.start())..=char::from(it.end())).collect(),
    };
    let mut members: Vec<char> = "x1/Z~".chars().filter(|c| ranges.iter().any(|it| it.contains(c))).collect();
    let all: Vec<char> = ranges.into_iter().flatten().take(SMALL_CLASS_MAX + 1).collect();
    if all.len() <= SMALL_CLASS_MAX || members.len() < 2 {
        let others: Vec<char> = all.into_iter().filter(|c| !members.contains(c)).collect();
        members.extend(others);
    }
    members.sort_by_key(|c| (!c.is_ascii(), c.is_uppercase()));
    members.into_iter().map(String::from).collect()
}

/// Varies one part at a time, because the number of all combinations is exponential.
fn concatenations(parts: &[Vec<String>]) -> Vec<String> {
    let firsts: Option<Vec<&str>> = parts.iter().map(|part| part.first().map(String::as_str)).collect();
    let Some(firsts) = firsts else { return Vec::new() };
    let vary = |(at, part): (usize, &Vec<String>)| {
        let before = firsts[..at].concat();
        let after = firsts[at + 1..].concat();
        part[1..].iter().map(|other| format!("{before}{other}{after}")).collect()
    };
    let lasts = parts.iter().filter_map(|part| part.last().map(String::as_str)).collect();
    let mut lists = vec![vec![firsts.concat(), lasts]];
    lists.extend(parts.iter().enumerate().map(vary));
    interleave(&lists)
}

/// The first item of each list, then the second of each, and so on.
fn interleave(lists: &[Vec<String>]) -> Vec<String> {
    let items = (0..EXAMPLES_MAX).flat_map(|at| lists.iter().filter_map(move |list| list.get(at)));
    items.take(EXAMPLES_MAX).cloned().collect()
}
