//! Finds the top-level member `_method` in a JSON body, which Laravel reads like the field of a form.

use memchr::memchr2;

use super::{FormMethods, Word};

/// Stands for an escaped character that is in no name that matters.
const OTHER_CHARACTER: u8 = b'?';

#[derive(Debug, Default)]
pub(super) struct JsonScanner {
    /// The number of open objects and arrays.
    depth: usize,
    /// Whether the last key of the top-level object is `_method`.
    is_named: bool,
    /// Whether a `:` has followed that key.
    is_in_value: bool,
    /// The beginning of the current string. `None` between strings.
    string: Option<Word>,
    escape: Escape,
}

/// How much of an escape sequence has been read.
#[derive(Clone, Copy, Debug, Default)]
enum Escape {
    #[default]
    None,
    Backslash,
    Unicode {
        digits: u8,
        code: u32,
    },
}

impl JsonScanner {
    pub(super) fn scan(&mut self, mut data: &[u8], found: &mut FormMethods) {
        loop {
            // Most of a large body is in long or nested strings.
            if let (Some(string), Escape::None) = (&self.string, self.escape)
                && (self.depth != 1 || string.is_full())
            {
                data = &data[memchr2(b'"', b'\\', data).unwrap_or(data.len())..];
            }

            let Some((&byte, rest)) = data.split_first() else { return };
            data = rest;
            if self.string.is_some() {
                self.read_in_string(byte, found);
            } else {
                self.read_between_strings(byte);
            }
        }
    }

    fn read_between_strings(&mut self, byte: u8) {
        match byte {
            b'"' => self.string = Some(Word::default()),
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            b':' | b',' if self.depth == 1 => self.is_in_value = byte == b':',
            _ => {}
        }
    }

    fn read_in_string(&mut self, byte: u8, found: &mut FormMethods) {
        let Some(string) = &mut self.string else { return };
        match (std::mem::take(&mut self.escape), byte) {
            (Escape::None, b'"') => self.end_string(found),
            (Escape::None, b'\\') => self.escape = Escape::Backslash,
            (Escape::None, _) => string.push(byte),
            (Escape::Backslash, b'u') => self.escape = Escape::Unicode { digits: 0, code: 0 },
            (Escape::Backslash, _) => string.push(OTHER_CHARACTER),
            (Escape::Unicode { digits, code }, _) => {
                let code = code * 16 + char::from(byte).to_digit(16).unwrap_or(0);
                if digits == 3 {
                    string.push(u8::try_from(code).unwrap_or(OTHER_CHARACTER));
                } else {
                    self.escape = Escape::Unicode { digits: digits + 1, code };
                }
            }
        }
    }

    fn end_string(&mut self, found: &mut FormMethods) {
        let Some(string) = self.string.take() else { return };
        if self.depth != 1 {
            return;
        }

        if !self.is_in_value {
            self.is_named = string.as_bytes() == b"_method";
        } else if self.is_named {
            string.add_to(found);
        }
    }
}
