//! A consumer becomes a tenant, its keys become API keys with its ACL groups as scopes, and each JWT secret
//! becomes an issuer.

use std::collections::BTreeSet;

use config::ids::TenantId;
use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
use serde_json::{Value, json};

use super::Converter;
use super::entities::METADATA;
use super::plugins::is_harmless;
use crate::names::variable;
use crate::source::{Item, Result};

/// A key of Kong's key-auth plugin. It has no `Debug`, which would print the secret.
pub struct ImportedKey {
    pub name: String,
    pub tenant: String,
    pub scopes: Vec<String>,
    pub secret: String,
    pub ttl_s: Option<i64>,
}

#[derive(Default)]
pub(super) struct Consumer<'a> {
    pub groups: Vec<&'a str>,
    pub scopes: BTreeSet<String>,
    pub issuers: Vec<String>,
    /// The tenant of its API keys, and of each issuer. A token names no consumer, so its tenant is its `iss`.
    pub tenants: BTreeSet<&'a str>,
    keys: Vec<ImportedKey>,
}

impl Consumer<'_> {
    pub fn into_keys(self) -> Vec<ImportedKey> {
        self.keys
            .into_iter()
            .map(|key| ImportedKey { scopes: self.scopes.iter().cloned().collect(), ..key })
            .collect()
    }
}

/// Different groups have different scopes, and none of them contains `!`.
pub(super) fn scope_of(group: &str) -> String {
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'\\').add(b'%').add(b'!');
    utf8_percent_encode(group, ESCAPED).to_string()
}

impl<'a> Converter<'a> {
    pub(super) fn read_consumers(&mut self) -> Result<()> {
        let entities = self.entities;
        let children = |section| entities.consumers.children(&entities.root, section, "consumer");
        let keys = children("keyauth_credentials")?;
        let secrets = children("jwt_secrets")?;
        let acls = children("acls")?;
        let withheld = self.withheld_consumers();

        for (index, item) in entities.consumers.items.iter().enumerate() {
            let known = format!(
                "username username_lower custom_id keyauth_credentials jwt_secrets acls plugins {METADATA}"
            );
            item.reject_others(&format!(
                "{known} type groups basicauth_credentials hmacauth_credentials oauth2_credentials \
                 mtls_auth_credentials"
            ))?;
            self.warnings.extend(item.unconverted(&known)?);

            let name = entities.consumers.name(index)?.filter(|name| TenantId::parse(name).is_ok());
            let name = name
                .ok_or_else(|| item.get("username").expected("1 to 128 bytes without control characters"))?;
            let groups =
                acls[index].iter().map(|acl| acl.get("group").required_text()).collect::<Result<Vec<_>>>()?;
            let mut consumer = Consumer {
                scopes: groups.iter().copied().map(scope_of).chain(self.workspace_scope.clone()).collect(),
                groups,
                ..Consumer::default()
            };
            if !withheld.contains(&index) {
                keys[index].iter().try_for_each(|key| self.add_key(&mut consumer, name, key))?;
                secrets[index].iter().try_for_each(|secret| self.add_issuer(&mut consumer, name, secret))?;
            }
            self.consumers.push(consumer);
        }
        Ok(())
    }

    /// The consumers that have a plugin which cannot be converted. Warns of each such plugin.
    fn withheld_consumers(&mut self) -> BTreeSet<usize> {
        let entities = self.entities;
        let mut withheld = BTreeSet::new();
        for plugin in &entities.plugins {
            let Some(consumer) = plugin.scope.consumer else { continue };
            if plugin.name == "rate-limiting" || is_harmless(plugin.name) {
                continue;
            }

            self.warn(
                &plugin.item,
                "This plugin cannot apply to one consumer, so the consumer's credentials are left out.",
            );
            withheld.insert(consumer);
        }
        withheld
    }

    fn add_key(&mut self, consumer: &mut Consumer<'a>, tenant: &'a str, credential: &Item<'a>) -> Result<()> {
        credential.reject_others(&format!("key ttl consumer {METADATA}"))?;
        let key = credential.get("key");
        let secret = key.text()?.unwrap_or_default();
        if secret.is_empty() || is_placeholder(secret) {
            self.warn(&key, "The key is left out, because it is missing or looks like a placeholder.");
            return Ok(());
        }
        if secret.matches('.').count() == 2 || !secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            self.warn(
                &key,
                "The key is left out: an API key must be visible ASCII, \
                 and must not have three parts like a JWT.",
            );
            return Ok(());
        }

        let name = self.name("keys", tenant);
        if secret.len() < 20 {
            self.warn(
                &key,
                format!(
                    "The key is short enough to be guessed. Replace it with `quorumgate key rotate {name}`."
                ),
            );
        }

        let ttl_s = credential.get("ttl").count()?.filter(|ttl| *ttl > 0);
        consumer.tenants.insert(tenant);
        consumer.keys.push(ImportedKey {
            name,
            tenant: tenant.into(),
            scopes: Vec::new(),
            secret: secret.into(),
            ttl_s,
        });
        Ok(())
    }

    fn add_issuer(
        &mut self,
        consumer: &mut Consumer<'a>,
        username: &str,
        credential: &Item<'a>,
    ) -> Result<()> {
        let index = self.consumers.len();
        let is_own = |iss: &str| self.entities.consumers.indexes.get(iss).is_none_or(|owner| *owner == index);
        let Some(iss) =
            credential.get("key").text()?.filter(|iss| TenantId::parse(iss).is_ok() && is_own(iss))
        else {
            self.warn(
                credential,
                "The credential is left out: its `key` is missing, too long, \
                 or the name of another consumer.",
            );
            return Ok(());
        };

        let name = self.name("credentials", username);
        let key = self.verification_key(&name, credential)?;

        // Kong checks no audience, so the required check repeats that of the issuer.
        let issuer = json!({
            "issuer": iss,
            "audiences": [iss],
            "audience_claim": "iss",
            "tenant_claim": "iss",
            "client_claim": "iss",
            "leeway": "0s",
            "keys": [key],
        });
        match self.define("issuers", index, &name, credential, issuer) {
            Ok(name) => {
                consumer.issuers.push(name);
                consumer.tenants.insert(iss);
            }
            Err(reason) => self.warnings.push(reason),
        }
        Ok(())
    }

    /// The entry in an issuer's `keys` for the JWT credential `name`.
    fn verification_key(&mut self, name: &str, credential: &Item<'a>) -> Result<Value> {
        let algorithm = credential.get("algorithm").text()?.unwrap_or("HS256");
        if algorithm != "HS256" {
            let pem = credential.get("rsa_public_key").text()?;
            return Ok(json!({"algorithm": algorithm, "public_key": {"pem": pem}}));
        }

        let variable = variable(&format!("jwt-secret-{name}"));
        let secret = credential.get("secret");
        let is_short = secret
            .text()
            .is_ok_and(|secret| secret.is_some_and(|secret| secret.len() < 32 && !is_placeholder(secret)));
        let which = if is_short { "a new secret, because it needs at least 32 bytes" } else { "this secret" };
        self.warn(&secret, format!("On every node, set the environment variable {variable} to {which}."));
        Ok(json!({"algorithm": algorithm, "secret": {"env": variable}}))
    }
}

/// Such as `$KEY`, `{vault://env/key}` or `<your key>`.
fn is_placeholder(secret: &str) -> bool {
    secret.starts_with(['$', '{', '<'])
}
