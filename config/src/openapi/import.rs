//! Writes a gateway configuration for an API: one upstream, one contract, and one route for all operations.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

use super::{Api, Credential, elements, members};
use crate::ids::NAME_LEN_BYTES_MAX;
use crate::printable;

const DEFAULT_UPSTREAM: &str = "http://127.0.0.1:3000";

/// What the document does not say.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    /// The path of the document, as the configuration names it.
    pub file: &'a str,
    /// Replaces the first of `servers`.
    pub upstream: Option<&'a str>,
    /// The issuer of bearer tokens. Only the scheme `openIdConnect` names one.
    pub issuer: Option<&'a str>,
    /// A rate limit per client address.
    pub limit: Option<&'a str>,
    /// Whether to publish the contract as `openapi.json` below its base path.
    pub publishes: bool,
}

/// The configuration as YAML. Comments mark what had to be guessed.
pub fn configuration(api: &Api<'_>, options: &Options<'_>) -> String {
    let name = name(options.file);
    let base = api.base();
    let servers = api.servers();
    let mut origins = servers.iter().map(|(origin, _)| origin.as_str()).filter(|it| it.starts_with("http"));
    let upstream = options.upstream.or_else(|| origins.next());
    let mut yaml = format!("upstreams:\n  {name}:\n");
    if upstream.is_none() {
        yaml += "    # The document names no server. Replace this URL with that of your service.\n";
    }
    let upstream = upstream.unwrap_or(DEFAULT_UPSTREAM);
    yaml += &format!("    endpoints: [{}]\n", json!(upstream));
    for other in origins.filter(|origin| *origin != upstream) {
        yaml += &format!("    # The document also names {}.\n", printable::line(other));
    }
    let publish = if options.publishes { "" } else { "# " };
    yaml += &format!("contracts:\n  {name}:\n    file: {}\n", json!(options.file));
    let base = json!(if base.is_empty() { "/" } else { &base });
    yaml += &format!("    base: {base}\n    {publish}publish: {}\n", json!(published_path(api)));
    let schemes = schemes(api);
    let discovered = schemes.iter().find_map(|scheme| scheme["openIdConnectUrl"].as_str());
    let discovered =
        discovered.filter(|url| url.starts_with("http")).and_then(|url| url.split("/.well-known/").next());
    let issuer = options.issuer.or(discovered);
    if let Some(issuer) = issuer {
        yaml += &format!("issuers:\n  main:\n    issuer: {}\n", json!(issuer));
        yaml += &format!(
            "    # Replace this with the `aud` claim of your access tokens.\n    audiences: [{name}]\n"
        );
    }
    if let Some(limit) = options.limit {
        yaml += &format!("quotas:\n  per-address: {{key: address, limit: {}}}\n", json!(limit));
    }
    yaml += &format!("routes:\n  - name: {name}\n    match: {{path: {base}}}\n    upstream: {name}\n");
    yaml += &access(api, &schemes, issuer.is_some());
    if options.limit.is_some() {
        yaml += "    quotas: [per-address]\n";
    }
    yaml + &format!("    contract: {{name: {name}, mode: enforce}}\n")
}

/// Where a configuration with [`Options::publishes`] serves the contract.
fn published_path(api: &Api<'_>) -> String {
    format!("{}/openapi.json", api.base())
}

/// `orders` for `specs/Orders.openapi.yaml`.
fn name(file: &str) -> String {
    let stem = Path::new(file).file_stem().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let words =
        stem.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !matches!(*word, "" | "openapi"));
    let mut name = words.collect::<Vec<_>>().join("-");
    // YAML would read `2024` or `null` as another type.
    if !name.starts_with(|c: char| c.is_ascii_alphabetic())
        || matches!(name.as_str(), "true" | "false" | "null")
    {
        name = format!("api-{name}");
    }
    name.truncate(NAME_LEN_BYTES_MAX);
    name.trim_end_matches('-').to_owned()
}

/// The security schemes that the document or one of its operations requires.
fn schemes<'d>(api: &Api<'d>) -> Vec<&'d Value> {
    let users = api.operations.iter().map(|operation| operation.at.value).chain([api.document]);
    let requirements = users.flat_map(|user| elements(&user["security"]));
    let names: BTreeSet<&str> = requirements.flat_map(members).map(|(name, _)| name).collect();
    names.into_iter().map(|name| api.follow(&api.document["components"]["securitySchemes"][name])).collect()
}

fn access(api: &Api<'_>, schemes: &[&Value], has_issuer: bool) -> String {
    let has = |credential| schemes.iter().any(|scheme| Credential::of(scheme) == credential);
    let mut yaml = String::new();
    if has(Credential::Unsupported) {
        yaml += "    # The gateway verifies no HTTP authentication scheme other than Bearer.\n";
    }
    if !has_issuer && schemes.iter().all(|scheme| Credential::of(scheme) == Credential::Unsupported) {
        return yaml + "    access: public\n";
    }
    let is_anonymous =
        |operation: &&super::Operation<'_>| operation.security.iter().any(|it| it.credentials.is_empty());
    if let Some(operation) = api.operations.iter().find(is_anonymous) {
        let example = printable::line(&operation.id);
        yaml += &format!(
            "    # Anonymous operations, such as {example}, need a route of their own with `access: public`.\n"
        );
    }
    yaml += "    access:\n";
    if has_issuer {
        yaml += "      issuers: [main]\n";
    } else if has(Credential::Token) {
        yaml += "      # The document names no token issuer, so API keys serve as bearer tokens. For JWTs, import with --issuer.\n";
    }
    if has(Credential::ApiKey) || (has(Credential::Token) && !has_issuer) {
        yaml += "      api_keys: true\n";
    }
    if has(Credential::Certificate) {
        yaml += "      client_certificates: true\n";
    }
    let location =
        |scheme: &&Value| match (Credential::of(scheme), scheme["in"].as_str(), scheme["name"].as_str()) {
            (Credential::ApiKey, Some("header"), Some(name))
                if !name.eq_ignore_ascii_case("authorization") =>
            {
                Some(format!("{{header: {}}}", json!(name.to_ascii_lowercase())))
            }
            (Credential::ApiKey, Some(place @ ("query" | "cookie")), Some(name)) => {
                Some(format!("{{{place}: {}}}", json!(name)))
            }
            (Credential::ApiKey | Credential::Token, ..) => Some("authorization".to_owned()),
            _ => None,
        };
    let bearer = has_issuer.then(|| "authorization".to_owned());
    let locations: BTreeSet<String> = schemes.iter().filter_map(location).chain(bearer).collect();
    if !locations.is_empty() {
        yaml += &format!("      credential_from: [{}]\n", Vec::from_iter(locations).join(", "));
    }
    yaml + "      # Set this if the service verifies the credential too.\n      forward_credential: false\n"
}
