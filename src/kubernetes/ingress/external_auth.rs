//! `auth-url` and its companions: turns them into `forward_auth`.

mod auth_snippet;
mod destination;
mod local_url;

use std::collections::BTreeSet;

use config::web_url::WebUrl;
use serde_json::{Value, json};

use self::auth_snippet::AuthHeaders;
pub(super) use self::destination::AuthUrlError;
use super::AdmittedIngresses;
use super::annotations::AnnotationParser;
use super::catalog::Handling;
use super::protections::ProtectionError;
use crate::builder::Builder;
use crate::object::{Kind, ObjectKey};
use crate::rule::AuthService;

/// Replaces `$host` in `auth-url`, so that the URL can be parsed.
const OWN_HOST: &str = "own-host.invalid";
/// Variables of nginx, each with the one that stands for it here.
const SYNONYMS: [(&str, &str); 6] = [
    ("$best_http_host", "$host"),
    ("$http_host", "$host"),
    ("$server_name", "$host"),
    ("$pass_access_scheme", "$scheme"),
    ("$escaped_request_uri", "$request_uri"),
    ("%3A%2F%2F$host", "://$host"),
];
/// The service gets these from the gateway, whatever a ConfigMap says.
const GATEWAY_HEADERS: [&str; 9] = [
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-method",
    "x-forwarded-proto",
    "x-forwarded-uri",
    "x-original-method",
    "x-original-uri",
    "x-original-url",
    "x-real-ip",
];

#[derive(PartialEq)]
pub(super) struct ExternalAuth {
    url: WebUrl,
    /// With the parameter for the way back.
    signin: Option<String>,
    /// The ConfigMap with further headers for the service.
    headers_from: Option<String>,
    snippet_headers: AuthHeaders,
    /// The keys of `forward_auth` that depend on no host and no other object.
    settings: Value,
}

impl ExternalAuth {
    /// Without `auth-url`, the other annotations stay unread, and are reported.
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Option<Self> {
        let if_invalid = Handling::ClosePaths(
            "Write an http or https URL whose only variable is $host, in place of the host.",
        );
        let url = parser.value("auth-url", if_invalid, parse_url)?;

        let copied: BTreeSet<String> =
            parser.list("auth-response-headers", "").into_iter().map(str::to_ascii_lowercase).collect();
        let mut settings = json!({
            "path": url.path,
            "copy_headers": copied,
            "original_request_headers": true,
            "timeout": "60s",
        });
        match parser.string("auth-method") {
            Some(method) => settings["method"] = method.into(),
            // oauth2-proxy ignores X-Original-Method, so an exemption for GET would open all methods.
            None if is_oauth2_proxy(&url) => settings["preserve_method"] = true.into(),
            None => settings["method"] = "GET".into(),
        }
        let has_variables =
            Handling::Ignore("The service gets the requested path in X-Auth-Request-Redirect.");
        if let Some(target) =
            parser.value("auth-request-redirect", has_variables, |it| (!it.contains('$')).then_some(it))
        {
            settings["headers"]["x-auth-request-redirect"] = target.into();
        }

        let parameter = parser.string("auth-signin-redirect-param").unwrap_or("rd");
        let signin = parser.string("auth-signin").map(|url| with_return_parameter(normalize(url), parameter));
        let headers_from = parser.string("auth-proxy-set-headers").map(str::to_owned);
        Some(Self { url, signin, headers_from, snippet_headers: auth_snippet::parse(parser), settings })
    }

    /// The service, and the other keys of `forward_auth`, for one host pattern of the Ingress.
    pub fn resolve(
        &self,
        ingress: &ObjectKey,
        host: &str,
        all: &AdmittedIngresses,
        builder: &mut Builder<'_>,
    ) -> Result<(AuthService, Value), ProtectionError> {
        let mut url = self.url.clone();
        url.host = if url.host == OWN_HOST {
            host.to_owned()
        } else {
            url.host.trim_end_matches('.').to_ascii_lowercase()
        };
        let service = destination::find(&url, ingress, all, builder)?;

        let mut settings = self.settings.clone();
        if matches!(service, AuthService::Service(_)) && !url.host.starts_with('*') {
            settings["host"] = json!(url.host);
        }
        if let Some(signin) = &self.signin {
            settings["login_url"] = login_url(signin, host).ok_or(AuthUrlError::SigninVariable)?.into();
        }

        for (name, value) in &self.snippet_headers {
            if value.is_none() && host.starts_with('*') {
                return Err(AuthUrlError::WildcardHost(name.clone()).into());
            }
            let target = if name == "host" { &mut settings["host"] } else { &mut settings["headers"][name] };
            *target = value.as_deref().unwrap_or(host).into();
        }

        let Some(reference) = &self.headers_from else { return Ok((service, settings)) };
        let key = builder.named_by(ingress, Kind::ConfigMap, reference)?;
        for (name, value) in builder.entries(key)?.into_iter().flat_map(|entries| entries.iter()) {
            let name = name.to_ascii_lowercase();
            if !value.contains('$') {
                settings["headers"][name] = value.trim().into();
            } else if !GATEWAY_HEADERS.contains(&name.as_str()) {
                return Err(AuthUrlError::HeaderVariable(name).into());
            }
        }
        Ok((service, settings))
    }
}

fn is_oauth2_proxy(url: &WebUrl) -> bool {
    url.path.split('?').next().is_some_and(|path| path.ends_with("/oauth2/auth"))
}

fn normalize(url: &str) -> String {
    SYNONYMS.iter().fold(url.to_owned(), |url, (synonym, variable)| url.replace(synonym, variable))
}

fn parse_url(text: &str) -> Option<WebUrl> {
    let text = match normalize(text).split_once("://")? {
        (scheme, rest) if rest.starts_with("$host/") => {
            format!("{}://{}", scheme.replace("$scheme", "https"), rest.replacen("$host", OWN_HOST, 1))
        }
        _ => text.to_owned(),
    };
    if text.contains('$') { None } else { WebUrl::parse(&text).ok() }
}

fn with_return_parameter(url: String, name: &str) -> String {
    let has_value =
        |pair: &str| pair.split_once('=').is_some_and(|(key, value)| key == name && !value.is_empty());
    match url.split_once('?') {
        Some((_, query)) if query.split('&').any(has_value) => url,
        Some(_) => format!("{url}&{name}=$scheme://$host$request_uri"),
        None => format!("{url}?{name}=$scheme://$host$request_uri"),
    }
}

/// `None` if a variable has no equivalent.
fn login_url(signin: &str, host: &str) -> Option<String> {
    let (base, query) = signin.split_once('?')?;
    // A relative location keeps the client's host and port.
    let base = match base.split_once("://$host/") {
        Some((_, path)) => format!("/{path}"),
        None => base.to_owned(),
    };

    let query = query.replace("$scheme://$host$request_uri", "{url}");
    let query = if host.starts_with('*') {
        query.replace("https://$host$request_uri", "{url}")
    } else {
        query.replace("$host", host)
    };
    // Only GET requests are redirected.
    let url = format!("{base}?{}", query.replace("$request_uri", "{path}").replace("$request_method", "GET"));
    (!url.contains('$')).then_some(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_usual_forms_of_auth_signin_keep_the_way_back() {
        for (signin, expected) in [
            ("https://$host/oauth2/start?rd=$escaped_request_uri", Some("/oauth2/start?rd={path}")),
            ("https://id.test/start", Some("https://id.test/start?rd={url}")),
            ("https://id.test?rm=$request_method", Some("https://id.test?rm=GET&rd={url}")),
            ("https://id.test/?rd=$scheme://$best_http_host$request_uri", Some("https://id.test/?rd={url}")),
            (
                "https://id.test/?rd=https%3A%2F%2F$host$request_uri",
                Some("https://id.test/?rd=https://a.test{path}"),
            ),
            ("https://id.test/?user=$cookie_user", None),
        ] {
            assert_eq!(
                login_url(&with_return_parameter(normalize(signin), "rd"), "a.test").as_deref(),
                expected
            );
        }
    }
}
