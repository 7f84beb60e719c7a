//! Phrases for the output.

const NAMES_MAX: usize = 5;

/// Such as "a, b, c, d, e and 3 more".
pub fn some_of(names: impl IntoIterator<Item = impl ToString>) -> String {
    first_of(NAMES_MAX, names)
}

/// Like [`some_of`], with up to `count` names.
pub fn first_of(count: usize, names: impl IntoIterator<Item = impl ToString>) -> String {
    let mut names = names.into_iter();
    let shown = Vec::from_iter(names.by_ref().take(count).map(|name| name.to_string())).join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Such as "1 route" or "3 routes".
pub fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
