//! `auth-snippet`: further headers for the authentication service.

use config::headers::Edits;

use super::{GATEWAY_HEADERS, normalize};
use crate::ingress::annotations::AnnotationParser;
use crate::ingress::catalog::Handling;
use crate::ingress::snippet::{Directive, SnippetError, SnippetHeader};

const ADVICE: &str = "Use only `proxy_set_header`, with a literal value or $host. The service already gets \
    the request's URL, method and address in X-Forwarded-* and X-Original-*, which cannot be changed.";

/// Each header with its value. `None` stands for the protected host.
pub(super) type AuthHeaders = Vec<(String, Option<String>)>;

pub(super) fn parse(parser: &mut AnnotationParser<'_>) -> AuthHeaders {
    let snippet = parser.long_string("auth-snippet").unwrap_or_default();
    headers(snippet, parser).unwrap_or_else(|error| {
        parser.report(&format!("auth-snippet ({error})"), Handling::ClosePaths(ADVICE));
        Vec::new()
    })
}

fn headers(snippet: &str, parser: &mut AnnotationParser<'_>) -> Result<AuthHeaders, SnippetError> {
    let mut headers = Vec::new();
    for directive in Directive::parse_all(snippet)? {
        let header = match directive {
            Directive::ProxySetHeader(header) if is_redundant(&header) => continue,
            Directive::ProxySetHeader(header) => header,
            // In nginx too, the client does not get the headers of this response.
            Directive::MoreSetHeader(_) | Directive::AddHeader { .. } => continue,
            // It would decide in place of the service.
            Directive::Return(_) => return Err(SnippetError::Directive("return".to_owned())),
            Directive::Location(_) => return Err(SnippetError::Directive("location".to_owned())),
        };

        if header.name == "x-forwarded-proto" && header.value == "https" {
            let advice = "The service gets the client's scheme, or the one that a trusted proxy reports.";
            parser.report("auth-snippet (X-Forwarded-Proto)", Handling::Ignore(advice));
        } else if may_set(&header.name) && header.has_client_host() {
            headers.push((header.name, None));
        } else if may_set(&header.name) && !header.value.contains('$') {
            headers.push((header.name, Some(header.value)));
        } else {
            return Err(SnippetError::Header(header.name));
        }
    }
    Ok(headers)
}

fn is_redundant(header: &SnippetHeader) -> bool {
    let sent = match header.name.as_str() {
        "host" => return false,
        "content-length" => "",
        "x-forwarded-method" | "x-original-method" => "$request_method",
        "x-forwarded-uri" | "x-original-uri" | "x-auth-request-redirect" => "$request_uri",
        "x-original-url" => "$scheme://$host$request_uri",
        "x-forwarded-for" | "x-real-ip" => "$remote_addr",
        "x-scheme" | "x-forwarded-scheme" => "$scheme",
        _ => return header.is_sent_anyway(),
    };
    normalize(&header.value) == sent || header.is_sent_anyway()
}

/// The gateway would replace or drop the others, although the service may decide by them.
fn may_set(name: &str) -> bool {
    let is_replaced = GATEWAY_HEADERS.contains(&name) || matches!(name, "forwarded" | "x-forwarded-port");
    let is_dropped =
        name.starts_with("x-original-") || name.starts_with("content-") || name.contains(['_', '.']);
    name == "host" || (Edits::may_set(name) && !is_replaced && !is_dropped)
}
