//! Finds the name that a misspelled one was meant to be, in a time that does not grow with the cluster.
//!
//! Every sign-up searches for its tenant. So only the first [`COMPARED_MAX`] names of a table are compared
//! with it, and in a larger table its likely [`spellings`] are looked up.

use config::reader::nearest;

pub const COMPARED_MAX: usize = 20_000;
/// Longer names get no suggestion from [`nearest`].
const NAME_BYTES_MAX: usize = 64;
const ALPHABET: &str = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.";

/// Like [`nearest`], for tens of thousands of names. Counting characters is much cheaper than an edit
/// distance, and rules out nearly all of them.
pub fn similar<'a>(name: &str, known: impl Iterator<Item = &'a str>) -> Option<String> {
    /// `nearest` allows three edits, and each changes two counts at most.
    const DIFFERENCE_MAX: u32 = 6;
    let counts = |text: &str| {
        let mut counts = [0_u32; 64];
        text.chars().for_each(|char| counts[char.to_ascii_lowercase() as usize % 64] += 1);
        counts
    };

    let own = counts(name);
    let difference = |other: &str| own.iter().zip(counts(other)).map(|(a, b)| a.abs_diff(b)).sum::<u32>();
    nearest(name, known.filter(|other| *other != name && difference(other) <= DIFFERENCE_MAX))
}

/// `name` in lower case, in upper case, and capitalized.
pub fn case_spellings(name: &str) -> [String; 3] {
    let mut chars = name.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    let capitalized = first.chain(chars.flat_map(char::to_lowercase)).collect();
    [name.to_lowercase(), name.to_uppercase(), capitalized]
}

/// The [`case_spellings`], and `name` with one character removed, added, replaced, or swapped with the next.
pub fn spellings(name: &str) -> Vec<String> {
    if name.len() > NAME_BYTES_MAX {
        return Vec::new();
    }

    let mut spellings = Vec::from(case_spellings(name));
    spellings.extend(ALPHABET.chars().map(|added| format!("{name}{added}")));
    for (at, char) in name.char_indices() {
        let before = &name[..at];
        let after = &name[at + char.len_utf8()..];

        spellings.push(format!("{before}{after}"));
        for other in ALPHABET.chars() {
            spellings.push(format!("{before}{other}{char}{after}"));
            spellings.push(format!("{before}{other}{after}"));
        }
        if let Some(next) = after.chars().next() {
            spellings.push(format!("{before}{next}{char}{}", &after[next.len_utf8()..]));
        }
    }
    spellings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spellings_of_a_typo_include_the_intended_name() {
        for typo in ["Zoé-a", "Zo-ag", "Zoé--ag", "Zoé-agg", "Zéo-ag", "Zoé_ag", "oé-ag", "ZOÉ-AG"] {
            let is_found = spellings(typo).iter().any(|spelling| spelling == "Zoé-ag");

            // Only characters of the alphabet are added.
            assert_eq!(is_found, typo != "Zo-ag", "{typo}");
        }
    }
}
