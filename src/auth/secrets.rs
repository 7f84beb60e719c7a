//! Reads the secrets and public key files that a gateway configuration names.
//!
//! A gateway configuration contains no secret, only its fingerprint, by which nodes detect that their secrets
//! differ.

use std::borrow::Cow;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use config::encoding::{BadEncoding, as_text, normalize_pem};
use config::gateway::GatewayConfiguration;
use config::identity::{Key, KeyMaterial, SecretSource};
use data_encoding::HEXLOWER;
use gateway_io::unusable::Unusable;
use world::Disk;

use super::jwt::jwks;
use super::jwt::key::KeyError;

/// Why a secret cannot be used. Never contains the secret.
#[derive(Debug, thiserror::Error)]
pub enum SecretError {
    #[error(
        "the secret has {bytes} bytes, but at least {} are required; generate one with \
         `openssl rand -hex 32`",
        Secret::LEN_BYTES_MIN
    )]
    TooShort { bytes: usize },
    #[error("the secret is empty")]
    Empty,
    #[error("secret file {}: there is no such file; copy it to every node", path.display())]
    FileMissing { path: PathBuf },
    #[error("secret variable {name}: not set; set it in the environment of every node")]
    VariableMissing { name: String },
    #[error(transparent)]
    Encoding(BadEncoding),
    #[error("secret file {file}: {error}")]
    Read { file: String, error: io::Error },
    #[error("{}: {error}", describe(location))]
    Invalid { location: SecretSource, error: Box<SecretError> },
    #[error("reading secrets timed out after {after:?}; the disk may be unresponsive")]
    TimedOut { after: std::time::Duration },
    #[error("signing with the secret failed: {0}")]
    Signing(jsonwebtoken::errors::Error),
}

/// Names a secret's location in messages.
pub fn describe(source: &SecretSource) -> String {
    match source {
        SecretSource::File(file) => format!("secret file {file}"),
        SecretSource::Env(name) => format!("secret variable {name}"),
    }
}

#[derive(Debug, thiserror::Error)]
#[error("public key file {file}: {cause}")]
struct PublicFileError {
    file: String,
    cause: PublicFileCause,
}

#[derive(Debug, thiserror::Error)]
enum PublicFileCause {
    #[error(transparent)]
    Read(#[from] io::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// A shared secret. `Debug` does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    bytes: Vec<u8>,
    /// The file without its last LF, if that differs from `bytes` by a CR, blank lines, a byte order mark or
    /// its encoding. Stored fingerprints are of this form, and a signer that reads the same file may use it
    /// as its key.
    verbatim: Option<Vec<u8>>,
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

impl Secret {
    /// The size of the HS256 hash (RFC 7518 section 3.2).
    pub const LEN_BYTES_MIN: usize = 32;

    /// A signing key, from the bytes of a file or a variable.
    ///
    /// # Errors
    /// If it is too short.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Self, SecretError> {
        Self::of_any_length(bytes)?.long_enough_to_sign()
    }

    /// A secret whose length another party has chosen, such as an OAuth client secret.
    ///
    /// # Errors
    /// If it is empty, or UTF-32.
    pub fn of_any_length(bytes: Vec<u8>) -> Result<Self, SecretError> {
        // This mark of UTF-32 begins like that of UTF-16, which would give a wrong secret.
        if bytes.starts_with(b"\xFF\xFE\0\0") {
            return Err(SecretError::Encoding(BadEncoding::Nul));
        }

        let secret = Self::trimmed(bytes);
        if secret.bytes.is_empty() { Err(SecretError::Empty) } else { Ok(secret) }
    }

    /// Removes what editors add: one line ending, and from text a byte order mark and final blank lines.
    fn trimmed(mut raw: Vec<u8>) -> Self {
        // Random bytes that begin like UTF-16 are a binary secret.
        let is_utf8 = str::from_utf8(&raw).is_ok();
        let text = as_text(&raw).filter(|text| is_utf8 || text.is_ascii()).map(Cow::into_owned);
        raw.pop_if(|last| *last == b'\n');
        let Some(text) = text else { return Self { bytes: raw, verbatim: None } };
        // Spaces at the end of the secret's own line are part of it.
        let visible = text.trim_ascii_end().len();
        let end = text[visible..].find(['\r', '\n']).map_or(text.len(), |at| visible + at);
        let bytes = text.as_bytes()[..end].to_vec();
        Self { verbatim: (raw != bytes).then_some(raw), bytes }
    }

    /// The secret as a program that does not trim it reads it, if that differs.
    pub fn verbatim(&self) -> Option<Self> {
        self.verbatim.clone().map(|bytes| Self { bytes, verbatim: None })
    }

    fn as_stored(&self) -> &[u8] {
        self.verbatim.as_deref().unwrap_or(&self.bytes)
    }

    /// Checks that the secret from `source` is long enough for an HMAC key.
    ///
    /// # Errors
    /// If it is too short.
    pub fn into_signing_key(self, source: &SecretSource) -> Result<Self, SecretError> {
        self.long_enough_to_sign()
            .map_err(|error| SecretError::Invalid { location: source.clone(), error: Box::new(error) })
    }

    fn long_enough_to_sign(self) -> Result<Self, SecretError> {
        let bytes = self.as_stored().len();
        if bytes < Self::LEN_BYTES_MIN { Err(SecretError::TooShort { bytes }) } else { Ok(self) }
    }

    pub fn expose(&self) -> &[u8] {
        &self.bytes
    }

    /// First 16 bytes of SHA-256 in lower-case hexadecimal.
    pub fn fingerprint(&self) -> String {
        let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, self.as_stored());
        HEXLOWER.encode(&digest.as_ref()[..16])
    }
}

/// Reads a secret of any length; see [`Secret::into_signing_key`]. Blocks on the disk.
///
/// # Errors
/// If it is missing, unreadable or empty.
pub fn load(source: &SecretSource, folder: &Path, disk: &dyn Disk) -> Result<Secret, SecretError> {
    find(source, folder, disk)?.ok_or_else(|| match source {
        SecretSource::File(file) => SecretError::FileMissing { path: folder.join(file) },
        SecretSource::Env(name) => SecretError::VariableMissing { name: name.to_string() },
    })
}

/// Reads a secret, or returns `None` if this node does not have it. Blocks on the disk.
///
/// # Errors
/// If it exists, but is unreadable or empty.
pub fn find(source: &SecretSource, folder: &Path, disk: &dyn Disk) -> Result<Option<Secret>, SecretError> {
    let bytes = match source {
        SecretSource::File(file) => disk
            .read(&folder.join(file))
            .map_err(|error| SecretError::Read { file: file.to_string(), error })?,
        SecretSource::Env(name) => environment(name),
    };
    let secret = bytes.map(Secret::of_any_length).transpose();
    secret.map_err(|error| SecretError::Invalid { location: source.clone(), error: Box::new(error) })
}

fn environment(name: &str) -> Option<Vec<u8>> {
    std::env::var_os(name).map(std::ffi::OsString::into_encoded_bytes)
}

/// Writes the fingerprints of all secrets into a gateway configuration; old ones are replaced. `read` reads a
/// secret. Returns the secrets that cannot be read.
pub fn fill_fingerprints(
    document: &mut GatewayConfiguration,
    mut read: impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
) -> Vec<Unusable> {
    each_key(document, |key| {
        if let KeyMaterial::Secret { source, fingerprint } = &mut key.material {
            *fingerprint = Some(read(source)?.into_signing_key(source)?.fingerprint());
        }
        Ok::<_, SecretError>(())
    })
}

/// Replaces references to public key files with their PEM content. Returns the files that cannot be used.
pub fn resolve_public_files(
    document: &mut GatewayConfiguration,
    read: impl Fn(&str) -> io::Result<Vec<u8>>,
) -> Vec<Unusable> {
    each_key(document, |key| {
        if let KeyMaterial::PublicFile(file) = &key.material {
            let load = || Ok(jwks::pem_of(&public_part(&read(file)?))?);
            let pem = load().map_err(|cause| PublicFileError { file: file.to_string(), cause })?;
            key.material = KeyMaterial::PublicPem(pem);
        }
        Ok::<_, PublicFileError>(())
    })
}

/// The first public key or certificate of a PEM file, without the text around it (RFC 7468 section 2). Of any
/// other file, all of its text.
fn public_part(file: &[u8]) -> String {
    // Unchanged, so that it equals what earlier revisions have stored.
    if let Some(text) = std::str::from_utf8(file).ok().filter(|text| KeyMaterial::is_public_pem(text)) {
        return text.to_owned();
    }
    let text = normalize_pem(file);
    let block = |label: &str| {
        let start = text.find(&format!("-----BEGIN {label}-----"))?;
        let boundary = format!("-----END {label}-----\n");
        Some(start..start + text[start..].find(&boundary)? + boundary.len())
    };
    let first = ["PUBLIC KEY", "RSA PUBLIC KEY", "CERTIFICATE"]
        .into_iter()
        .filter_map(block)
        .min_by_key(|at| at.start);
    first.map_or(text.as_str(), |at| &text[at]).to_owned()
}

fn each_key<E: fmt::Display>(
    document: &mut GatewayConfiguration,
    mut visit: impl FnMut(&mut Key) -> Result<(), E>,
) -> Vec<Unusable> {
    let mut problems = Vec::new();
    for issuer in &mut document.issuers {
        for (index, key) in issuer.keys.iter_mut().enumerate() {
            if let Err(error) = visit(key) {
                problems.push(Unusable::of_key(&issuer.name, index, error.to_string()));
            }
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn blank_lines_at_the_end_are_not_part_of_the_secret() {
        let with = |tail: &str| {
            Secret::from_bytes(format!("{}{tail}", "s".repeat(32)).into_bytes()).expect("long enough")
        };
        assert_eq!(with("\n"), with(""));
        for tail in ["\n\n", "\r\n\r\n", "\n \t\n"] {
            assert_eq!(with(tail).expose(), with("").expose());
        }
        assert!(with(" \n").expose().ends_with(b"s "));
        // and the form that stored fingerprints cover still verifies tokens
        assert!(with("\n\n").verbatim().expect("it differs").expose().ends_with(b"s\n"));
    }

    #[test]
    fn a_secret_from_windows_is_trimmed_and_keeps_its_fingerprint() {
        let plain = "s".repeat(32);
        let utf16 = format!("\u{feff}{plain}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let utf8 = [format!("{plain}\r\n"), format!("{plain}\r"), format!("\u{feff}{plain}")];
        let utf32 = format!("\u{feff}{plain}").chars().map(u32::from).flat_map(u32::to_le_bytes).collect();
        assert_matches!(Secret::from_bytes(utf32), Err(SecretError::Encoding(_)));
        for file in utf8.map(String::into_bytes).into_iter().chain([utf16]) {
            let secret = Secret::from_bytes(file.clone()).expect("long enough");
            assert_eq!(secret.expose(), plain.as_bytes());
            let verbatim = secret.verbatim().expect("it differs");
            assert_eq!(verbatim.expose(), file.trim_suffix(b"\n"));
            assert_eq!(verbatim.fingerprint(), secret.fingerprint());
        }
        let binary = [vec![0xff; 32], vec![b'\r']].concat();
        assert_eq!(Secret::from_bytes(binary.clone()).expect("long enough").expose(), binary);
    }

    #[test]
    fn only_the_public_block_of_a_key_file_is_kept() {
        let block = "-----BEGIN PUBLIC KEY-----\nAAAA\n-----END PUBLIC KEY-----\n";
        let private = block.replace("PUBLIC", "PRIVATE");
        for file in [
            format!("\u{feff}{block}"),
            format!("# signs tokens\r\n{}# until May", block.replace('\n', "\r\n")),
            format!("{private}{block}"),
            format!("{block}{private}"),
        ] {
            assert_eq!(public_part(file.as_bytes()), block, "{file}");
        }
        assert_eq!(public_part("\u{feff}{}".as_bytes()), "{}\n");
    }

    #[test]
    fn a_secret_shorter_than_its_hash_is_rejected() {
        assert!(Secret::from_bytes(vec![1; 31]).is_err());
        assert!(Secret::from_bytes([vec![1; 31], vec![b'\n']].concat()).is_err());
        assert!(Secret::from_bytes(vec![1; 32]).is_ok());
    }

    #[test]
    fn a_client_secret_may_be_short_but_is_then_no_signing_key() {
        let secret = Secret::of_any_length(b"short\n".to_vec()).expect("not empty");
        assert_eq!(secret.expose(), b"short");
        let error = secret.into_signing_key(&SecretSource::Env("KEY".into())).expect_err("too short");
        assert!(error.to_string().starts_with("secret variable KEY: the secret has 5 bytes"), "{error}");
        assert!(Secret::of_any_length(b"\n".to_vec()).is_err());
    }

    #[test]
    fn a_fingerprint_is_the_first_half_of_sha_256_and_debug_shows_nothing() {
        let secret = Secret::from_bytes(vec![b'a'; 64]).expect("long enough");
        // SHA-256 of 64 times "a", computed by sha256sum.
        assert_eq!(secret.fingerprint(), "ffe054fe7ae0cb6dc65c3af9b61d5209");
        assert_eq!(format!("{secret:?}"), "Secret(..)");
    }
}
