//! Decodes text files as editors, PowerShell and spreadsheets save them.

use std::borrow::Cow;

const BOM: char = '\u{feff}';

/// A file that is neither UTF-8 nor UTF-16 with a byte order mark. Other encodings cannot be told apart, so
/// none is guessed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEncoding {
    #[error(
        "line {line} is not valid {encoding}; the file may be truncated or use a legacy encoding such as \
         Windows-1252, so save it as UTF-8"
    )]
    Malformed { line: usize, encoding: &'static str },
    #[error(
        "the file has NUL bytes, so it is UTF-32, UTF-16 without a byte order mark, or binary; save it as \
         UTF-8, and save a spreadsheet as CSV"
    )]
    Nul,
}

/// UTF-8 or UTF-16 as its byte order mark says, without that mark and otherwise unchanged. `None` for other
/// bytes, such as those of a binary secret.
pub fn as_text(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed).then_some(text)
}

/// Decodes a text file: UTF-8, or UTF-16 with a byte order mark. Removes byte order marks, and turns CR line
/// endings into LF. The parsers of this workspace expect text that has been decoded here.
///
/// # Errors
/// [`BadEncoding`] for anything else.
pub fn decode(bytes: &[u8]) -> Result<String, BadEncoding> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if text.contains('\0') {
        return Err(BadEncoding::Nul);
    }

    let text = normalize_lines(text);
    if is_malformed {
        let valid = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        let line = 1 + valid.matches('\n').count();
        return Err(BadEncoding::Malformed { line, encoding: encoding.name() });
    }
    Ok(text)
}

fn normalize_lines(text: Cow<'_, str>) -> String {
    if !text.contains('\r') && !text.contains(BOM) {
        return text.into_owned();
    }

    // Concatenated files have a byte order mark at the start of each part.
    let mut normalized = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            BOM if normalized.is_empty() || normalized.ends_with('\n') => {}
            '\r' if chars.peek() != Some(&'\n') => normalized.push('\n'),
            c => normalized.push(c),
        }
    }
    normalized
}

/// A PEM file in the form that strict parsers need: UTF-8 with LF line endings, each boundary at the start of
/// its own line, and no byte order mark. Such a parser would silently skip a block that follows a byte order
/// mark.
pub fn normalize_pem(bytes: &[u8]) -> String {
    // Comments may be in a legacy encoding.
    let text = normalize_lines(encoding_rs::UTF_8.decode(bytes).0);
    let text = text.replace(BOM, "").replace("----------BEGIN ", "-----\n-----BEGIN ");
    text.lines().flat_map(|line| [line.trim(), "\n"]).collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the private key is encrypted with a passphrase; decrypt it with `openssl pkey -in FILE -out NEW_FILE`"
)]
pub struct EncryptedKey;

/// As [`normalize_pem`], for a file with a private key.
///
/// # Errors
/// If all of its keys are encrypted, as PKCS #8 or in OpenSSL's traditional format.
pub fn private_key_pem(bytes: &[u8]) -> Result<String, EncryptedKey> {
    let text = normalize_pem(bytes);
    let mut keys = text.split("-----BEGIN ").filter(|block| block.contains("PRIVATE KEY-----")).peekable();
    let is_encrypted =
        |block: &str| block.starts_with("ENCRYPTED ") || block.contains("Proc-Type: 4,ENCRYPTED");
    if keys.peek().is_some() && keys.all(is_encrypted) { Err(EncryptedKey) } else { Ok(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "zone: Zürich 🏔\nname: a\n";

    #[test]
    fn pem_is_normalized_however_it_was_saved_or_concatenated() {
        let block = "-----BEGIN A-----\nAAAA\n-----END A-----\n";
        let utf16 = format!("{BOM}{block}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        assert_eq!(normalize_pem(&utf16), block);
        assert_eq!(
            normalize_pem(format!("  {}", block.replace('\n', " \r\n  ")).trim_end().as_bytes()),
            block
        );
        assert_eq!(normalize_pem(format!("{BOM}{}{BOM}{block}", block.trim()).as_bytes()), block.repeat(2));
        assert!(normalize_pem(&[b"# Z\xfcrich\n".as_slice(), block.as_bytes()].concat()).ends_with(block));
    }

    #[test]
    fn the_byte_order_mark_chooses_the_encoding() {
        let marked = format!("{BOM}{TEXT}");
        let files: [Vec<u8>; 4] = [
            TEXT.into(),
            marked.clone().into_bytes(),
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        ];
        for bytes in files {
            assert_eq!(decode(&bytes).as_deref(), Ok(TEXT));
        }
    }

    #[test]
    fn cr_ends_a_line_and_concatenated_files_lose_their_marks() {
        assert_eq!(decode("a\rb\r\n\u{feff}c\r".as_bytes()).as_deref(), Ok("a\nb\r\nc\n"));
    }

    #[test]
    fn other_bytes_are_rejected_with_their_cause() {
        for bytes in [&b"a\nb\nZ\xFCrich"[..], b"a\r\nb\r\nZ\xFCrich", b"a\rb\rZ\xFCrich"] {
            assert_eq!(decode(bytes), Err(BadEncoding::Malformed { line: 3, encoding: "UTF-8" }));
        }
        assert_eq!(decode(b"\xFF\xFEa\0b"), Err(BadEncoding::Malformed { line: 1, encoding: "UTF-16LE" }));

        let marked = format!("{BOM}{TEXT}");
        let files: [Vec<u8>; 5] = [
            TEXT.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            TEXT.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            marked.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
            marked.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            b"PK\x03\x04\x14\0".into(),
        ];
        for bytes in files {
            assert_eq!(decode(&bytes), Err(BadEncoding::Nul));
        }
    }

    #[test]
    fn an_encrypted_key_is_recognized_in_both_formats() {
        let block = |kind: &str, body: &str| {
            format!("-----BEGIN {kind} KEY-----\n{body}\n-----END {kind} KEY-----\n")
        };
        let pkcs8 = block("ENCRYPTED PRIVATE", "AAAA");
        for file in [&pkcs8, &block("RSA PRIVATE", "Proc-Type: 4,ENCRYPTED\n\nAAAA")] {
            assert_eq!(private_key_pem(file.as_bytes()), Err(EncryptedKey));
        }
        assert!(private_key_pem((pkcs8 + &block("PRIVATE", "AAAA")).as_bytes()).is_ok());
    }
}
