//! Writes a gateway configuration for an API: one upstream, one contract, and one route for all operations.

use std::collections::BTreeSet;
use std::path::Path;

use config::access::CredentialLocation;
use config::contract::Location;
use config::ids::NAME_LEN_BYTES_MAX;
use config::printable;
use serde_json::json;

use super::{Api, Credential, Scheme};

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
    let mut yaml = upstreams(api, &name, options);

    let publish = if options.publishes { "" } else { "# " };
    yaml += &format!("contracts:\n  {name}:\n    file: {}\n", json!(options.file));
    let base = json!(if base.is_empty() { "/" } else { &base });
    yaml += &format!("    base: {base}\n    {publish}publish: {}\n", json!(published_path(api)));

    let schemes = api.schemes();
    let issuer = options.issuer.or(discovered_issuer(api, &schemes));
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
    yaml += &accept(api, &schemes);
    let is_verified = schemes.iter().any(|scheme| scheme.credential != Credential::Unsupported);
    if is_verified || issuer.is_some() {
        yaml += &access(&schemes, issuer.is_some());
    } else {
        yaml += "    access: public\n";
    }
    if options.limit.is_some() {
        yaml += "    quotas: [per-address]\n";
    }

    yaml += &format!("    contract:\n      name: {name}\n      mode: enforce\n");
    let anonymous = api
        .operations
        .iter()
        .find(|operation| operation.security.iter().any(|requirement| requirement.schemes.is_empty()));
    if is_verified && let Some(operation) = anonymous {
        let example = printable::line(&operation.id);
        yaml += &format!("      # The document requires no credential for operations such as {example}.\n");
        yaml += "      allow_anonymous: true\n";
    }
    yaml + "      tolerate: [boolean-spellings, iso-8601, unexpected-body]\n"
}

fn upstreams(api: &Api<'_>, name: &str, options: &Options<'_>) -> String {
    let servers = api.servers();
    let mut origins =
        servers.iter().map(|(origin, _)| origin.as_str()).filter(|origin| origin.starts_with("http"));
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
    yaml
}

/// The issuer in the first `openIdConnectUrl`.
fn discovered_issuer<'a>(api: &'a Api<'_>, schemes: &[Scheme]) -> Option<&'a str> {
    let url =
        schemes.iter().find_map(|scheme| api.scheme_definition(&scheme.name)["openIdConnectUrl"].as_str())?;
    if !url.starts_with("http") {
        return None;
    }
    url.split("/.well-known/").next()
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

/// What the document's clients send, and a route rejects or drops by default.
fn accept(api: &Api<'_>, schemes: &[Scheme]) -> String {
    let mut parameters = api.operations.iter().flat_map(|operation| &operation.parameters);
    let has_underscores = parameters
        .any(|parameter| parameter.location == Location::Header && parameter.name.contains('_'))
        || schemes.iter().any(
            |scheme| matches!(&scheme.place, Some(CredentialLocation::Header(name)) if name.contains('_')),
        );
    let has_slashes = api.operations.iter().any(|operation| {
        operation.multi_segment.is_some() || operation.resource_names.iter().any(Option::is_some)
    });

    let values = [has_slashes.then_some("encoded-slashes"), has_underscores.then_some("underscores")];
    let values = Vec::from_iter(values.into_iter().flatten()).join(", ");
    if values.is_empty() { values } else { format!("    accept: [{values}]\n") }
}

fn access(schemes: &[Scheme], has_issuer: bool) -> String {
    let has = |credential| schemes.iter().any(|scheme| scheme.credential.verified_as() == credential);

    let mut yaml = "    access:\n".to_owned();
    if has_issuer {
        yaml += "      issuers: [main]\n";
    } else if has(Credential::Token) {
        yaml += "      # The document names no token issuer. For JWTs, import with --issuer.\n";
    }
    if schemes.iter().any(|scheme| scheme.credential == Credential::Basic) {
        yaml += "      # Basic authentication takes an API key as the password, and its name as the user.\n";
    }
    if has(Credential::ApiKey) || (has(Credential::Token) && !has_issuer) {
        yaml += "      api_keys: true\n";
    }
    if has(Credential::Certificate) {
        yaml += "      client_certificates: true\n";
    }

    let places = credential_places(schemes, has_issuer);
    if !places.is_empty() {
        yaml += &format!("      credential_from: [{places}]\n");
    }
    yaml + "      # Set this if the service verifies the credential too.\n      forward_credential: false\n"
}

/// The items of `credential_from`, separated by commas.
fn credential_places(schemes: &[Scheme], has_issuer: bool) -> String {
    let verified = schemes.iter().filter(|scheme| scheme.credential != Credential::Unsupported);
    let bearer = has_issuer.then_some(CredentialLocation::Authorization);
    let mut places: BTreeSet<_> = verified.filter_map(|scheme| scheme.place.clone()).chain(bearer).collect();
    // `{header: authorization}` reads Bearer and Basic too.
    if places.contains(&CredentialLocation::Header("authorization".to_owned())) {
        places.remove(&CredentialLocation::Authorization);
    }

    let mut places = Vec::from_iter(places);
    // Without an issuer, a bearer token may not be for the gateway, and must not hide an API key.
    places.sort_by_key(|place| place.is_authorization() != has_issuer);
    let places = places.iter().map(|place| match place {
        CredentialLocation::Header(name) => format!("{{header: {}}}", json!(name)),
        CredentialLocation::Cookie(name) => format!("{{cookie: {}}}", json!(name)),
        CredentialLocation::Query(name) => format!("{{query: {}}}", json!(name)),
        _ => "authorization".to_owned(),
    });
    Vec::from_iter(places).join(", ")
}
