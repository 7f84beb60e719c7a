//! Keeps each log event on one printable line and free of secrets, whatever its fields contain.

use std::io::{self, Write};

use config::printable;
use config::redaction::REDACTED;

use crate::redactor;

/// Redacts and escapes what is written to it. Each write must be one whole event, as `tracing_subscriber`
/// writes them.
pub struct EscapingWriter<W>(pub W);

impl<W: Write> Write for EscapingWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let event = String::from_utf8_lossy(bytes);
        let event = redactor::redact(&event, REDACTED);
        let line = printable::line(event.trim_suffix('\n'));
        self.0.write_all(format!("{line}\n").as_bytes())?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_cannot_forge_an_event() {
        let mut writer = EscapingWriter(Vec::new());
        writer.write_all(b"WARN failed error=a\x1b[2J\nINFO forged\n").expect("written");
        assert_eq!(writer.0, b"WARN failed error=a\\u001b[2J\\nINFO forged\n");
    }

    #[test]
    fn a_field_cannot_log_a_secret() {
        let mut writer = EscapingWriter(Vec::new());
        let event = format!("DEBUG no route for /qg_{}/orders\n", "a2".repeat(20));
        writer.write_all(event.as_bytes()).expect("written");
        assert_eq!(writer.0, b"DEBUG no route for /(redacted)/orders\n");
    }
}
