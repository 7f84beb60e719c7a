//! Fills in a custom error body. Pure.

use config::response::{Placeholder, TemplatePart};
use http::header::{self, HeaderMap};
use message::rejection::Rejection;
use message::request_id::RequestId;
use router::policy::responses::ErrorBody;

/// The body for `rejection`, whose response has these `headers`.
pub(super) fn render(body: &ErrorBody, id: RequestId, rejection: &Rejection, headers: &HeaderMap) -> String {
    let problem = rejection.problem_type();
    let content_type = body.content_type.to_str().unwrap_or_default();
    let value = |placeholder: Placeholder| match placeholder {
        Placeholder::Status => rejection.status().as_str().to_owned(),
        Placeholder::Type => problem.slug().to_owned(),
        Placeholder::Title => problem.title().to_owned(),
        Placeholder::Detail => rejection.detail().unwrap_or_default().into_owned(),
        Placeholder::RequestId => id.to_string(),
        // Always a number, so that a JSON body stays valid.
        Placeholder::RetryAfter => {
            headers.get(header::RETRY_AFTER).and_then(|value| value.to_str().ok()).unwrap_or("0").to_owned()
        }
    };

    let mut text = String::new();
    for part in &body.parts {
        match part {
            TemplatePart::Literal(literal) => text.push_str(literal),
            TemplatePart::Placeholder(name) => text.push_str(&escaped(value(*name), content_type)),
        }
    }
    text
}

/// Escapes a value for a JSON string, or for HTML and XML text and attributes.
fn escaped(value: String, content_type: &str) -> String {
    let media_type = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    if media_type.ends_with("json") {
        let quoted = serde_json::Value::String(value).to_string();
        return quoted[1..quoted.len() - 1].to_owned();
    }
    if media_type.ends_with("html") || media_type.ends_with("xml") {
        let entities = [('&', "&amp;"), ('<', "&lt;"), ('>', "&gt;"), ('"', "&quot;"), ('\'', "&#39;")];
        return entities.into_iter().fold(value, |text, (special, entity)| text.replace(special, entity));
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_escaped_for_the_content_type() {
        for (content_type, expected) in [
            ("application/problem+json; charset=utf-8", r#"<a & \"b\">\n"#),
            ("Text/HTML", "&lt;a &amp; &quot;b&quot;&gt;\n"),
            ("application/soap+xml", "&lt;a &amp; &quot;b&quot;&gt;\n"),
            ("text/plain", "<a & \"b\">\n"),
        ] {
            assert_eq!(escaped("<a & \"b\">\n".to_owned(), content_type), expected);
        }
    }
}
