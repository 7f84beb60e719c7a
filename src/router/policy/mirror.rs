//! Request mirroring: samples the requests that are copied to another upstream. Pure.

use std::sync::Arc;

use config::action::Mirror;
use config::ids::RouteName;
use config::upstream::Upstream;
use message::edits::HeaderEdits;
use message::request_id::RequestId;
use state::key::{ShareKey, ShareSalt, share};
use state::secret::SecretKey;

/// The mirror of a route, compiled.
#[derive(Debug)]
pub struct MirrorRule {
    pub mirror: Mirror,
    /// The upstream that gets the copies.
    pub upstream: Arc<Upstream>,
    /// Removes the client's headers that the mirror would trust as the gateway's.
    pub untrusted: HeaderEdits,
    /// The cluster's secret.
    secret: SecretKey,
}

impl MirrorRule {
    /// `upstream` is the one that `mirror` names.
    pub fn new(mirror: Mirror, upstream: Arc<Upstream>, secret: SecretKey) -> Self {
        Self { mirror, upstream, untrusted: HeaderEdits::default(), secret }
    }

    /// Whether this request is copied.
    pub fn is_sampled(&self, route: &RouteName, id: RequestId) -> bool {
        // Request ids are random.
        self.mirror.share.contains(share(
            &self.secret,
            ShareSalt::Mirror(route.as_str()),
            ShareKey::Request(id.0),
        ))
    }
}
