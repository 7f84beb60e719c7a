//! Lets this CLI apply a file to a cluster that may still have nodes of the previous release.
//!
//! A node rejects YAML that it parses to another configuration than the CLI has. Those nodes lack the billing
//! defaults, so they get YAML that writes them.

use std::borrow::Cow;

use api::config::{ConfigSource, ROLLOUT};
use config::protocol::{Feature, ProtocolVersion};

use crate::command::client::{self, AdminAddress, READ_TIMEOUT};

/// What to send to `node` instead of `source`. It has the same configuration.
pub(super) async fn adapt(node: AdminAddress, source: &ConfigSource) -> Cow<'_, ConfigSource> {
    let Some(text) = source.text.as_deref() else { return Cow::Borrowed(source) };
    if source.document.without_billing_defaults(text) == source.document {
        return Cow::Borrowed(source);
    }

    // The request that follows reports a node that is unreachable.
    let rollout = client::send(node, &ROLLOUT.call(), READ_TIMEOUT).await;
    let protocol = rollout.ok().and_then(|reply| reply.value.protocol);
    if protocol.is_none_or(|protocol| protocol.supports(Feature::UsageRetention)) {
        return Cow::Borrowed(source);
    }

    let text = config::edit::spell_out_billing(text, &source.document).map(Cow::into_owned);
    Cow::Owned(ConfigSource { text, ..source.clone() })
}
