//! The form in which tenant IDs are equal if they differ only in letter case or in invisible characters.

/// `id` in lower case, with plain spaces, and without invisible characters.
pub fn folded(id: &str) -> String {
    let mut folded = String::with_capacity(id.len());
    id.chars().for_each(|char| push_folded(&mut folded, char));
    folded
}

/// Appends what [`folded`] makes of one character.
pub fn push_folded(folded: &mut String, char: char) {
    match char {
        _ if is_invisible(char) => {}
        _ if char.is_whitespace() => folded.push(' '),
        // The capital sigma has two lower-case forms.
        'ς' => folded.push('σ'),
        _ => folded.extend(char.to_lowercase()),
    }
}

/// Soft hyphens, joiners, fillers, variation selectors and tags.
pub fn is_invisible(char: char) -> bool {
    matches!(
        char,
        '\u{ad}'
            | '\u{34f}'
            | '\u{115f}'..='\u{1160}'
            | '\u{180b}'..='\u{180f}'
            | '\u{200b}'..='\u{200f}'
            | '\u{2060}'..='\u{206f}'
            | '\u{3164}'
            | '\u{fe00}'..='\u{fe0f}'
            | '\u{ffa0}'
            | '\u{e0000}'..='\u{e0fff}'
    )
}
