//! The tokens that authenticate the callers of the quota service.

use arc_swap::ArcSwap;
use aws_lc_rs::constant_time::verify_slices_are_equal;

use super::secrets::Secret;

/// The active `quota_service.tokens`. The default is a listener without tokens.
#[derive(Debug, Default)]
pub struct ServiceTokens(ArcSwap<Vec<Secret>>);

impl ServiceTokens {
    /// Whether a call with this token may proceed. Without configured tokens, TLS alone authenticates callers.
    pub fn accepts(&self, presented: Option<&[u8]>) -> bool {
        let tokens = self.0.load();
        let is_equal = |token: &Secret| {
            presented.is_some_and(|presented| verify_slices_are_equal(token.expose(), presented).is_ok())
        };
        tokens.is_empty() || tokens.iter().any(is_equal)
    }
}
