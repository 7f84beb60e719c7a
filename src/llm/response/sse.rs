//! Incremental framing of server-sent events (WHATWG HTML, section 9.2), without buffering.

const DATA_FIELD: &[u8] = b"data:";

/// Where a call of [`EventFramer::advance`] stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boundary {
    /// At the end of the input, inside an event.
    None,
    /// After an event, or after a comment between two events.
    EventEnd,
    /// After the LF of a CRLF whose CR ended the previous event.
    TrailingLineFeed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    /// This many bytes of [`DATA_FIELD`] have matched.
    Start(usize),
    Data,
    Comment,
    OtherField,
}

/// Finds the data and the end of each event.
#[derive(Debug)]
pub struct EventFramer {
    line: Line,
    has_fields: bool,
    is_after_cr: bool,
}

impl Default for EventFramer {
    fn default() -> Self {
        Self { line: Line::Start(0), has_fields: false, is_after_cr: false }
    }
}

impl EventFramer {
    /// Consumes `bytes` up to the next boundary, and returns how many that were. `on_data` receives the event's data in
    /// pieces.
    pub fn advance(&mut self, bytes: &[u8], mut on_data: impl FnMut(&[u8])) -> (usize, Boundary) {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            if std::mem::take(&mut self.is_after_cr) && byte == b'\n' {
                at += 1;
                if !self.has_fields {
                    return (at, Boundary::TrailingLineFeed);
                }
            } else if matches!(byte, b'\n' | b'\r') {
                at += 1;
                self.is_after_cr = byte == b'\r';
                match std::mem::replace(&mut self.line, Line::Start(0)) {
                    Line::Start(0) => self.has_fields = false,
                    Line::Comment => {}
                    Line::Start(_) | Line::Data | Line::OtherField => self.has_fields = true,
                }
                if !self.has_fields {
                    return (at, Boundary::EventEnd);
                }
            } else if let Line::Start(matched) = self.line {
                at += 1;
                self.line = match byte {
                    b':' if matched == 0 => Line::Comment,
                    // Gemini sends an error as indented JSON, without a field name.
                    b'{' | b'}' | b' ' if matched == 0 => {
                        on_data(&[byte]);
                        Line::Data
                    }
                    _ if byte != DATA_FIELD[matched] => Line::OtherField,
                    _ if matched + 1 == DATA_FIELD.len() => Line::Data,
                    _ => Line::Start(matched + 1),
                };
            } else {
                let rest = &bytes[at..];
                let length = memchr::memchr2(b'\n', b'\r', rest).unwrap_or(rest.len());
                if self.line == Line::Data {
                    on_data(&rest[..length]);
                }
                at += length;
            }
        }
        (at, Boundary::None)
    }
}
