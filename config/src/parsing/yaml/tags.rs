//! Adds standard tags to the scalars that the parser would otherwise misread.
//!
//! Some emitters write `!str` or `!binary` for `!!str` and `!!binary`, and the parser ignores a tag with one
//! `!`. It also reads an unquoted hash such as `0x0123456789abcdef01` as a number, and loses its digits.

use std::borrow::Cow;
use std::num::IntErrorKind;
use std::ops::Range;

use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle, Span};

const STANDARD_TAGS: [&str; 6] = ["str", "int", "float", "bool", "null", "binary"];

/// A source with the standard tags. Lines keep their numbers, but an added tag shifts the rest of its line.
pub struct Standardized<'t> {
    pub text: Cow<'t, str>,
    /// For each addition, the offset of its end in `text`, and the same place in the source.
    offsets: Vec<(usize, usize)>,
}

impl Standardized<'_> {
    /// The bytes of the source that correspond to `range` in `text`.
    pub(super) fn source_range(&self, range: &Range<u32>) -> Range<u32> {
        self.source_offset(range.start)..self.source_offset(range.end)
    }

    fn source_offset(&self, offset: u32) -> u32 {
        let earlier = &self.offsets[..self.offsets.partition_point(|(end, _)| *end <= offset as usize)];
        let added = earlier.last().map_or(0, |(end, in_source)| end - in_source);
        offset - u32::try_from(added).expect("the additions end before the offset")
    }
}

/// Borrows `text` unless it has a tag or a hash.
pub fn standardize(text: &str) -> Standardized<'_> {
    // Most files need no second pass of the parser.
    let may_have_tag =
        text.split('!').skip(1).any(|rest| STANDARD_TAGS.iter().any(|name| rest.starts_with(name)));
    let may_have_hash = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').any(is_hash);
    if !may_have_tag && !may_have_hash {
        return Standardized { text: Cow::Borrowed(text), offsets: Vec::new() };
    }

    // The caller's parser reports a syntax error.
    let events = Parser::new_from_str(text).map_while(Result::ok);
    let mut standardized = String::with_capacity(text.len());
    let mut offsets = Vec::new();
    let mut copied = 0;
    for (offset, added) in events.filter_map(|(event, span)| insertion(&event, span)) {
        standardized.extend([&text[copied..offset], added]);
        offsets.push((standardized.len(), offset));
        copied = offset;
    }
    Standardized { text: Cow::Owned(standardized + &text[copied..]), offsets }
}

/// The byte offset at which a scalar needs an addition, and that addition.
fn insertion(event: &Event<'_>, span: Span) -> Option<(usize, &'static str)> {
    let Event::Scalar { value, style, tag, .. } = event else { return None };
    match tag {
        Some(tag) => {
            let is_local = tag.original_handle() == "!" && tag.handle() == "!";
            let offset = span.tag_start()?.byte_offset()?;
            (is_local && STANDARD_TAGS.contains(&tag.suffix())).then_some((offset, "!"))
        }
        None if matches!(style, ScalarStyle::Plain { .. }) && is_hash(value) => {
            Some((span.byte_range()?.start, "!!str "))
        }
        None => None,
    }
}

/// Whether `word` is a hexadecimal, octal or binary integer of more than 64 bits.
fn is_hash(word: &str) -> bool {
    let unsigned = word.trim_prefix(['+', '-']);
    let (radix, digits) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ => return false,
    };
    match u64::from_str_radix(digits, radix) {
        Ok(magnitude) => word.starts_with('-') && magnitude > i64::MIN.unsigned_abs(),
        Err(error) => *error.kind() == IntErrorKind::PosOverflow,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use crate::yaml::{Value, read_all};

    fn value_of(written: &str) -> Value {
        read_all(&format!("größe: 1\n---\na: {written}\n")).unwrap().get("a").unwrap().value.clone()
    }

    #[test]
    fn a_standard_tag_may_have_one_exclamation_mark() {
        for (written, expected) in
            [("!str true", "true"), ("&it !str ~", "~"), ("!binary aGk=", "hi"), ("!binary |\n  aGk=", "hi")]
        {
            assert_matches!(value_of(written), Value::Text(text) if text == expected, "{written}");
        }
        assert_matches!(value_of("!int '5'"), Value::Integer(5));
        assert_matches!(value_of("!bool \"true\""), Value::Bool(true));
    }

    #[test]
    fn spans_refer_to_the_source() {
        let source = "{a: !str 80, b: 0x0123456789abcdef01, c: last}";
        let tree = read_all(source).unwrap();

        for (key, written) in [("a", "80"), ("b", "0x0123456789abcdef01"), ("c", "last")] {
            let span = &tree.get(key).unwrap().span;
            assert_eq!(&source[span.start as usize..span.end as usize], written);
        }
    }

    #[test]
    fn strings_that_contain_a_tag_or_a_hash_are_unchanged() {
        for (written, expected) in [
            ("'!str x'", "!str x"),
            ("x !str y # !int", "x !str y"),
            ("|-\n  !null 0x0123456789abcdef01", "!null 0x0123456789abcdef01"),
            ("!!str 0x0123456789abcdef01", "0x0123456789abcdef01"),
        ] {
            assert_matches!(value_of(written), Value::Text(text) if text == expected, "{written}");
        }
    }
}
