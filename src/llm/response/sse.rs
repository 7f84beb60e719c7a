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

impl Line {
    /// The state of a line that has `byte` after the first `matched` bytes of [`DATA_FIELD`].
    fn after_name_byte(matched: usize, byte: u8, on_data: &mut impl FnMut(&[u8])) -> Self {
        match byte {
            b':' if matched == 0 => Self::Comment,
            // Gemini sends an error as indented JSON, without a field name.
            b'{' | b'}' | b' ' if matched == 0 => {
                on_data(&[byte]);
                Self::Data
            }
            _ if byte != DATA_FIELD[matched] => Self::OtherField,
            _ if matched + 1 == DATA_FIELD.len() => Self::Data,
            _ => Self::Start(matched + 1),
        }
    }
}

/// Finds the data and the end of each event.
#[derive(Debug)]
pub struct EventFramer {
    line: Line,
    /// Whether an event has begun and not yet ended.
    is_in_event: bool,
    is_after_cr: bool,
}

impl Default for EventFramer {
    fn default() -> Self {
        Self { line: Line::Start(0), is_in_event: false, is_after_cr: false }
    }
}

impl EventFramer {
    /// Consumes `bytes` up to the next boundary, and returns how many that were. `on_data` receives the
    /// event's data in pieces.
    pub fn advance(&mut self, bytes: &[u8], mut on_data: impl FnMut(&[u8])) -> (usize, Boundary) {
        let mut at = 0;
        while let Some(&byte) = bytes.get(at) {
            // A CR has already ended the line, so the LF after it must not count as an empty line.
            let completes_crlf = std::mem::take(&mut self.is_after_cr) && byte == b'\n';
            if completes_crlf {
                at += 1;
                if !self.is_in_event {
                    return (at, Boundary::TrailingLineFeed);
                }
            } else if matches!(byte, b'\n' | b'\r') {
                at += 1;
                self.is_after_cr = byte == b'\r';
                self.end_line();
                if !self.is_in_event {
                    return (at, Boundary::EventEnd);
                }
            } else if let Line::Start(matched) = self.line {
                at += 1;
                self.line = Line::after_name_byte(matched, byte, &mut on_data);
            } else {
                // The kind of the line is known, so its rest is consumed at once.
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

    fn end_line(&mut self) {
        match std::mem::replace(&mut self.line, Line::Start(0)) {
            // An empty line ends the event.
            Line::Start(0) => self.is_in_event = false,
            Line::Comment => {}
            Line::Start(_) | Line::Data | Line::OtherField => self.is_in_event = true,
        }
    }
}
