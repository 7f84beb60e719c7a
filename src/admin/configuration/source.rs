//! A gateway configuration together with the YAML that it was written in.
//!
//! Nodes authorize and serve the configuration, but operators review, edit and reapply the YAML. A
//! [`VerifiedSource`] therefore holds YAML only if it parses to that very configuration. Everything that
//! stores, shows or compares YAML goes through this type.

use std::borrow::Cow;
use std::collections::BTreeMap;

use api::config::ConfigSource;
use config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic, Severity};
use config::gateway::GatewayConfiguration;
use config::identity::{Issuer, KeyMaterial};
use config::ids::IssuerName;
use config::printable;
use config::quota::OnCrash;
use config::suppression::Suppressions;
use control::revisions;
use router::lint::Lints;
use router::policy::expressions::{self, Programs};
use state::revisions::{RevisionNote, StoredRevision};
use state::view::View;

use crate::rejection::AdminRejection;

/// The public key files that YAML names, by issuer and position of the key. The configuration has their
/// contents instead.
pub type KeyFiles = BTreeMap<(IssuerName, usize), String>;

const TEXT_DISCARDED: &str = "This version cannot read the YAML that is stored with the revision, so it \
    has generated YAML with the same settings and without the comments.";

#[derive(Debug, Default)]
pub struct VerifiedSource {
    document: GatewayConfiguration,
    text: Option<String>,
    key_files: KeyFiles,
    /// Documents of contracts that the request brought.
    contracts: Vec<String>,
    /// About plain or stored YAML. A client that parses the YAML has reported them itself.
    warnings: Vec<String>,
}

impl VerifiedSource {
    /// Reads the body of `POST /v1/config`: [`ConfigSource`] as JSON if `is_parsed`, otherwise YAML or
    /// canonical JSON. The client that has parsed the YAML has also run the lints, which can take seconds.
    pub fn from_request(body: String, is_parsed: bool) -> Result<Self, AdminRejection> {
        if is_parsed {
            let ConfigSource { document, text, contracts } =
                serde_json::from_str(&body).map_err(AdminRejection::invalid)?;
            drop(body);
            let document = without_published(validated(document)?);
            let Some(text) = text else { return Ok(Self { contracts, ..Self::without_text(document) }) };
            let mismatch = "`text` does not describe the configuration in `document`. Nothing was changed.";
            let key_files = verify(&text, &document).ok_or_else(|| AdminRejection::invalid(mismatch))?;
            return Ok(Self { contracts, ..Self::verified(document, text, key_files) });
        }
        match config::gateway::parse(&body) {
            Ok(checked) => {
                let warnings = lint(&checked.value, checked.warnings, &body)?;
                let key_files = key_files(&checked.value);
                Ok(Self { warnings, ..Self::verified(checked.value, body, key_files) })
            }
            // The canonical form ignores unknown keys, so only its exact bytes are accepted.
            Err(errors) => match serde_json::from_str(&body).map(validated) {
                Ok(Ok(document)) if document.to_canonical_json() == body.trim() => {
                    // Some lints read the YAML, to which an operator can also add a suppression.
                    let yaml = config::export::to_yaml(&document);
                    if let Ok(checked) = config::gateway::parse(&yaml) {
                        lint(&checked.value, checked.warnings, &yaml)?;
                    }
                    Ok(Self::without_text(without_published(document)))
                }
                _ => Err(AdminRejection::invalid(config::diagnostic::render("document", &body, &errors))),
            },
        }
    }

    /// Discards YAML that describes another configuration. `document` is a stored one, or derived from one.
    pub fn new(ConfigSource { document, text, contracts }: ConfigSource) -> Self {
        let source = match text.and_then(|text| stored_yaml(text, &document)) {
            Some((key_files, text)) => Self::verified(document, text, key_files),
            None => Self::without_text(document),
        };
        Self { contracts, ..source }
    }

    /// A stored revision, with a warning if this version cannot use its YAML.
    pub fn of_revision(revision: &StoredRevision) -> Result<Self, AdminRejection> {
        let stored = revisions::parse(revision).map_err(AdminRejection::conflict)?;
        let had_text = stored.text.is_some();

        let mut source = Self::new(stored);
        if had_text && source.text.is_none() {
            source.warnings.push(TEXT_DISCARDED.to_owned());
        }
        Ok(source)
    }

    /// The active revision, or an empty configuration before the first.
    pub fn active(view: &View) -> Self {
        let text = view.history.back().and_then(|revision| revision.note.as_ref()?.yaml()).map(String::from);
        Self::new(ConfigSource {
            document: view.configuration.as_deref().cloned().unwrap_or_default(),
            text,
            contracts: Vec::new(),
        })
    }

    /// Fills in each unread public key file that the active revision names in the same place.
    pub fn keep_active_keys(&mut self, view: &View) {
        let unread = key_files(&self.document);
        if unread.is_empty() {
            return;
        }
        let active = Self::active(view);
        for issuer in &mut self.document.issuers {
            let known = active.document.issuers.iter().filter(|known| known.name == issuer.name);
            for (index, (key, known)) in issuer.keys.iter_mut().zip(known.flat_map(|it| &it.keys)).enumerate()
            {
                let place = (issuer.name.clone(), index);
                if unread.get(&place).is_some_and(|file| active.key_files.get(&place) == Some(file)) {
                    key.material = known.material.clone();
                }
            }
        }
    }

    fn without_text(document: GatewayConfiguration) -> Self {
        Self { document, ..Self::default() }
    }

    fn verified(document: GatewayConfiguration, text: String, key_files: KeyFiles) -> Self {
        // Commands escape control characters, which could change the meaning of what `show` prints.
        let is_printable = matches!(printable::lines(&text), Cow::Borrowed(_));
        if !is_printable || text.len() > RevisionNote::TEXT_BYTES_MAX {
            return Self::without_text(document);
        }
        Self { document, text: Some(text), key_files, ..Self::default() }
    }

    pub fn take_warnings(&mut self) -> Vec<String> {
        std::mem::take(&mut self.warnings)
    }

    pub fn document(&self) -> &GatewayConfiguration {
        &self.document
    }

    /// The YAML as the operator wrote it.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }

    pub fn contracts(&self) -> &[String] {
        &self.contracts
    }

    pub fn key_files(&self) -> &KeyFiles {
        &self.key_files
    }

    /// YAML that `apply` accepts: the operator's, or else generated, with the warnings as comments.
    pub fn into_yaml(self) -> String {
        self.text.unwrap_or_else(|| {
            let warnings: String = self.warnings.iter().map(|it| format!("# Warning: {it}\n")).collect();
            warnings + &config::export::to_yaml(&self.document)
        })
    }
}

/// Rejects an invalid expression or an unsafe setting in `text`, and returns its warnings.
fn lint(
    document: &GatewayConfiguration,
    of_parser: Vec<Diagnostic>,
    text: &str,
) -> Result<Vec<String>, AdminRejection> {
    let programs = Programs::compile(document.expressions());
    let errors = expressions::lint::errors(document, &programs, text);
    if !errors.is_empty() {
        return Err(AdminRejection::invalid(config::diagnostic::render("document", text, &errors)));
    }

    let lints = Lints::of(document, &programs, of_parser, &Suppressions::read(text, &document.routes));
    if !lints.unsafe_settings.is_empty() {
        return Err(AdminRejection::invalid(lints.located_in(text).render_unsafe_settings("document", text)));
    }
    Ok(lints.warnings.iter().take(DIAGNOSTICS_MAX).map(Diagnostic::summary).collect())
}

/// The key files of `text`, if it describes `document`.
pub fn verify(text: &str, document: &GatewayConfiguration) -> Option<KeyFiles> {
    compare(config::gateway::parse(text).ok()?.value, document)
}

/// The YAML of a stored revision and its key files, if it describes `document`. A revision that was stored
/// without the billing defaults gets the keys that say so.
fn stored_yaml(text: String, document: &GatewayConfiguration) -> Option<(KeyFiles, String)> {
    if let Some(key_files) = verify_stored(&text, document) {
        return Some((key_files, text));
    }
    let Cow::Owned(edited) = config::edit::spell_out_billing(&text, document)? else { return None };
    Some((verify_stored(&edited, document)?, edited))
}

/// As [`verify`], for a stored revision, in which a node has resolved each `renamed_from`.
fn verify_stored(text: &str, document: &GatewayConfiguration) -> Option<KeyFiles> {
    let mut parsed = config::gateway::parse(text).ok()?.value;
    for (quota, stored) in parsed.quotas.iter_mut().zip(&document.quotas) {
        quota.renamed_from.clone_from(&stored.renamed_from);
        // Older releases store this value only in the YAML, from which the ledger then takes it.
        if quota.on_crash == Some(OnCrash::Deduct) && stored.on_crash.is_none() {
            quota.on_crash = None;
        }
        // Nor do they store a `keep_periods` of 1.
        if stored.keep_periods.is_none() {
            quota.keep_periods.take_if(|periods| *periods == 1);
        }
    }
    for (plan, stored) in parsed.plans.iter_mut().zip(&document.plans) {
        plan.renamed_from.clone_from(&stored.renamed_from);
    }
    compare(parsed, document)
}

fn compare(mut parsed: GatewayConfiguration, document: &GatewayConfiguration) -> Option<KeyFiles> {
    let files = key_files(&parsed);
    copy_resolved_keys(&mut parsed.issuers, &document.issuers, &files);
    parsed.copy_time_zone_rules(document);
    parsed.copy_omitted_billing_keys(document);
    parsed.copy_contract_hashes(document);
    (parsed == *document).then_some(files)
}

/// Copies what a node fills in from the issuers of the same names: published keys, secret fingerprints, and
/// the contents of `files`.
pub fn copy_resolved_keys(issuers: &mut [Issuer], resolved: &[Issuer], files: &KeyFiles) {
    for issuer in issuers {
        let Some(known) = resolved.iter().find(|known| known.name == issuer.name) else { continue };
        issuer.published.clone_from(&known.published);
        issuer.published_endpoints.clone_from(&known.published_endpoints);
        for (index, (key, known)) in issuer.keys.iter_mut().zip(&known.keys).enumerate() {
            let is_same_source = match (&key.material, &known.material) {
                (KeyMaterial::Secret { source, .. }, KeyMaterial::Secret { source: other, .. }) => {
                    source == other
                }
                (KeyMaterial::PublicFile(file), KeyMaterial::PublicPem(_)) => {
                    files.get(&(issuer.name.clone(), index)) == Some(file)
                }
                _ => false,
            };
            if is_same_source {
                key.material = known.material.clone();
            }
        }
    }
}

fn key_files(document: &GatewayConfiguration) -> KeyFiles {
    let mut files = KeyFiles::new();
    for issuer in &document.issuers {
        for (index, key) in issuer.keys.iter().enumerate() {
            if let KeyMaterial::PublicFile(file) = &key.material {
                files.insert((issuer.name.clone(), index), file.clone());
            }
        }
    }
    files
}

/// Published keys appear in no YAML, so they are taken from the identity provider and never from the request.
fn without_published(mut document: GatewayConfiguration) -> GatewayConfiguration {
    for issuer in &mut document.issuers {
        issuer.published.clear();
        issuer.published_endpoints = None;
    }
    document
}

/// Deserializing does not validate.
fn validated(document: GatewayConfiguration) -> Result<GatewayConfiguration, AdminRejection> {
    let mut errors = document.check();
    errors.retain(|diagnostic| diagnostic.severity == Severity::Error);
    if !errors.is_empty() {
        return Err(AdminRejection::invalid(config::diagnostic::render("document", "", &errors)));
    }
    document.validate_patterns().map_err(AdminRejection::invalid)?;
    Ok(document)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = r#"
upstreams: {a: {endpoints: "http://127.0.0.1:1"}}
issuers:
  staff: {issuer: s, audiences: a, keys: [{algorithm: ES256, public_key: {pem: "-----BEGIN PUBLIC KEY-----AAAA-----END PUBLIC KEY-----"}}]}
  main: {issuer: "https://id.example", audiences: a}
routes: [{name: open, match: {path: /open}, upstream: a, access: public}]
"#;

    fn document() -> GatewayConfiguration {
        config::gateway::parse(TEXT).expect("valid").value
    }

    fn submit(document: GatewayConfiguration, text: &str) -> Result<VerifiedSource, AdminRejection> {
        let source = ConfigSource { document, text: Some(text.to_owned()), contracts: Vec::new() };
        VerifiedSource::from_request(serde_json::to_string(&source).expect("plain data"), true)
    }

    #[test]
    fn yaml_with_another_key_or_route_is_rejected() {
        assert_eq!(submit(document(), TEXT).expect("they agree").text(), Some(TEXT));
        for text in [TEXT.replace("AAAA", "BBBB"), TEXT.replace("/open", "/other"), "{".to_owned()] {
            let rejection = submit(document(), &text).expect_err("they differ");
            assert!(rejection.detail.contains("does not describe"), "{rejection:?}");
        }
    }

    #[test]
    fn stored_yaml_that_differs_or_has_control_characters_is_replaced() {
        for text in [Some(TEXT.replace("AAAA", "BBBB")), Some(format!("{TEXT}# \u{202e}\n")), None] {
            let source =
                VerifiedSource::new(ConfigSource { document: document(), text, contracts: Vec::new() });
            assert_eq!(source.text(), None);
            assert_eq!(config::gateway::parse(&source.into_yaml()).expect("valid").value, document());
        }
    }

    #[test]
    fn a_deduct_that_an_older_release_has_left_only_in_the_yaml_is_kept() {
        let text = format!("{TEXT}quotas: {{q: {{key: tenant, limit: 0, period: never, on_crash: deduct}}}}");
        let mut stored = config::gateway::parse(&text).expect("valid").value;
        stored.quotas[0].on_crash = None;

        assert!(verify_stored(&text, &stored).is_some());
    }

    #[test]
    fn a_revision_without_the_billing_defaults_is_shown_with_its_own_values_and_its_comments() {
        let text = format!(
            "{TEXT}quotas:\n  # Sold by the month.\n  \
             q: {{key: tenant, limit: {{included: 1, up_to: 9}}, period: month, overflow: credit}}\n  \
             credit: {{key: tenant, limit: 0, period: never}}\n"
        );
        let stored = config::gateway::parse(&text).expect("valid").value.without_billing_defaults(&text);

        let source =
            ConfigSource { document: stored.clone(), text: Some(text.clone()), contracts: Vec::new() };
        let shown = VerifiedSource::new(source).into_yaml();

        assert_eq!(
            shown,
            text.replace("q: {", "q: {keep_periods: 1, on_crash: deduct, overflow_after: overage, ")
        );
        assert!(verify(&shown, &stored).is_some());
        assert!(verify(&text, &stored).is_none());
    }

    #[test]
    fn the_yaml_of_a_renamed_plan_is_kept_without_its_first_name() {
        let with_plan = |keys: &str| format!("{TEXT}plans: {{business: {{{keys}}}}}\n");
        let stored = config::gateway::parse(&with_plan("renamed_from: gold")).expect("valid").value;

        for text in [with_plan(""), with_plan("renamed_from: pro")] {
            assert!(verify_stored(&text, &stored).is_some(), "{text}");
        }
    }

    #[test]
    fn a_request_cannot_supply_published_keys() {
        let mut forged = document();
        forged.issuers[0].published = forged.issuers[1].keys.clone();
        let canonical =
            VerifiedSource::from_request(forged.to_canonical_json(), false).expect("canonical JSON");
        assert_eq!(*canonical.document(), document());
        assert_eq!(*submit(forged, TEXT).expect("valid").document(), document());
    }

    #[test]
    fn an_unknown_key_does_not_pass_as_canonical_json() {
        let rejection =
            VerifiedSource::from_request("{\"tenant\": {}}".to_owned(), false).expect_err("no such key");
        assert!(rejection.detail.contains("tenants"), "{rejection:?}");
    }
}
