//! OAuth 2.0 protected resource metadata (RFC 9728), from which a client learns where to get a token for a
//! route.
//!
//! A client discards a document whose `resource` is not the URL that it called. A route can match many hosts
//! and paths, so each of them has its own document.

use config::access::CredentialAccess;
use config::identity::Issuer;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Value, json};

const WELL_KNOWN_PATH: &str = "/.well-known/oauth-protected-resource";
/// What a request's path may contain, but a quoted parameter of `WWW-Authenticate` may not.
const UNQUOTABLE: &AsciiSet = &CONTROLS.add(b'"').add(b'\\');

#[derive(Debug)]
pub struct ResourceMetadata {
    authorization_servers: Vec<String>,
    scopes: Vec<String>,
}

impl ResourceMetadata {
    /// `None`: the route publishes no metadata.
    pub fn compile(access: &CredentialAccess, issuers: &[Issuer]) -> Option<Self> {
        if !access.resource_metadata {
            return None;
        }

        let accepted = access.issuers.iter().filter_map(|name| issuers.iter().find(|it| it.name == *name));
        let alternatives = access.any_scope.iter().filter(|scope| !access.scopes.contains(scope));
        Some(Self {
            authorization_servers: accepted
                .filter_map(|it| Issuer::authorization_server(&it.issuer))
                .collect(),
            scopes: access.scopes.iter().chain(alternatives).cloned().collect(),
        })
    }

    /// The document for the resource with this URL.
    pub fn document(&self, resource: &str) -> Value {
        let mut document = json!({
            "resource": resource,
            "authorization_servers": self.authorization_servers,
            "bearer_methods_supported": ["header"],
        });
        if !self.scopes.is_empty() {
            document["scopes_supported"] = json!(self.scopes);
        }
        document
    }

    /// The URL of the document for the resource at `path`.
    pub fn url(origin: &str, path: &str) -> String {
        let path = if path == "/" { "" } else { path };
        utf8_percent_encode(&format!("{origin}{WELL_KNOWN_PATH}{path}"), UNQUOTABLE).to_string()
    }

    /// The path of the resource that the document at `path` describes, which is empty for the root. `None`:
    /// no document has this path.
    #[inline]
    pub fn resource_path(path: &str) -> Option<&str> {
        path.strip_prefix(WELL_KNOWN_PATH).filter(|rest| rest.is_empty() || rest.starts_with('/'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_of_a_document_names_its_resource_and_can_be_quoted() {
        for (path, expected) in [("/", ""), ("/mcp/", "/mcp/"), ("/a\",b=\\", "/a%22,b=%5C")] {
            assert_eq!(ResourceMetadata::resource_path(&ResourceMetadata::url("", path)), Some(expected));
        }
        assert_eq!(ResourceMetadata::resource_path("/.well-known/oauth-protected-resources"), None);
    }
}
