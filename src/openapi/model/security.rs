//! The security requirements of an operation.

use std::collections::{BTreeMap, BTreeSet};

use config::access::CredentialLocation;
use config::yaml::quote;
use serde_json::Value;

use super::Api;
use crate::{Findings, Located, strings};

/// One alternative of `security`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requirement {
    /// A caller must meet all of them. Empty: anonymous access.
    pub schemes: Vec<Scheme>,
}

/// A security scheme, with the scopes that one requirement lists for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scheme {
    pub name: String,
    pub credential: Credential,
    /// `None` for a certificate, or if the document does not say.
    pub place: Option<CredentialLocation>,
    pub scopes: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Credential {
    /// `oauth2`, `openIdConnect`, or `http` with the scheme `bearer`.
    Token,
    ApiKey,
    /// The gateway takes the password as an API key, and the user as the name of that key.
    Basic,
    Certificate,
    /// Another HTTP scheme, such as `digest`.
    Unsupported,
}

impl Credential {
    pub(crate) fn of(scheme: &Value) -> Self {
        let is = |name| scheme["scheme"].as_str().is_some_and(|it| it.eq_ignore_ascii_case(name));
        match scheme["type"].as_str().unwrap_or_default() {
            "oauth2" | "openIdConnect" => Self::Token,
            "http" if is("bearer") => Self::Token,
            "http" if is("basic") => Self::Basic,
            "apiKey" => Self::ApiKey,
            "mutualTLS" => Self::Certificate,
            _ => Self::Unsupported,
        }
    }

    /// The kind of credential that the gateway verifies for it.
    pub fn verified_as(self) -> Self {
        if self == Self::Basic { Self::ApiKey } else { self }
    }
}

fn place(scheme: &Value) -> Option<CredentialLocation> {
    match (Credential::of(scheme), scheme["in"].as_str(), scheme["name"].as_str()) {
        (Credential::ApiKey, Some("header"), Some(name)) => {
            Some(CredentialLocation::Header(name.to_ascii_lowercase()))
        }
        (Credential::ApiKey, Some("query"), Some(name)) => Some(CredentialLocation::Query(name.to_owned())),
        (Credential::ApiKey, Some("cookie"), Some(name)) => Some(CredentialLocation::Cookie(name.to_owned())),
        (Credential::ApiKey | Credential::Certificate, ..) => None,
        _ => Some(CredentialLocation::Authorization),
    }
}

impl<'d> Api<'d> {
    pub(super) fn requirement(&self, at: Located<'d>, findings: &mut Findings) -> Requirement {
        let mut requirement = Requirement::default();
        for (name, scopes) in findings.entries(Some(at)) {
            let scheme = self.scheme_definition(name);
            if scheme.is_null() {
                let expected = "one of components.securitySchemes";
                findings.error(&scopes.pointer, format!("found {}, expected {expected}", quote(name)));
            }
            if !scopes.value.as_array().is_some_and(|all| all.iter().all(Value::is_string)) {
                findings.expected(&scopes, "a list of scopes");
            }
            let credential = Credential::of(scheme);
            let scopes: BTreeSet<String> = strings(scopes.value).map(str::to_owned).collect();
            requirement.schemes.push(Scheme {
                name: name.to_owned(),
                credential,
                place: place(scheme),
                scopes,
            });
        }
        requirement
    }

    pub(crate) fn scheme_definition(&self, name: &str) -> &'d Value {
        self.follow(&self.document["components"]["securitySchemes"][name])
    }

    /// The security schemes that operations require, each once and without scopes.
    pub fn schemes(&self) -> Vec<Scheme> {
        let all = self.operations.iter().flat_map(|it| &it.security).flat_map(|it| &it.schemes);
        let by_name: BTreeMap<&str, &Scheme> = all.map(|scheme| (scheme.name.as_str(), scheme)).collect();
        by_name.into_values().map(|scheme| Scheme { scopes: BTreeSet::new(), ..scheme.clone() }).collect()
    }
}
