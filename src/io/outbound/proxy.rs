//! Forward proxies for outbound calls: `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! As in curl, `NO_PROXY` alone decides which hosts are called directly. If it is unset, loopback is: on the
//! proxy, it would name another host.

use std::io;
use std::net::IpAddr;

use bytes::Bytes;
use config::web_url::WebUrl;
use http::{HeaderValue, Request, StatusCode, Uri, header};
use http_body_util::Empty;
use hyper::client::conn::http1;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use world::{Disk, Stream};

use crate::stream::tls_client::TlsClientError;

const DEFAULT_NO_PROXY: &str = "localhost,127.0.0.0/8,::1";

/// Why a proxy cannot be used. Never contains its credentials.
#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error("{0} is not the URL of an HTTP proxy, such as http://proxy.example:3128")]
    InvalidUrl(&'static str),
    #[error("cannot connect to the proxy {host}: {error}")]
    Connect { host: String, error: io::Error },
    #[error("proxy: {0}")]
    Tls(#[from] TlsClientError),
    #[error("proxy: {0}")]
    InvalidRequest(#[from] http::Error),
    #[error("proxy: {0}")]
    Http(#[from] hyper::Error),
    #[error("the proxy rejected CONNECT with status {0}; allow the host there, or add it to NO_PROXY")]
    Rejected(StatusCode),
    #[error("the proxy sent unexpected data after its CONNECT response")]
    UnexpectedData,
}

/// A forward proxy.
#[derive(Debug)]
pub struct Proxy {
    /// An IPv6 address has no brackets.
    pub host: String,
    pub port: u16,
    /// Whether the connection to the proxy itself uses TLS.
    pub is_secure: bool,
    /// `Proxy-Authorization`, from the user and password in the proxy's URL.
    pub authorization: Option<HeaderValue>,
}

impl Proxy {
    /// The proxy that the environment selects for `url`. `None`: connect directly.
    pub fn for_url(url: &WebUrl, disk: &dyn Disk) -> Result<Option<Self>, ProxyError> {
        let name = if url.is_secure { "HTTPS_PROXY" } else { "HTTP_PROXY" };
        let Some(proxy) = variable(disk, name).filter(|proxy| !proxy.is_empty()) else { return Ok(None) };
        if is_exempt(url, variable(disk, "NO_PROXY").as_deref().unwrap_or(DEFAULT_NO_PROXY)) {
            return Ok(None);
        }
        Self::parse(&proxy).map(Some).ok_or(ProxyError::InvalidUrl(name))
    }

    fn parse(text: &str) -> Option<Self> {
        let proxy =
            Matcher::builder().all(text).build_lossy().intercept(&Uri::from_static("http://any.invalid/"))?;
        let is_secure = match proxy.uri().scheme_str()? {
            "https" => true,
            "http" => false,
            _ => return None,
        };
        Some(Self {
            host: proxy.uri().host()?.trim_matches(['[', ']']).to_owned(),
            port: proxy.uri().port_u16().unwrap_or(if is_secure { 443 } else { 80 }),
            is_secure,
            authorization: proxy.basic_auth().cloned(),
        })
    }

    /// Turns a connection to this proxy into a tunnel to the host of `url` (RFC 9110 section 9.3.6).
    pub async fn tunnel(&self, stream: Box<dyn Stream>, url: &WebUrl) -> Result<Box<dyn Stream>, ProxyError> {
        let target = host_and_port(url);
        let mut request = Request::connect(&target).header(header::HOST, &target);
        if let Some(authorization) = &self.authorization {
            request = request.header(header::PROXY_AUTHORIZATION, authorization);
        }
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        // The task exits at the upgrade, or when the request is dropped. Its errors surface through the
        // response.
        tokio::spawn(async move { drop(connection.with_upgrades().await) });
        let response = sender.send_request(request.body(Empty::<Bytes>::new())?).await?;
        if !response.status().is_success() {
            return Err(ProxyError::Rejected(response.status()));
        }
        // In TLS the client speaks first, so nothing may be buffered yet.
        match hyper::upgrade::on(response).await?.downcast::<TokioIo<Box<dyn Stream>>>() {
            Ok(parts) if parts.read_buf.is_empty() => Ok(parts.io.into_inner()),
            _ => Err(ProxyError::UnexpectedData),
        }
    }
}

/// The variable in upper case or, if that is unset or empty, in lower case.
fn variable(disk: &dyn Disk, name: &str) -> Option<String> {
    let read = |name: &str| Some(String::from_utf8_lossy(&disk.variable(name)?).trim().to_owned());
    [read(name), read(&name.to_ascii_lowercase())].into_iter().flatten().min_by_key(String::is_empty)
}

fn host_and_port(WebUrl { host, port, .. }: &WebUrl) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Whether `NO_PROXY` lists the URL's host. The matcher knows curl's syntax; Go's `*.domain` and `host:port`
/// are translated.
fn is_exempt(url: &WebUrl, no_proxy: &str) -> bool {
    let port = format!(":{}", url.port);
    let mut entries = Vec::new();
    for entry in no_proxy.split([',', ' ']) {
        if entry == "*" {
            return true;
        }
        let host = if entry.parse::<IpAddr>().is_ok() { entry } else { entry.trim_suffix(&port) };
        entries.push(host.trim_start_matches('*').trim_matches(['[', ']']));
    }
    let matcher = Matcher::builder().all("any.invalid").no(entries.join(",")).build_lossy();
    format!("http://{}/", host_and_port(url))
        .parse::<Uri>()
        .is_ok_and(|uri| matcher.intercept(&uri).is_none())
}

#[cfg(test)]
mod tests {
    use world::testing::TestWorld;

    use super::*;

    fn proxy(variables: &[(&str, &str)], url: &str) -> Result<Option<String>, ProxyError> {
        let world = TestWorld::new();
        variables.iter().for_each(|(name, value)| world.set_variable(name, value));
        let proxy = Proxy::for_url(&WebUrl::parse(url).expect("a URL"), world.as_ref())?;
        Ok(proxy.map(|proxy| format!("{}:{}", proxy.host, proxy.port)))
    }

    #[test]
    fn each_scheme_has_its_own_variable_in_either_case() {
        let variables =
            [("HTTPS_PROXY", ""), ("https_proxy", "secure.test:3128"), ("HTTP_PROXY", "http://[fd00::1]/")];
        assert_eq!(proxy(&variables, "https://id.test").expect("valid").as_deref(), Some("secure.test:3128"));
        assert_eq!(proxy(&variables, "http://id.test").expect("valid").as_deref(), Some("fd00::1:80"));
        assert_eq!(proxy(&variables[..2], "http://id.test").expect("valid"), None);
    }

    #[test]
    fn loopback_is_called_directly_unless_no_proxy_is_set() {
        let variables = [("HTTPS_PROXY", "proxy.test:3128"), ("NO_PROXY", "")];
        for url in ["https://127.0.0.2:8443", "https://[::1]", "https://localhost"] {
            assert!(proxy(&variables[..1], url).expect("valid").is_none(), "{url}");
            assert!(proxy(&variables, url).expect("valid").is_some(), "{url}");
        }
    }

    #[test]
    fn hosts_in_no_proxy_are_called_directly() {
        for (no_proxy, host, is_direct) in [
            ("a.test, corp.test", "id.corp.test", true),
            ("corp.test", "notcorp.test", false),
            ("*.corp.test", "id.corp.test", true),
            ("id.test:8443", "id.test:8443", true),
            ("id.test:8443", "id.test", false),
            ("192.0.2.0/24", "192.0.2.9", true),
            ("fd00::443", "[fd00::443]", true),
            ("*", "192.0.2.9", true),
        ] {
            let variables = [("HTTPS_PROXY", "http://proxy.test:3128"), ("no_proxy", no_proxy)];
            let found = proxy(&variables, &format!("https://{host}/")).expect("valid");
            assert_eq!(found.is_none(), is_direct, "{host} with {no_proxy:?}");
        }
    }

    #[test]
    fn an_unusable_proxy_url_is_an_error_that_does_not_show_it() {
        for value in ["socks5://ann:hunter2@proxy.test", "http://ann:hunter2@proxy test"] {
            let error =
                proxy(&[("HTTPS_PROXY", value)], "https://id.test").expect_err("it is invalid").to_string();
            assert!(error.starts_with("HTTPS_PROXY is not") && !error.contains("hunter2"), "{error}");
        }
    }
}
