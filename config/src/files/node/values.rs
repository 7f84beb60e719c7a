//! Paths and addresses, which several sections of the node file contain.

use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path, PathBuf};

use crate::diagnostic::Expected;
use crate::host::split_port;
use crate::kind::{Kind, plain_text};
use crate::reader::{ConfigValue, Diagnostics};
use crate::shape::Shape;

/// A file or directory path. A relative path is resolved against the node file's directory.
pub(super) struct FilePath;

impl Kind for FilePath {
    type Value = PathBuf;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<PathBuf> {
        let path = value.parse(diagnostics, plain_text)?;
        let mut joined = value.folder().to_path_buf();
        joined.extend(Path::new(&path).components().filter(|part| *part != Component::CurDir));
        Some(joined)
    }

    fn shape(&self) -> Shape {
        Shape::Text { rule: "path, relative to this file".to_owned(), pattern: "" }
    }
}

pub(super) fn parse_socket(text: &str) -> Result<SocketAddr, Expected> {
    text.parse().map_err(|_| {
        let help = match text.trim_prefix(':').parse::<u16>() {
            Ok(port) => Some(format!(
                "write 0.0.0.0:{port} for all IPv4 interfaces, or 127.0.0.1:{port} for this machine only"
            )),
            Err(_) => text.starts_with("localhost:").then(|| "write 127.0.0.1 for localhost".to_owned()),
        };
        Expected { help, ..Expected::from("an address with a port, such as 127.0.0.1:8101 or [::1]:8101") }
    })
}

pub(super) fn parse_loopback(text: &str) -> Result<SocketAddr, Expected> {
    let address = parse_socket(text)?;
    if address.ip().is_loopback() {
        return Ok(address);
    }
    Err(Expected::from("a loopback address, such as 127.0.0.1:9101")
        .with_help("this listener has no authentication; use `admin.https` or a tunnel for remote access"))
}

/// Validates an address of the form `host:port`.
///
/// # Errors
/// If it has another form.
pub fn parse_host_port(text: &str) -> Result<String, Expected> {
    match split_port(text) {
        Some((_, Some(_))) => Ok(text.to_owned()),
        _ => Err("host:port, such as node-2.internal:7101".into()),
    }
}

pub(super) fn is_loopback(host_port: &str) -> bool {
    split_port(host_port).is_some_and(|(host, _)| {
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
    })
}
