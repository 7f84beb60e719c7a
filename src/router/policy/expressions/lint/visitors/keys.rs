//! Derives how far an anonymous caller of a route decides under which key a quota counts it.

use config::access::ForwardAuth;
use config::expressions::ExpressionKey;
use config::headers::EditValue;
use config::quota::{KeyPart, Quota};
use expression::{Reads, VisitorKey};
use message::header_effect::is_same_header;

use super::Visitors;
use crate::charging::phases::is_address_header;
use crate::policy::trusted_headers::TrustedHeaders;

impl Visitors<'_, '_> {
    pub(super) fn key(&self, quota: &Quota) -> VisitorKey {
        quota.key.iter().map(|part| self.key_part(part)).fold(VisitorKey::SHARED, VisitorKey::and)
    }

    /// Whether a visitor of this route can produce the key that a customer has on another route. Each route
    /// has its own hosts and paths, and a visitor does not know a customer's credential.
    pub(super) fn reaches_other_routes(&self, quota: &Quota) -> bool {
        let is_name = |header: &String| header != "host" && !ForwardAuth::is_credential_header(header);
        let reads_name = |reads: &Reads| {
            reads.json
                || reads.query
                || reads.cookies
                || !reads.params.is_empty()
                || reads.headers.iter().any(is_name)
        };
        let has_name = quota.key.iter().any(|part| matches!(part, KeyPart::Header(name) if is_name(name)))
            || self.key_reads(quota, reads_name);

        has_name && !quota.key.contains(&KeyPart::Route)
    }

    fn key_part(&self, part: &KeyPart) -> VisitorKey {
        match part {
            KeyPart::Route | KeyPart::Model => VisitorKey::SHARED,
            KeyPart::Tenant | KeyPart::Client | KeyPart::Claim(_) | KeyPart::Address => VisitorKey::DISTINCT,
            KeyPart::Header(name) => match self.value_set_by_route(name) {
                Some(EditValue::Literal(_)) => VisitorKey::SHARED,
                _ if self.is_replaced(name) => VisitorKey::DISTINCT,
                _ => VisitorKey::CHOSEN,
            },
            KeyPart::Value(name) => {
                let source = self.route.values.get(name.as_str());
                match source.and_then(|source| self.programs.get(ExpressionKey::Value(name), source).ok()) {
                    Some(program) => program.visitor_key(&|header| self.is_replaced(header)),
                    // That is reported as an error.
                    None => VisitorKey::SHARED,
                }
            }
        }
    }

    fn value_set_by_route(&self, header: &str) -> Option<&EditValue> {
        let mut set = self.route.headers.request.set.iter();
        set.find(|(name, _)| is_same_header(name, header)).map(|(_, value)| value)
    }

    /// Whether the gateway discards the client's value of this header before it computes a key.
    fn is_replaced(&self, header: &str) -> bool {
        if is_address_header(header) || self.is_verified(header) {
            return true;
        }

        let trusted =
            self.lint.trusted_headers.get_or_init(|| TrustedHeaders::of(self.document, self.programs));
        let is_set = self.value_set_by_route(header).is_some();
        self.route.upstreams_with_models(&self.document.models).any(|upstream| {
            let mut names = trusted.by(upstream).filter(|name| is_same_header(name, header));
            names.any(|name| !(is_set && trusted.is_only_computed(upstream, name)))
        })
    }
}
