//! Copies the parts of a request that the access log needs, and removes credentials from them.

use std::collections::BTreeSet;
use std::sync::Arc;

use config::node::{AccessLogFile, AccessLogFormat};
use http::header::{self, HeaderMap, HeaderValue};
use http::request::Parts;
use message::redaction::{REDACTED, holds_credential, redact_url, without_userinfo};
use router::Common;

use super::{LINES, Lines};
use crate::exchange::Target;

/// `None` if no access log is configured.
#[inline]
pub fn capture(parts: &Parts) -> Option<Box<Target>> {
    LINES.get().map(|lines| Target::of(parts, &lines.settings))
}

/// Removes credentials from `target`. `common` returns the settings of the request's revision, which name the
/// headers and query parameters from which any route reads a credential.
pub fn redact(target: &mut Target, common: impl FnOnce() -> Option<Arc<Common>>) {
    let Some(Lines { settings, .. }) = LINES.get() else { return };
    let logs_url = settings.query && (target.uri.query().is_some() || target.referer.is_some());
    if !logs_url && target.headers.iter().all(Option::is_none) {
        return;
    }

    let common = common();
    let none = BTreeSet::new();
    let parameters = common.as_ref().map_or(&none, |common| &common.credential_parameters);
    if logs_url {
        target.redact_urls(parameters);
    }

    let headers = common.as_ref().map_or(&none, |common| &common.credential_headers);
    for (name, value) in settings.headers.iter().zip(&mut target.headers) {
        let Some(text) = value else { continue };
        *text = redact_url(&without_userinfo(text), parameters);
        if headers.contains(name) || holds_credential(text) {
            *text = REDACTED.to_owned();
        }
    }
}

impl Target {
    #[inline(never)]
    fn of(parts: &Parts, settings: &AccessLogFile) -> Box<Self> {
        let host = || {
            // Omit any userinfo in a malformed target.
            let named = parts.uri.authority().and_then(|it| it.as_str().rsplit('@').next());
            named.or_else(|| parts.headers.get(header::HOST)?.to_str().ok()).map(Into::into)
        };
        Box::new(Self {
            uri: parts.uri.clone(),
            version: parts.version,
            host: if settings.format == AccessLogFormat::Combined { None } else { host() },
            referer: parts.headers.get(header::REFERER).and_then(referer),
            user_agent: parts.headers.get(header::USER_AGENT).cloned(),
            headers: settings.headers.iter().map(|name| joined(&parts.headers, name)).collect(),
        })
    }

    fn redact_urls(&mut self, parameters: &BTreeSet<String>) {
        if let Some(query) = self.uri.query() {
            let path = self.uri.path();
            let redacted = redact_url(&format!("{path}?{query}"), parameters);
            // `...` may be longer than the value that it replaces, and the result too long for a URI.
            self.uri = redacted.parse().or_else(|_| path.parse()).unwrap_or_default();
        }
        self.referer = self.referer.take().and_then(|referer| {
            redact_url(&String::from_utf8_lossy(referer.as_bytes()), parameters).into_bytes().try_into().ok()
        });
    }
}

fn referer(value: &HeaderValue) -> Option<HeaderValue> {
    if !value.as_bytes().contains(&b'@') {
        return Some(value.clone());
    }
    HeaderValue::from_bytes(without_userinfo(&String::from_utf8_lossy(value.as_bytes())).as_bytes()).ok()
}

/// All values of a header, as in nginx's `$http_NAME`.
fn joined(headers: &HeaderMap, name: &str) -> Option<String> {
    let values = Vec::from_iter(headers.get_all(name).iter().map(HeaderValue::as_bytes));
    (!values.is_empty()).then(|| String::from_utf8_lossy(&values.join(&b", "[..])).into_owned())
}
