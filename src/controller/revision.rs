//! The active revision, and its replacement by compare-and-set.

use std::sync::Arc;
use std::time::Duration;

use api::config::{ChangeOptions, ConfigSource, LIST_REVISIONS};
use config::gateway::GatewayConfiguration;
use router::content_id::content_id;
use tokio::time::sleep;

use crate::admin::{Admin, AdminError};
use crate::system::{self, blocking};

const COMMIT_POLL_INTERVAL: Duration = Duration::from_millis(250);

pub struct Active {
    pub revision: u64,
    /// Of its base.
    pub content_id: Option<String>,
    pub document: GatewayConfiguration,
}

/// Whether the two differ only in what nodes fill in, such as published keys.
pub fn is_equivalent(a: &GatewayConfiguration, b: &GatewayConfiguration) -> bool {
    let id = |document: &GatewayConfiguration| {
        let mut document = document.clone();
        document.quotas.iter_mut().for_each(|quota| quota.renamed_from = None);
        document.plans.iter_mut().for_each(|plan| plan.renamed_from = None);
        content_id(&document)
    };
    a == b || (a.routes == b.routes && id(a) == id(b))
}

/// Returns the new revision as soon as it is committed.
pub async fn commit(
    admin: &Admin,
    source: ConfigSource,
    mut options: ChangeOptions,
    logs_warnings: bool,
) -> Result<Arc<Active>, AdminError> {
    // The time distinguishes this change from any other in the history.
    options.message = format!("{} (change {})", options.message, system::now().0);
    let message = options.message.clone();
    let content_id = options.content_id.clone();
    let (call, document) = blocking(move || (api::config::apply(&source, options), source.document)).await;

    let sender = admin.clone();
    let mut response = Box::pin(async move {
        let applied = sender.change(call).await?;
        if logs_warnings {
            for warning in &applied.warnings {
                tracing::warn!("{warning}");
            }
            for (node, why) in &applied.incomplete {
                tracing::warn!("{node} cannot use all of the configuration: {why}");
            }
        }
        Ok::<_, AdminError>(applied.revision)
    });

    let revision = tokio::select! {
        biased;
        revision = &mut response => revision?,
        revision = wait_for_commit(admin, &message) => {
            // The request stays open, so that the node completes its audit entry.
            tokio::spawn(response);
            revision
        }
    };
    Ok(Arc::new(Active { revision, content_id, document }))
}

/// Waits until the history has the change. The response takes 6 s while a node is down, and the next route
/// must not wait for that.
async fn wait_for_commit(admin: &Admin, message: &str) -> u64 {
    loop {
        sleep(COMMIT_POLL_INTERVAL).await;
        let revisions = admin.call(LIST_REVISIONS.call()).await.map_or_default(|list| list.revisions);
        if let Some(found) = revisions.iter().find(|it| it.message.as_deref() == Some(message)) {
            return found.revision;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const YAML: &str = r#"
issuers:
  main: {issuer: "https://id.example", audiences: a}
  staff: {issuer: s, audiences: a, keys: [{algorithm: ES256, public_key: {pem: "-----BEGIN PUBLIC KEY-----AAAA-----END PUBLIC KEY-----"}}]}
routes: [{name: own, match: {path: /own}, access: public, respond: {status: 200}}]
"#;

    #[test]
    fn a_jwks_refresh_is_no_difference_but_a_key_or_a_route_is() {
        let parse = |yaml: &str| config::gateway::parse(yaml).expect("valid").value;
        let mut stored = parse(YAML);
        stored.issuers[0].published = stored.issuers[1].keys.clone();
        assert!(is_equivalent(&stored, &parse(YAML)));
        assert!(!is_equivalent(&stored, &parse(&YAML.replace("AAAA", "BBBB"))));
        assert!(!is_equivalent(&stored, &parse(&YAML.replace("/own", "/other"))));
    }
}
