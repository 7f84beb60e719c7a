//! Turns configured credentials into request headers.
//!
//! The secrets are read for each call, because some rotate: the kubelet replaces a service account token
//! every hour.

use std::io;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use config::credentials::{BasicAuth, Credentials};
use config::identity::SecretSource;
use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use world::Disk;

const SECRET_BYTES_MAX: usize = 16 << 10;

/// Why credentials cannot be sent. Never contains a secret.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error("secret file {}: there is no such file; copy it to every node", .0.display())]
    FileMissing(PathBuf),
    #[error("secret variable {0}: not set; set it in the environment of every node")]
    VariableMissing(String),
    #[error("secret file {}: {error}", path.display())]
    Read { path: PathBuf, error: io::Error },
    #[error("secret {0}: expected one line of 1 to {SECRET_BYTES_MAX} bytes")]
    Invalid(String),
    #[error("{0:?} is not a valid header name")]
    HeaderName(String),
    #[error("reading the secrets was interrupted")]
    Interrupted,
    #[error("reading the secret timed out; the disk may be unresponsive")]
    TimedOut,
}

/// Reads the secrets. Blocks on the disk.
///
/// # Errors
/// If a secret is missing or cannot be a header value.
pub fn headers(
    credentials: &Credentials,
    folder: &Path,
    disk: &dyn Disk,
) -> Result<HeaderMap, CredentialsError> {
    let read_header = |source: &SecretSource, encode: &dyn Fn(&[u8]) -> Vec<u8>| {
        sensitive_value(&encode(&read(source, folder, disk)?), source)
    };

    let mut headers = HeaderMap::new();
    for (name, source) in &credentials.headers {
        let header = HeaderName::try_from(name).map_err(|_| CredentialsError::HeaderName(name.clone()))?;
        headers.insert(header, read_header(source, &|secret| secret.to_vec())?);
    }

    if let Some(source) = &credentials.bearer_token {
        headers.insert(AUTHORIZATION, read_header(source, &|token| [b"Bearer ".as_slice(), token].concat())?);
    }
    if let Some(BasicAuth { username, password }) = &credentials.basic_auth {
        let encode = |password: &[u8]| {
            let pair = [username.as_bytes(), b":".as_slice(), password].concat();
            format!("Basic {}", STANDARD.encode(pair)).into_bytes()
        };
        headers.insert(AUTHORIZATION, read_header(password, &encode)?);
    }
    Ok(headers)
}

/// A header value that contains the secret of `source`. `Debug` hides it, and HTTP/2 does not index it.
///
/// # Errors
/// If `bytes` has control characters.
pub fn sensitive_value(bytes: &[u8], source: &SecretSource) -> Result<HeaderValue, CredentialsError> {
    let mut value = HeaderValue::from_bytes(bytes).map_err(|_| invalid(source))?;
    value.set_sensitive(true);
    Ok(value)
}

/// The secret without the byte order mark and the line ending that editors add. Blocks on the disk.
///
/// # Errors
/// If it is missing, or not one line of a plausible length.
pub fn read(source: &SecretSource, folder: &Path, disk: &dyn Disk) -> Result<Vec<u8>, CredentialsError> {
    let bytes = match source {
        SecretSource::Env(name) => {
            disk.variable(name).ok_or_else(|| CredentialsError::VariableMissing(name.clone()))?
        }
        SecretSource::File(file) => {
            let path = folder.join(file);
            match disk.read(&path) {
                Ok(bytes) => bytes.ok_or(CredentialsError::FileMissing(path))?,
                Err(error) => return Err(CredentialsError::Read { path, error }),
            }
        }
    };
    let text = config::encoding::as_text(&bytes);
    let secret = text.as_deref().map_or(bytes.as_slice(), str::as_bytes).trim_ascii_end();
    if !(1..=SECRET_BYTES_MAX).contains(&secret.len()) || secret.contains(&b'\n') {
        return Err(invalid(source));
    }
    Ok(secret.to_vec())
}

fn invalid(source: &SecretSource) -> CredentialsError {
    let (SecretSource::File(name) | SecretSource::Env(name)) = source;
    CredentialsError::Invalid(name.clone())
}
