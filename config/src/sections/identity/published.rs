//! The fields that the gateway fetches from a provider. They are stored, but never read from a file.

use super::key::KEYS_MAX;
use super::{JwkMembers, Key, KeyMaterial, LoginEndpoints};
use crate::findings::{Findings, ValuePath};
use crate::reader::{Diagnostics, Fields};
use crate::section::Source;
use crate::shape::Key as YamlKey;

/// Keys that the gateway fetches. They have no YAML key.
pub(super) struct Published;

impl Source for Published {
    type Value = Vec<Key>;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<Vec<Key>> {
        None
    }

    fn absent(&self) -> Option<Vec<Key>> {
        Some(Vec::new())
    }

    fn check(
        &self,
        name: &'static str,
        keys: &Vec<Key>,
        section: &ValuePath<'_>,
        findings: &mut Findings<'_>,
    ) {
        let path = section.key(name);
        let is_public = |key: &Key| matches!(key.material, KeyMaterial::PublicPem(_));
        if keys.len() > KEYS_MAX || !keys.iter().all(is_public) {
            findings.error(
                &path,
                "too many keys, or a key that is not public",
                format!("at most {KEYS_MAX} public keys"),
            );
        }
    }
}

/// Endpoints that the gateway fetches. They have no YAML key.
pub(super) struct PublishedEndpoints;

impl Source for PublishedEndpoints {
    type Value = Option<LoginEndpoints>;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<Self::Value> {
        None
    }

    fn absent(&self) -> Option<Self::Value> {
        Some(None)
    }
}

/// Members of a fetched key. They have no YAML key.
pub(super) struct PublishedMembers;

impl Source for PublishedMembers {
    type Value = JwkMembers;

    fn keys(&self, _: &'static str, _: &'static str) -> Vec<YamlKey> {
        Vec::new()
    }

    fn read(&self, _: &'static str, _: &Fields<'_>, _: &mut Diagnostics) -> Option<JwkMembers> {
        None
    }

    fn absent(&self) -> Option<JwkMembers> {
        Some(JwkMembers::default())
    }
}
