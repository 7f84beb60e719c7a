//! `affinity: cookie` and `session-cookie-*`: turns them into an upstream's `sticky_cookie`.

use config::upstream::StickyCookie;
use serde_json::{Value, json};

use super::annotations::AnnotationParser;
use super::catalog::Handling;
use crate::backend::Backend;
use crate::rule::{PathMatch, Rule};

/// The keys of `sticky_cookie`.
pub(super) struct Affinity(Value);

impl Affinity {
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Option<Self> {
        parser.value("affinity", Handling::Ignore("Write cookie."), |value| {
            (value == "cookie").then_some(())
        })?;

        let mut cookie =
            json!({"name": "INGRESSCOOKIE", "secure": parser.boolean("session-cookie-secure") == Some(true)});
        let if_invalid = Handling::Ignore(
            "Write a value without spaces or special characters. A path must start with `/`.",
        );
        for key in ["name", "path", "domain"] {
            if let Some(value) = parser
                .value(&format!("session-cookie-{key}"), if_invalid, |it| is_valid(key, it).then_some(it))
            {
                cookie[key] = value.into();
            }
        }

        let same_site = parser.value(
            "session-cookie-samesite",
            Handling::Ignore("Write None, Lax or Strict."),
            |value| ["none", "lax", "strict"].into_iter().find(|word| value.eq_ignore_ascii_case(word)),
        );
        if let Some(same_site) = same_site {
            cookie["same_site"] = same_site.into();
        }

        // Browsers prefer `Max-Age` to `Expires`.
        let expires_s = parser.seconds("session-cookie-expires");
        if let Some(age_s @ 1..) = parser.seconds("session-cookie-max-age").or(expires_s) {
            cookie["max_age"] = format!("{}s", age_s.min(StickyCookie::AGE_MAX.as_secs())).into();
        }
        Some(Self(cookie))
    }

    /// The cookie's default path is that of the rule. As in ingress-nginx, the cookie replaces
    /// `upstream-hash-by`.
    pub fn apply(&self, rule: &Rule, backend: &mut Backend) {
        let mut cookie = self.0.clone();
        if cookie.get("path").is_none()
            && let Some(PathMatch::Prefix(path) | PathMatch::Exact(path)) =
                rule.matches.first().map(|it| &it.path)
            && is_plain(path)
        {
            cookie["path"] = format!("/{}", path.trim_matches('/')).into();
        }

        backend.settings.insert("sticky_cookie".into(), cookie);
        if backend.settings.get("balance").is_some_and(Value::is_object) {
            backend.settings.remove("balance");
        }
    }
}

fn is_valid(key: &str, value: &str) -> bool {
    let has_form = if key == "path" { value.starts_with('/') } else { !value.contains('/') };
    has_form && is_plain(value)
}

fn is_plain(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./~".contains(&byte))
}
