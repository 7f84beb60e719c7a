//! Decodes text files as editors, PowerShell and spreadsheets save them.

const BOM: char = '\u{feff}';

/// A file that is not text in a Unicode encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadEncoding {
    /// Legacy code pages cannot be told apart, so none is guessed.
    #[error(
        "line {line} is not valid UTF-8 (byte 0x{byte:02X}); \
         the file may use a legacy encoding such as Windows-1252, so save it as UTF-8"
    )]
    Utf8 { line: usize, byte: u8 },
    #[error("the file starts as {encoding}, but is truncated or mixes encodings; save it as UTF-8")]
    Wide { encoding: &'static str },
    #[error("the file is a spreadsheet workbook or an archive, not text; save a spreadsheet as CSV")]
    Binary,
}

/// Decodes UTF-8, UTF-16 or UTF-32, detected as in YAML 1.2 section 5.2. Removes byte order marks, and turns
/// CR line endings into LF.
///
/// # Errors
/// [`BadEncoding`] for anything else.
pub fn decode(bytes: Vec<u8>) -> Result<String, BadEncoding> {
    let text = match bytes.as_slice() {
        [b'P', b'K', 3, 4, ..] | [0xD0, 0xCF, 0x11, 0xE0, ..] => return Err(BadEncoding::Binary),
        [0, 0, 0xFE, 0xFF, ..] | [0, 0, 0, 1..=0x7F, ..] => utf32(&bytes, u32::from_be_bytes)?,
        [0xFF, 0xFE, 0, 0, ..] | [1..=0x7F, 0, 0, 0, ..] => utf32(&bytes, u32::from_le_bytes)?,
        [0xFE, 0xFF, ..] | [0, 1..=0x7F, ..] => utf16(&bytes, u16::from_be_bytes)?,
        [0xFF, 0xFE, ..] | [1..=0x7F, 0, ..] => utf16(&bytes, u16::from_le_bytes)?,
        _ => utf8(bytes)?,
    };
    if !text.contains('\r') && !text.contains(BOM) {
        return Ok(text);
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
    Ok(normalized)
}

/// A PEM file in the form that strict parsers need: UTF-8 with LF line endings, each boundary at the start of
/// its own line, and no byte order mark. Such a parser would silently skip a block that follows a byte order
/// mark.
pub fn normalize_pem(bytes: &[u8]) -> String {
    // Comments may be in a legacy encoding.
    let text = decode(bytes.to_vec()).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned());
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

fn utf8(bytes: Vec<u8>) -> Result<String, BadEncoding> {
    String::from_utf8(bytes).map_err(|error| {
        let (valid, rest) = error.as_bytes().split_at(error.utf8_error().valid_up_to());
        let count = |ending: u8| valid.iter().filter(|byte| **byte == ending).count();
        BadEncoding::Utf8 { line: 1 + count(b'\n').max(count(b'\r')), byte: rest[0] }
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, BadEncoding> {
    let (units, rest) = bytes.as_chunks();
    if !rest.is_empty() {
        return Err(BadEncoding::Wide { encoding: "UTF-16" });
    }

    let text: Option<String> = char::decode_utf16(units.iter().copied().map(unit)).map(Result::ok).collect();
    text.ok_or(BadEncoding::Wide { encoding: "UTF-16" })
}

fn utf32(bytes: &[u8], unit: fn([u8; 4]) -> u32) -> Result<String, BadEncoding> {
    let (units, rest) = bytes.as_chunks();
    if !rest.is_empty() {
        return Err(BadEncoding::Wide { encoding: "UTF-32" });
    }

    let text: Option<String> = units.iter().copied().map(unit).map(char::from_u32).collect();
    text.ok_or(BadEncoding::Wide { encoding: "UTF-32" })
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
    fn every_unicode_encoding_gives_the_same_text() {
        for text in [TEXT.to_owned(), format!("{BOM}{TEXT}")] {
            let encodings: [Vec<u8>; 5] = [
                text.clone().into_bytes(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_le_bytes).collect(),
                text.chars().map(u32::from).flat_map(u32::to_be_bytes).collect(),
            ];
            for bytes in encodings {
                assert_eq!(decode(bytes).as_deref(), Ok(TEXT));
            }
        }
    }

    #[test]
    fn cr_ends_a_line_and_concatenated_files_lose_their_marks() {
        assert_eq!(decode("a\rb\r\n\u{feff}c\r".into()).as_deref(), Ok("a\nb\r\nc\n"));
    }

    #[test]
    fn other_bytes_are_rejected_with_their_cause() {
        for bytes in [&b"a\nb\nZ\xFCrich"[..], b"a\r\nb\r\nZ\xFCrich", b"a\rb\rZ\xFCrich"] {
            assert_eq!(decode(bytes.into()), Err(BadEncoding::Utf8 { line: 3, byte: 0xFC }));
        }
        assert_eq!(decode(b"\xFF\xFEa\0b".into()), Err(BadEncoding::Wide { encoding: "UTF-16" }));
        assert_eq!(decode(b"PK\x03\x04\x14\0".into()), Err(BadEncoding::Binary));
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
