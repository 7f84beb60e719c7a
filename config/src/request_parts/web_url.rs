//! URLs that the gateway itself calls.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::diagnostic::Expected;
use crate::host::split_port;

/// `http://host/path?query` or `https://host:port/path`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct WebUrl {
    /// Whether it begins with `https`.
    pub is_secure: bool,
    /// A name or an address, without brackets.
    pub host: String,
    /// Not 0.
    pub port: u16,
    /// Begins with `/`. With its query.
    pub path: String,
    text: String,
}

impl WebUrl {
    /// # Errors
    /// A description of valid URLs.
    pub fn parse(text: &str) -> Result<Self, Expected> {
        Self::read(text).ok_or_else(|| "a URL such as https://id.example/keys".into())
    }

    fn read(text: &str) -> Option<Self> {
        let (is_secure, rest) = match text.split_once("://")? {
            ("https", rest) => (true, rest),
            ("http", rest) => (false, rest),
            _ => return None,
        };

        let path_start = rest.find('/').unwrap_or(rest.len());
        let (host, port) = split_port(&rest[..path_start])?;
        let path = if path_start == rest.len() { "/" } else { &rest[path_start..] };
        let is_path_byte = |b: u8| b.is_ascii_graphic() && !matches!(b, b'#' | b'"' | b'<' | b'>' | b'\\');
        if text.len() > 1024 || !path.bytes().all(is_path_byte) {
            return None;
        }

        let port = port.unwrap_or(if is_secure { 443 } else { 80 });
        Some(Self { is_secure, host: host.to_owned(), port, path: path.to_owned(), text: text.to_owned() })
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    pub fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    /// The host and port, as they were written.
    pub fn authority(&self) -> &str {
        self.text.split('/').nth(2).unwrap_or(&self.host)
    }

    /// `scheme://authority`.
    pub fn origin(&self) -> String {
        format!("{}://{}", self.scheme(), self.authority())
    }

    /// Whether scheme, host and port are those of `other`.
    pub fn has_origin_of(&self, other: &Self) -> bool {
        self.is_secure == other.is_secure
            && self.port == other.port
            && self.host.eq_ignore_ascii_case(&other.host)
    }

    /// Redacts this URL to its host wherever it occurs in a log message. The path may be a secret, as with
    /// webhooks.
    pub fn without_secrets(&self, text: &str) -> String {
        text.replace(self.as_str(), &self.host)
    }
}

impl fmt::Display for WebUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl TryFrom<String> for WebUrl {
    type Error = Expected;

    fn try_from(text: String) -> Result<Self, Expected> {
        Self::parse(&text)
    }
}

impl From<WebUrl> for String {
    fn from(url: WebUrl) -> Self {
        url.text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_host_a_port_and_a_path() {
        let parts = |text| WebUrl::parse(text).ok().map(|url| (url.is_secure, url.host, url.port, url.path));
        let some =
            |is_secure, host: &str, port, path: &str| Some((is_secure, host.into(), port, path.into()));
        assert_eq!(parts("https://id.example"), some(true, "id.example", 443, "/"));
        assert_eq!(parts("http://[::1]:8080/a/b"), some(false, "::1", 8080, "/a/b"));
        for text in [
            "",
            "id.example",
            "ftp://a",
            "https://",
            "https://a:0/",
            "https://a/#b",
            "https://a@b/",
            "https://a/ b",
        ] {
            assert_eq!(parts(text), None, "{text}");
        }
    }
}
