//! The path of a request, as operators see it in `quorumgate explain`. Pure.
//!
//! Webhooks, password resets and share links carry a secret in the path, and nothing marks it as one. So
//! every segment that looks random is masked, although that also hides UUIDs and digests. The query is never
//! copied.

use config::redaction::looks_random;
use percent_encoding::percent_decode_str;
use smallvec::SmallVec;

use super::redaction::holds_credential;

const BYTES_MAX: usize = 256;
const MASK: &str = "...";

/// A copy of the beginning of a path. A reference would keep the connection's read buffer alive during a
/// stream.
#[derive(Default)]
pub struct RecordedPath(SmallVec<u8, 64>);

impl RecordedPath {
    #[inline]
    pub fn new(path: &str) -> Self {
        Self(SmallVec::from(&path.as_bytes()[..path.len().min(BYTES_MAX)]))
    }

    /// The path with `...` in place of path parameters, e-mail addresses and possible secrets.
    pub fn redacted(&self) -> String {
        let path = String::from_utf8_lossy(&self.0);
        let mut segments: Vec<String> = path.split('/').map(redact_segment).collect();

        // The rest of a truncated segment is unknown, and may make it a secret.
        if self.0.len() == BYTES_MAX
            && let Some(last) = segments.last_mut()
        {
            MASK.clone_into(last);
        }
        config::printable::line(&segments.join("/")).into_owned()
    }
}

fn redact_segment(segment: &str) -> String {
    let (name, parameters) = segment.split_once(';').unwrap_or((segment, ""));
    let is_masked = may_be_sensitive(&percent_decode_str(name).decode_utf8_lossy());
    let name = if is_masked { MASK } else { name };
    if parameters.is_empty() { name.to_owned() } else { format!("{name};{MASK}") }
}

fn may_be_sensitive(segment: &str) -> bool {
    // An e-mail address, or the `user:password@host` of a URL.
    let has_user = segment
        .split_once('@')
        .is_some_and(|(user, host)| user.contains(':') || (!user.is_empty() && host.contains('.')));
    // `=` occurs in base64, and in a query whose `?` was encoded or forgotten.
    has_user || segment.contains('=') || holds_credential(segment) || looks_random(segment)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted(path: &str) -> String {
        RecordedPath::new(path).redacted()
    }

    #[test]
    fn ordinary_paths_are_shown() {
        for path in [
            "/",
            "/invoices/1234567/export",
            "/.well-known/oauth-protected-resource",
            "/library.v1.LibraryService/ListShelvesRequest",
            "/api/v4/projects/group%2Fproject/README%2Emd",
            "/files//annual-report-2026.pdf",
            "/@scope/package",
        ] {
            assert_eq!(redacted(path), path);
        }
    }

    #[test]
    fn possible_secrets_are_masked() {
        for secret in [
            "f3a9c1d27be04856a1b2",
            "123e4567-e89b-12d3-a456-426614174000",
            "bot123456:AAbCdE-fGhIj",
            "QwErTyUiOpAsDfGhJk",
            "qwertyuiopasdfghjklzxc",
            "4111111111111111",
            "%65yJhbGci",
            "ann%40example.com",
            "ann:secret@db",
            "a%3Fcode%3D1",
        ] {
            assert_eq!(redacted(&format!("/hooks/{secret}/send")), "/hooks/.../send", "{secret}");
        }
        assert_eq!(redacted("/cart;jsessionid=1/items"), "/cart;.../items");
    }

    #[test]
    fn a_truncated_path_does_not_show_the_start_of_a_secret() {
        let prefix = "/a".repeat(124);
        assert_eq!(redacted(&format!("{prefix}/f3a9c1d27be04856a1b2")), format!("{prefix}/..."));
    }
}
