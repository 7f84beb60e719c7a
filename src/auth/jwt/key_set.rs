//! The keys of one issuer, and which of them may have signed a token. Pure.

use config::identity::{Algorithm, Issuer, Key, KeyMaterial, SecretSource};
use gateway_io::unusable::Unusable;

use super::key::{KeyError, VerifyKey};
use super::token::Unverified;
use crate::secrets::{self, Secret, SecretError};

/// Bounds the signature checks for one token, which has several candidates if it or the keys lack a `kid`.
const CANDIDATES_MAX: usize = 8;

/// Why this node cannot use a configured key.
#[derive(Debug, thiserror::Error)]
enum LoadError {
    #[error(transparent)]
    Secret(#[from] SecretError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("the configuration has no fingerprint for this secret; apply it again")]
    NoFingerprint,
    #[error(
        "{}: found a secret with fingerprint {found}, expected {expected}; give every node the same secret, \
         or apply the configuration again",
        secrets::describe(location)
    )]
    FingerprintMismatch { location: SecretSource, found: String, expected: String },
    #[error("the content of the public key file {file} is missing from the configuration; apply it again")]
    UnresolvedFile { file: String },
    #[error(
        "wrong kind of key for {algorithm:?}: HS256 requires a secret, and all other algorithms a public key"
    )]
    WrongMaterial { algorithm: Algorithm },
}

/// Why no key of a set verifies a token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyMismatch {
    /// No key has the token's `kid`, or its provider may have replaced a key that has no `kid`.
    UnknownKey,
    /// The keys are for other algorithms.
    Algorithm,
    Signature,
    /// This node could not load a key that may have signed the token.
    Unusable,
}

#[derive(Debug)]
pub(super) struct KeySet {
    /// One for each algorithm of each key.
    entries: Vec<Entry>,
    /// Whether the keys come from a JWKS.
    is_published: bool,
}

#[derive(Debug)]
struct Entry {
    kid: Option<String>,
    algorithm: Algorithm,
    /// The `issuer` member of its JWK.
    issuer: Option<String>,
    /// `None`: this node cannot use it.
    key: Option<VerifyKey>,
}

impl KeySet {
    /// Loads an issuer's active keys, and adds those that this node cannot use to `problems`.
    pub(super) fn load(
        issuer: &Issuer,
        secret: &mut impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
        problems: &mut Vec<Unusable>,
    ) -> Self {
        let mut entries = Vec::new();
        for (index, key) in issuer.active_keys().iter().enumerate() {
            let entry = |loaded: Option<VerifyKey>| Entry {
                kid: key.kid.clone(),
                algorithm: loaded.as_ref().map_or(key.algorithm, VerifyKey::algorithm),
                issuer: key.jwk.issuer.clone(),
                key: loaded,
            };
            match load(key, secret) {
                Ok(loaded) => entries.extend(loaded.into_iter().map(Some).map(entry)),
                Err(error) => {
                    problems.push(Unusable::of_key(&issuer.name, index, error.to_string()));
                    entries.push(entry(None));
                }
            }
        }
        Self { entries, is_published: issuer.has_published_keys() }
    }

    pub(super) fn is_fully_usable(&self) -> bool {
        self.entries.iter().all(|entry| entry.key.is_some())
    }

    /// Makes the keys of both sets unusable.
    pub(super) fn disable_with(&mut self, other: Self) {
        self.entries.extend(other.entries);
        self.entries.iter_mut().for_each(|entry| entry.key = None);
    }

    /// Verifies the token's signature.
    ///
    /// - `is_for_issuer`: whether a key with this `issuer` member may sign the token.
    pub(super) fn verify(
        &self,
        token: &Unverified<'_>,
        is_for_issuer: impl Fn(&str) -> bool,
    ) -> Result<(), KeyMismatch> {
        let kid = &token.header.kid;
        let algorithm = token.header.algorithm;
        // No JWKS refresh can bring a shared secret.
        if algorithm.is_symmetric() && !self.entries.iter().any(|entry| entry.algorithm.is_symmetric()) {
            return Err(KeyMismatch::Algorithm);
        }

        // A key with the token's `kid` excludes the others. If there is none, a token without a `kid` tries
        // all keys.
        let is_kid_known = self.entries.iter().any(|entry| entry.kid == *kid);
        let ignores_kid = self.is_published || self.entries.iter().all(|entry| entry.kid.is_none());
        let candidates = self.entries.iter().filter(|entry| {
            if is_kid_known {
                entry.kid == *kid
            } else {
                kid.is_none() || (entry.kid.is_none() && ignores_kid)
            }
        });

        let mut mismatch = match candidates.clone().next() {
            Some(_) => KeyMismatch::Algorithm,
            None => KeyMismatch::UnknownKey,
        };
        for entry in candidates.filter(|entry| entry.algorithm == algorithm).take(CANDIDATES_MAX) {
            match &entry.key {
                Some(key) if entry.issuer.as_deref().is_none_or(&is_for_issuer) && key.verifies(token) => {
                    return Ok(());
                }
                // The key that this node could not load may have been the right one.
                Some(_) if mismatch == KeyMismatch::Unusable => {}
                Some(_) => mismatch = KeyMismatch::Signature,
                None => mismatch = KeyMismatch::Unusable,
            }
        }

        // Without a matching `kid`, a new key looks like a wrong signature.
        let may_be_new = self.is_published && !(is_kid_known && kid.is_some());
        Err(if may_be_new && mismatch != KeyMismatch::Unusable { KeyMismatch::UnknownKey } else { mismatch })
    }
}

fn load(
    key: &Key,
    secret: &mut impl FnMut(&SecretSource) -> Result<Secret, SecretError>,
) -> Result<Vec<VerifyKey>, LoadError> {
    let is_symmetric = key.algorithm == Algorithm::HS256;
    match &key.material {
        KeyMaterial::Secret { source, fingerprint } if is_symmetric => {
            let secret = secret(source)?.into_signing_key(source)?;
            let expected = fingerprint.clone().ok_or(LoadError::NoFingerprint)?;
            let found = secret.fingerprint();
            if found != expected {
                return Err(LoadError::FingerprintMismatch { location: source.clone(), found, expected });
            }

            let verbatim = secret.verbatim();
            Ok(std::iter::once(&secret).chain(&verbatim).map(VerifyKey::secret).collect())
        }
        KeyMaterial::PublicPem(pem) if !is_symmetric => {
            let loaded = VerifyKey::public(key.algorithm, pem)?;
            Ok(if key.jwk.any_algorithm { loaded.for_every_algorithm() } else { vec![loaded] })
        }
        KeyMaterial::PublicFile(file) if !is_symmetric => {
            Err(LoadError::UnresolvedFile { file: file.clone() })
        }
        KeyMaterial::Secret { .. } | KeyMaterial::PublicPem(_) | KeyMaterial::PublicFile(_) => {
            Err(LoadError::WrongMaterial { algorithm: key.algorithm })
        }
    }
}

#[cfg(test)]
mod tests {
    use config::ids::IssuerName;
    use serde_json::{Value, json};

    use super::*;
    use crate::jwt::jwks;
    use crate::jwt::testing::{Signer, base64url, hmac_sha256, signing_input};

    /// The key set of a provider that publishes these keys, each with further JWK members.
    fn published(keys: &[(&Signer, Value)]) -> KeySet {
        let jwk = |(signer, members): &(&Signer, Value)| {
            let mut jwk = signer.jwk();
            jwk.as_object_mut().expect("an object").extend(members.as_object().cloned().expect("an object"));
            jwk
        };
        let text = json!({"keys": keys.iter().map(jwk).collect::<Vec<_>>()}).to_string();
        let issuer = Issuer {
            published: jwks::read(text.as_bytes()).expect("a valid JWKS").0,
            ..Issuer::of(IssuerName::parse("main").expect("a name"), "https://id.example".into())
        };
        KeySet::load(&issuer, &mut |_| panic!("a JWKS has no secrets"), &mut Vec::new())
    }

    fn verify(keys: &KeySet, signer: &Signer, kid: Option<&str>) -> Result<(), KeyMismatch> {
        let mut header = json!({"alg": format!("{:?}", signer.algorithm)});
        if let Some(kid) = kid {
            header["kid"] = kid.into();
        }
        let token = signer.token(&format!("{}.e30", base64url(header.to_string())));
        keys.verify(&Unverified::parse(&token).expect("a token"), |issuer| issuer == "ours")
    }

    #[test]
    fn an_rsa_key_serves_every_rsa_algorithm_unless_it_names_one() {
        let rsa = Signer::generate(Algorithm::RS256);
        let keys = published(&[(&rsa, json!({"kid": "any"})), (&rsa, json!({"kid": "one", "alg": "RS256"}))]);
        for signer in [Algorithm::RS512, Algorithm::PS256].map(Signer::generate) {
            assert_eq!(verify(&keys, &signer, Some("any")), Ok(()));
            assert_eq!(verify(&keys, &signer, Some("one")), Err(KeyMismatch::Algorithm));
        }
        for signer in [Algorithm::HS256, Algorithm::ES256].map(Signer::generate) {
            assert_eq!(verify(&keys, &signer, Some("any")), Err(KeyMismatch::Algorithm));
        }
    }

    #[test]
    fn a_secret_file_with_crlf_verifies_tokens_with_and_without_the_cr() {
        let plain = "s".repeat(32);
        let secret = Secret::from_bytes(format!("{plain}\r\n").into_bytes()).expect("long enough");
        let source = SecretSource::File("a.secret".into());
        let material = KeyMaterial::Secret { source, fingerprint: Some(secret.fingerprint()) };
        let issuer = Issuer {
            keys: vec![Key::new(None, Algorithm::HS256, material)],
            ..Issuer::of(IssuerName::parse("main").expect("a name"), "partner".into())
        };
        let keys = KeySet::load(&issuer, &mut |_| Ok(secret.clone()), &mut Vec::new());
        let input = signing_input(Algorithm::HS256);
        for (tail, expected) in [("", Ok(())), ("\r", Ok(())), ("x", Err(KeyMismatch::Signature))] {
            let signature = hmac_sha256(format!("{plain}{tail}").as_bytes(), &input);
            let token = format!("{input}.{}", base64url(signature));
            assert_eq!(keys.verify(&Unverified::parse(&token).expect("a token"), |_| true), expected);
        }
    }

    #[test]
    fn keys_may_share_a_kid() {
        let ec = Signer::generate(Algorithm::ES256);
        let ed = Signer::generate(Algorithm::EdDSA);
        let keys = published(&[(&ec, json!({"kid": "a"})), (&ed, json!({"kid": "a"}))]);
        assert_eq!(verify(&keys, &ec, Some("a")), Ok(()));
        assert_eq!(verify(&keys, &ed, Some("a")), Ok(()));
        let forger = Signer::generate(Algorithm::EdDSA);
        assert_eq!(verify(&keys, &forger, Some("a")), Err(KeyMismatch::Signature));
    }

    #[test]
    fn without_a_kid_each_key_is_tried_and_a_failure_may_be_a_rotation() {
        let [old, current, next] = [Algorithm::EdDSA; 3].map(Signer::generate);
        let named = published(&[(&old, json!({"kid": "a"})), (&current, json!({"kid": "b"}))]);
        let unnamed = published(&[(&old, json!({})), (&current, json!({}))]);
        for (keys, kid) in [(&named, None), (&unnamed, None), (&unnamed, Some("x"))] {
            assert_eq!(verify(keys, &old, kid), Ok(()));
            assert_eq!(verify(keys, &current, kid), Ok(()));
            assert_eq!(verify(keys, &next, kid), Err(KeyMismatch::UnknownKey));
        }
        assert_eq!(verify(&named, &current, Some("x")), Err(KeyMismatch::UnknownKey));
    }

    #[test]
    fn a_key_of_another_issuer_does_not_verify() {
        let signer = Signer::generate(Algorithm::EdDSA);
        for (issuer, expected) in [("ours", Ok(())), ("theirs", Err(KeyMismatch::Signature))] {
            let keys = published(&[(&signer, json!({"kid": "a", "issuer": issuer}))]);
            assert_eq!(verify(&keys, &signer, Some("a")), expected);
        }
    }
}
