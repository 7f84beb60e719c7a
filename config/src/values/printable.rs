//! Escapes the characters with which untrusted text could control a terminal or disguise itself.

use std::borrow::Cow;

/// Whether `c` is a control character, a line separator, or changes the direction of the text around it.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}')
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes a value so that it stays on one line. The escapes (`\n`, `\u001b`) are valid in JSON strings and
/// in double-quoted YAML.
pub fn line(text: &str) -> Cow<'_, str> {
    escape(text, |_| false)
}

/// Like [`line()`], but keeps tabs and line endings (LF and CRLF).
pub fn lines(text: &str) -> Cow<'_, str> {
    escape(text, |rest| rest.starts_with(['\n', '\t']) || rest.starts_with("\r\n"))
}

/// `keeps` receives the text from an unprintable character onward.
fn escape(text: &str, keeps: fn(&str) -> bool) -> Cow<'_, str> {
    let mut escaped = String::new();
    let mut copied = 0;
    for (at, c) in text.char_indices().filter(|(at, c)| is_unprintable(*c) && !keeps(&text[*at..])) {
        escaped.push_str(&text[copied..at]);
        match c {
            '\n' => escaped.push_str("\\n"),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(c))),
        }
        copied = at + c.len_utf8();
    }
    if copied == 0 { text.into() } else { (escaped + &text[copied..]).into() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_direction_characters_are_escaped() {
        assert_eq!(line("Größe → 5"), "Größe → 5");
        assert_eq!(line("a\x1b[2J\u{9b}\u{202e}\r\nb"), r"a\u001b[2J\u009b\u202e\u000d\nb");
        assert_eq!(lines("a\tb\r\nc\rd\x07\n"), "a\tb\r\nc\\u000dd\\u0007\n");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = "\x7f\u{9b}\u{2028}\n\\";
        let json = serde_json::to_string(value).expect("a string");
        assert_eq!(serde_json::from_str::<String>(&lines(&json)).expect("valid JSON"), value);
    }
}
