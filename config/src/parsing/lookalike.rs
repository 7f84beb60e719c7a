//! Explains characters that arrive by copy and paste, and look like valid YAML although they are not.

/// Longer lines are generated rather than pasted.
const LINE_BYTES_MAX: usize = 1_000;
const SPACES: [char; 3] = ['\u{a0}', '\u{202f}', '\u{3000}'];
const INVISIBLE: [char; 3] = ['\u{200b}', '\u{2060}', '\u{feff}'];

/// Describes what is wrong with a source line at or before an error, if it is hard to see.
pub(crate) fn in_line(line: &str) -> Option<&'static str> {
    let content = line.trim_start_matches(' ');
    Some(match content {
        _ if line.len() > LINE_BYTES_MAX || content.starts_with('#') => return None,
        _ if content.contains(SPACES) => "has a no-break or wide space; replace it with a plain space",
        _ if content.contains(INVISIBLE) => "has an invisible character; type the line again",
        _ if content.contains(['“', '”', '‘', '’']) => {
            "has typographic quotes; replace them with \" or '"
        }
        _ if content.starts_with("```") => "is a Markdown code fence; remove it",
        _ if content.starts_with("//") => "is a `//` comment; start comments with `#`",
        _ => return None,
    })
}

/// Whether `text` starts or ends with a space that YAML does not trim, or with an invisible character.
pub(crate) fn has_invisible_edge(text: &str) -> bool {
    let is_invisible = |c| SPACES.contains(&c) || INVISIBLE.contains(&c);
    text.starts_with(is_invisible) || text.ends_with(is_invisible)
}

/// Whether `text` is in typographic quotes, which YAML reads as part of the string.
pub(crate) fn is_in_typographic_quotes(text: &str) -> bool {
    text.starts_with(['“', '„', '‘']) && text.ends_with(['”', '“', '’']) && text.chars().nth(1).is_some()
}
