//! The setting `anonymous` of key-auth and jwt, which becomes `access.optional`.
//!
//! Kong treats every caller without a valid credential as one named consumer, whose plugins and ACL groups
//! apply.

use serde_json::json;

use super::entities::Plugin;
use super::plugins::is_harmless;
use super::{Converter, Draft};
use crate::output::push;
use crate::source::{Item, Result};

pub(super) const ANONYMOUS_HEADER: &str = "x-anonymous-consumer";

impl<'a> Converter<'a> {
    /// The consumer that `setting` names, unless Kong may reject its requests. `acl_admits` gets its groups.
    pub(super) fn anonymous_consumer(
        &mut self,
        route: usize,
        setting: &Item<'a>,
        acl_admits: impl Fn(&[&str]) -> bool,
    ) -> Result<Option<usize>> {
        if !setting.is_set() {
            return Ok(None);
        }
        let entities = self.entities;
        let Some(&consumer) = entities.consumers.indexes.get(setting.required_text()?) else {
            self.warn(
                setting,
                "The file has no consumer with this name or ID, so a request without a credential gets 401. \
                 To admit it, write the consumer's username here.",
            );
            return Ok(None);
        };

        let may_reject = entities.plugins_of(route).into_iter().any(|plugin| {
            plugin.scope.consumer == Some(consumer)
                && plugin.name != "rate-limiting"
                && !is_harmless(plugin.name)
        });
        if may_reject || !acl_admits(&self.consumers[consumer].groups) {
            self.warn(
                setting,
                "A plugin may reject this consumer, so a request without a credential gets 401.",
            );
            return Ok(None);
        }

        self.warn(
            setting,
            "Kong also admits a request with an invalid credential as anonymous. Now it gets 401.",
        );
        Ok(Some(consumer))
    }

    /// Anonymous callers skip the quotas by tenant and client, so they get quotas of their own.
    pub(super) fn add_anonymous_limits(
        &mut self,
        consumer: usize,
        plugins: &[&Plugin<'a>],
        draft: &mut Draft,
    ) -> Result<()> {
        let own = plugins.iter().find(|plugin| plugin.scope.consumer == Some(consumer));
        let mut general = plugins.iter().find(|plugin| plugin.scope.consumer.is_none());
        if own.zip(general).is_some_and(|(own, general)| self.overrides(own.scope, general.scope)) {
            general = None;
        }

        for plugin in own.into_iter().chain(general) {
            let config = plugin.item.get("config");
            let key = match config.get("limit_by").text()?.unwrap_or("consumer") {
                "consumer" => "all",
                "credential" => "address",
                // The route's general quota needs no identity, and already counts anonymous callers.
                _ if plugin.scope.consumer.is_none() => continue,
                "ip" => "address",
                _ => {
                    self.warn(&config.get("limit_by"), "All anonymous requests are counted together.");
                    "all"
                }
            };

            let owner = self.scope_name(plugin.scope)?;
            for (period, mut quota) in self.limits(plugin, draft)? {
                quota["key"] = json!(key);
                let name = self.define(
                    "quotas",
                    plugin.index,
                    &format!("{owner}-anonymous-{period}"),
                    &config,
                    quota,
                );
                if let Some(name) = draft.or_block(name) {
                    push(&mut draft.route["quotas"], json!({"quota": name, "when": "!caller.authenticated"}));
                }
            }
        }
        Ok(())
    }
}

/// Sets Kong's header. An upstream may take a request without it for an authenticated one.
pub(super) fn mark_anonymous_requests(draft: &mut Draft) {
    draft.route["values"]["anonymous"] =
        json!("caller.authenticated ? optional.none() : optional.of('true')");
    draft.route["headers"]["request"]["set"][ANONYMOUS_HEADER] = json!({"template": "{anonymous}"});
}
