//! Sends the ACME library's requests with the outbound client. The library drops the status and the
//! `Retry-After` of an error response, so such a response becomes an [`AcmeError`] here.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use config::acme::Acme;
use config::web_url::WebUrl;
use gateway_io::outbound::{HttpClient, Service, uncapped_retry_after};
use http::header::{ACCEPT, DATE, RETRY_AFTER};
use http::{HeaderMap, HeaderValue, Request, Uri};
use http_body_util::BodyExt;
use instant_acme::{Account, AccountBuilder, BodyWrapper, BytesResponse, Problem};
use parking_lot::Mutex;
use world::{BoxFuture, UnixMs};

use super::error::{self, AcmeError};
use super::renewal::RETRY_AFTER_MAX;

const TIMEOUT: Duration = Duration::from_secs(30);

/// For one sequence of requests.
#[derive(Clone)]
pub struct Transport {
    http: HttpClient,
    directory: String,
    ca: Option<String>,
    retry_after: Arc<Mutex<Option<Duration>>>,
}

impl Transport {
    pub fn new(http: &HttpClient, settings: &Acme) -> Self {
        Self {
            http: http.clone(),
            directory: settings.directory_url().to_owned(),
            ca: settings.ca.clone(),
            retry_after: Arc::default(),
        }
    }

    pub fn account_builder(&self) -> Result<AccountBuilder, AcmeError> {
        // The library would panic.
        self.directory.parse::<Uri>().map_err(|_| AcmeError::Url(self.directory.clone()))?;
        Ok(Account::builder_with_http(Box::new(self.clone())))
    }

    /// The `Retry-After` of the last response.
    pub fn retry_after(&self) -> Option<Duration> {
        *self.retry_after.lock()
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, AcmeError> {
        let (head, body) = request.into_parts();
        let target = head.uri.to_string();
        let url =
            WebUrl::parse(&target).ok().filter(|url| url.is_secure || self.directory.starts_with("http:"));
        let url = url.ok_or(AcmeError::Url(target))?;
        let Ok(body) = body.collect().await;
        let body = String::from_utf8_lossy(&body.to_bytes()).into_owned();
        let request = Request::builder().method(head.method).header(ACCEPT, "*/*");
        let request = head.headers.iter().fold(request, |request, (name, value)| request.header(name, value));
        let service = Service { url: &url, ca: self.ca.as_deref(), credentials: None };
        let response = self.http.call(service, request, body, TIMEOUT).await;
        let (mut parts, body) =
            response.map_err(|error| AcmeError::Unreachable(Box::new(error)))?.into_parts();

        let now = date(&parts.headers).unwrap_or_else(|| self.http.world.clock.wall());
        let retry_after = uncapped_retry_after(&parts.headers, now).map(|delay| delay.min(RETRY_AFTER_MAX));
        *self.retry_after.lock() = retry_after;
        // The library requires the header with renewal information, and panics if it is huge.
        parts.headers.insert(RETRY_AFTER, HeaderValue::from_static("0"));
        if parts.status.is_success() {
            check_nonce_url(&body)?;
        } else {
            let problem = serde_json::from_slice::<Box<Problem>>(&body).ok();
            // The library retries a bad nonce.
            if problem.as_deref().and_then(error::kind) != Some("badNonce") {
                return Err(AcmeError::Status { status: parts.status, problem, retry_after });
            }
        }
        Ok(BytesResponse { parts, body: Box::new(body) })
    }
}

/// The CA's clock, to which a date in `Retry-After` refers.
fn date(headers: &HeaderMap) -> Option<UnixMs> {
    let date = httpdate::parse_http_date(headers.get(DATE)?.to_str().ok()?).ok()?;
    Some(UnixMs(date.duration_since(UNIX_EPOCH).ok()?.as_secs() * 1_000))
}

/// The library panics if the `newNonce` of a directory is not a URL.
fn check_nonce_url(body: &[u8]) -> Result<(), AcmeError> {
    #[derive(serde::Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Directory {
        new_nonce: String,
    }
    match serde_json::from_slice(body) {
        Ok(Directory { new_nonce }) if new_nonce.parse::<Uri>().is_err() => Err(AcmeError::Url(new_nonce)),
        _ => Ok(()),
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let response = self.clone().send(request);
        Box::pin(async move { response.await.map_err(|error| instant_acme::Error::Other(Box::new(error))) })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use gateway_io::outbound::testing::{response, scripted};
    use instant_acme::NewAccount;
    use world::testing::TestWorld;

    use super::*;

    async fn error_after(head: &str, body: &str) -> AcmeError {
        let (http, _) = scripted(&TestWorld::new(), vec![response(head, body.as_bytes())]);
        let directory = "http://127.0.0.1:1/dir".to_owned();
        let transport =
            Transport { http, directory: directory.clone(), ca: None, retry_after: Arc::default() };
        let account = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
        let created =
            transport.account_builder().expect("a valid URL").create(&account, directory, None).await;
        created.map(drop).expect_err("the CA fails").into()
    }

    #[tokio::test]
    async fn a_long_rate_limit_delays_only_its_host_and_a_brief_one_delays_all() {
        let head = "429 Too Many Requests\r\ndate: Thu, 01 Jan 2026 00:00:00 GMT\r\n\
            retry-after: Fri, 02 Jan 2026 00:00:00 GMT";
        let error =
            error_after(head, r#"{"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many"}"#)
                .await;
        assert_eq!(error.summary(), "the CA responded with 429 Too Many Requests: rateLimited: too many");
        assert_eq!(error.retry_after(), Some(Duration::from_hours(24)));
        assert!(!error.affects_all_hosts());
        let problem = r#"{"type": "urn:ietf:params:acme:error:rateLimited"}"#;
        assert!(error_after("429 Too Many Requests\r\nretry-after: 36", problem).await.affects_all_hosts());
    }

    #[tokio::test]
    async fn a_maintenance_page_delays_all_hosts_for_a_bounded_time() {
        let error =
            error_after("503 Service Unavailable\r\nretry-after: 18446744073709551615", "<html>").await;
        assert!(error.is_transient() && error.affects_all_hosts());
        assert_eq!(error.retry_after(), Some(RETRY_AFTER_MAX));
    }

    #[tokio::test]
    async fn a_directory_with_an_invalid_url_is_an_error() {
        let error = error_after("200 OK", r#"{"newNonce": "", "newAccount": "", "newOrder": ""}"#).await;
        assert_matches!(error, AcmeError::Url(_), "{error}");
    }
}
