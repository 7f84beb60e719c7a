//! Reads whole files and standard input, up to a size limit.
//!
//! A regular file is rejected by its size, without being read. Pipes and devices are read until they exceed
//! the limit.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use config::yaml::LIST_BYTES_MAX;

/// The limit for every file but a [`list`]. It is that of a configuration file; secrets and PEM files are
/// far smaller.
pub const BYTES_MAX: usize = config::yaml::FILE_BYTES_MAX;

/// The contents of a file.
///
/// # Errors
/// Those of the file system, or `FileTooLarge`.
pub fn bytes(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_file(path.as_ref(), BYTES_MAX)
}

fn read_file(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    if file.metadata()?.len() > bytes_max as u64 {
        return Err(exceeds(bytes_max));
    }
    read_to_limit(file, bytes_max)
}

/// The contents of a text file, [decoded](config::encoding::decode) by its byte order mark.
///
/// # Errors
/// As [`bytes()`], or `InvalidData` if it is not text.
pub fn string(path: impl AsRef<Path>) -> io::Result<String> {
    bytes(path).and_then(decode)
}

/// All of standard input.
///
/// # Errors
/// As [`string`].
pub fn stdin() -> io::Result<String> {
    read_to_limit(io::stdin().lock(), BYTES_MAX).and_then(decode)
}

/// A list of tenants or API keys, which may have [`LIST_BYTES_MAX`] bytes. `None` reads standard input.
///
/// # Errors
/// As [`string`].
pub fn list(path: Option<&Path>) -> io::Result<String> {
    match path {
        Some(path) => decode(read_file(path, LIST_BYTES_MAX)?),
        None => decode(read_to_limit(io::stdin().lock(), LIST_BYTES_MAX)?),
    }
}

pub fn too_large() -> io::Error {
    exceeds(BYTES_MAX)
}

fn exceeds(bytes_max: usize) -> io::Error {
    io::Error::new(
        io::ErrorKind::FileTooLarge,
        format!("the input exceeds the size limit of {} MiB", bytes_max >> 20),
    )
}

fn read_to_limit(reader: impl Read, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    reader.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max { Err(exceeds(bytes_max)) } else { Ok(bytes) }
}

fn decode(bytes: Vec<u8>) -> io::Result<String> {
    config::encoding::decode(&bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_up_to_the_limit_and_no_further() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(BYTES_MAX as u64).expect("a sparse file");
        assert_eq!(bytes(file.path()).expect("at the limit").len(), BYTES_MAX);
        file.as_file().set_len(BYTES_MAX as u64 + 1).expect("a sparse file");
        assert_eq!(bytes(file.path()).expect_err("above the limit").kind(), io::ErrorKind::FileTooLarge);
    }

    #[test]
    fn an_endless_stream_is_rejected() {
        assert_eq!(
            read_to_limit(io::repeat(b'#'), BYTES_MAX).expect_err("endless").kind(),
            io::ErrorKind::FileTooLarge
        );
    }

    #[test]
    fn the_disk_of_a_node_applies_the_limit_to_secrets_and_certificates() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        file.as_file().set_len(BYTES_MAX as u64 + 1).expect("a sparse file");
        let read = crate::os::real().disk.read(file.path());
        assert_eq!(read.map(drop).map_err(|error| error.kind()), Err(io::ErrorKind::FileTooLarge));
    }
}
