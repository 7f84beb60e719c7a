//! The plugins key-auth, jwt and acl.

use serde_json::{Value, json};

use super::anonymous::{ANONYMOUS_HEADER, mark_anonymous_requests};
use super::consumers::scope_of;
use super::{Converter, Draft};
use crate::output::{distinct, non_empty};
use crate::source::{Item, Result};

const USERNAME: &str = "x-consumer-username";
/// Upstreams trust these, because Kong overwrites a client's values.
const CONSUMER_HEADERS: [&str; 6] = [
    "x-consumer-id",
    "x-consumer-custom-id",
    "x-consumer-groups",
    "x-credential-identifier",
    "x-credential-username",
    ANONYMOUS_HEADER,
];

#[derive(Default)]
struct Acl<'a> {
    allow: Vec<&'a str>,
    deny: Vec<&'a str>,
}

impl<'a> Acl<'a> {
    fn read(config: &Item<'a>, draft: &mut Draft) -> Result<Self> {
        draft.block_others(config, "allow deny whitelist blacklist hide_groups_header")?;
        let (allow, deny) = allow_and_deny(config, draft)?;
        Ok(Self { allow, deny })
    }

    fn admits(&self, groups: &[&str]) -> bool {
        let has_any = |listed: &[&str]| listed.iter().any(|group| groups.contains(group));
        !has_any(&self.deny) && (self.allow.is_empty() || has_any(&self.allow))
    }
}

/// The two lists of acl or ip-restriction, under their current and former names.
pub(super) fn allow_and_deny<'a>(
    config: &Item<'a>,
    draft: &mut Draft,
) -> Result<(Vec<&'a str>, Vec<&'a str>)> {
    let allow = [config.get("allow").texts()?, config.get("whitelist").texts()?].concat();
    let deny = [config.get("deny").texts()?, config.get("blacklist").texts()?].concat();
    if allow.is_empty() && deny.is_empty() {
        draft.block(config, "The plugin has neither `allow` nor `deny`.");
    }
    Ok((allow, deny))
}

impl<'a> Converter<'a> {
    /// `config_of` finds the configuration of one of the route's plugins. Returns the consumer that stands
    /// for callers without a credential, if the route admits them.
    pub(super) fn add_access(
        &mut self,
        route: usize,
        config_of: impl Fn(&str) -> Option<Item<'a>>,
        draft: &mut Draft,
    ) -> Result<Option<usize>> {
        let acl = match config_of("acl") {
            Some(config) => Acl::read(&config, draft)?,
            None => Acl::default(),
        };

        let mut removed_headers = CONSUMER_HEADERS.to_vec();
        let (mut access, config) = match (config_of("key-auth"), config_of("jwt")) {
            (Some(keys), jwt) => {
                if let Some(jwt) = jwt {
                    draft.block(&jwt, "The plugins key-auth and jwt cannot be combined.");
                }
                (self.key_auth(&keys, &acl, draft)?, keys)
            }
            (None, Some(jwt)) => {
                removed_headers.push(USERNAME);
                (self.jwt(&jwt, &acl, draft)?, jwt)
            }
            (None, None) => {
                if let Some(acl) = config_of("acl") {
                    draft.block(&acl, "The plugin acl needs key-auth or jwt.");
                }
                draft.route["access"] = json!("public");
                return Ok(None);
            }
        };

        let anonymous =
            self.anonymous_consumer(route, &config.get("anonymous"), |groups| acl.admits(groups))?;
        if anonymous.is_some() {
            access["optional"] = json!(true);
            removed_headers.retain(|name| *name != ANONYMOUS_HEADER);
            mark_anonymous_requests(draft);
        }

        if !config.get("run_on_preflight").flag_or(true)? {
            self.warn(
                &config.get("run_on_preflight"),
                "A preflight needs a credential unless its route has `cors`.",
            );
        }

        let forwards_credential = !config.get("hide_credentials").flag_or(false)?;
        access["forward_credential"] = json!(forwards_credential.then_some(true));
        draft.route["access"] = access;
        draft.route["headers"]["request"]["remove"] = json!(removed_headers);
        Ok(anonymous)
    }

    fn key_auth(&mut self, config: &Item<'a>, acl: &Acl<'_>, draft: &mut Draft) -> Result<Value> {
        let known = "key_names key_in_header key_in_query key_in_body hide_credentials anonymous \
            run_on_preflight realm identity_realms principals";
        draft.block_others(config, known)?;
        block_external_keys(config, draft)?;
        self.warn(config, "Of Kong's consumer headers, upstreams receive only X-Consumer-Username.");
        if config.get("key_in_body").flag_or(false)? {
            self.warn(&config.get("key_in_body"), "A key in the request body gets 401.");
        }

        let mut locations = Vec::new();
        for name in config.get("key_names").texts_or(&["apikey"])? {
            if config.get("key_in_header").flag_or(true)? {
                locations.push(json!({"header": name.to_ascii_lowercase()}));
            }
            if config.get("key_in_query").flag_or(true)? {
                locations.push(json!({"query": name}));
            }
        }

        // A route can only require scopes, so the keys outside the denied groups get a scope that says so.
        let mut required = distinct(acl.deny.iter().map(|group| format!("!{}", scope_of(group))));
        if !required.is_empty() {
            for consumer in self.consumers.iter_mut().filter(|consumer| acl.admits(&consumer.groups)) {
                consumer.scopes.extend(required.iter().cloned());
            }
        }
        required.extend(self.workspace_scope.clone());

        Ok(json!({
            "api_keys": true,
            "credential_from": credential_from(locations, config, draft),
            "scopes": non_empty(required),
            "any_scope": non_empty(distinct(acl.allow.iter().copied().map(scope_of))),
            "identity_headers": {USERNAME: "tenant"},
        }))
    }

    fn jwt(&mut self, config: &Item<'a>, acl: &Acl<'_>, draft: &mut Draft) -> Result<Value> {
        let known = "uri_param_names cookie_names header_names key_claim_name claims_to_verify anonymous \
            run_on_preflight realm";
        draft.block_others(config, known)?;
        self.warn(
            config,
            "Tokens need the claim `exp`, and upstreams receive none of Kong's consumer headers.",
        );
        if config.get("key_claim_name").text()?.is_some_and(|claim| claim != "iss") {
            draft.block(&config.get("key_claim_name"), "Only the claim `iss` can select a key.");
        }

        let mut locations = Vec::new();
        locations.extend(
            config.get("uri_param_names").texts_or(&["jwt"])?.iter().map(|name| json!({"query": name})),
        );
        locations.extend(config.get("cookie_names").texts()?.iter().map(|name| json!({"cookie": name})));
        for name in config.get("header_names").texts_or(&["authorization"])? {
            if name.eq_ignore_ascii_case("authorization") {
                locations.push(json!("authorization"));
            } else {
                self.warn(
                    &config.get("header_names"),
                    format!("Clients must send the token in {name} without `Bearer`."),
                );
                locations.push(json!({"header": name.to_ascii_lowercase()}));
            }
        }

        let issuers: Vec<_> = self
            .consumers
            .iter()
            .filter(|consumer| acl.admits(&consumer.groups))
            .flat_map(|consumer| &consumer.issuers)
            .collect();
        if issuers.is_empty() {
            draft.block(config, "No consumer in the file has a JWT credential for this route.");
        }
        Ok(json!({"issuers": issuers, "credential_from": credential_from(locations, config, draft)}))
    }
}

/// Closes the route if key-auth finds keys outside the file. The defaults of these settings do not.
fn block_external_keys(config: &Item<'_>, draft: &mut Draft) -> Result<()> {
    for realm in config.get("identity_realms").items()? {
        if realm.get("scope").text()?.is_some_and(|scope| scope != "cp") {
            draft.block(&realm, "The keys of a Konnect realm are not in the file.");
        }
    }

    let principals = config.get("principals");
    if principals.get("enabled").flag_or(false)? {
        draft.block(&principals, "The keys of Konnect principals are not in the file.");
    }
    Ok(())
}

fn credential_from(locations: Vec<Value>, config: &Item<'_>, draft: &mut Draft) -> Vec<Value> {
    if locations.is_empty() {
        draft.block(config, "The credential is in no header, cookie or query parameter.");
    }
    distinct(locations)
}
