//! `auth-type: basic`: turns the users of a Secret into `access.basic_auth`.

use config::access::{BasicAccess, HtpasswdEntry};
use config::units::show_duration;
use serde_json::{Value, json};

use super::annotations::AnnotationParser;
use super::catalog::Handling;
use super::protections::ProtectionError;
use crate::budget::{Portion, Resource};
use crate::builder::Builder;
use crate::object::{Kind, Object};

/// Stands in for a Secret that is assumed to exist. No password has this hash.
const ASSUMED_USER: &str = "assumed:{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA=";

#[derive(PartialEq)]
pub(super) struct BasicAuth {
    secret: String,
    /// Whether each key of the Secret is a user. Otherwise its key `auth` is an htpasswd file.
    is_map: bool,
    realm: Option<String>,
}

impl BasicAuth {
    pub fn parse(parser: &mut AnnotationParser<'_>) -> Option<Self> {
        let realm = parser.string("auth-realm").map(str::to_owned);
        let is_map = parser.string("auth-secret-type") == Some("auth-map");
        match (parser.string("auth-type"), parser.string("auth-secret")) {
            (None, None) => None,
            (Some("basic"), Some(secret)) => Some(Self { secret: secret.to_owned(), is_map, realm }),
            _ => {
                let advice =
                    "Write `auth-type: basic`, and name a Secret with htpasswd entries in `auth-secret`.";
                parser.report("auth-type", Handling::ClosePaths(advice));
                None
            }
        }
    }

    /// An entry that cannot be used locks out only its own user.
    pub fn access(&self, object: &Object, builder: &mut Builder<'_>) -> Result<Value, ProtectionError> {
        let namespace = &object.key.namespace;
        let file = self.htpasswd(object, builder)?.unwrap_or_else(|| ASSUMED_USER.to_owned());
        builder.budget.take(namespace, Portion::Half, &[(Resource::ValidationBytes, file.len())])?;

        let file = config::encoding::as_text(file.as_bytes()).unwrap_or_default();
        let mut users = Vec::new();
        let mut unusable = 0;
        for (_, entry) in HtpasswdEntry::parse_file(&file) {
            match entry {
                Ok(user) if user.is_well_encoded() => users.push(user),
                _ => unusable += 1,
            }
        }
        if !(1..=BasicAccess::USERS_MAX).contains(&users.len()) {
            return Err(ProtectionError::Users(self.secret.clone()));
        }
        if unusable > 0 {
            let message = format!(
                "{unusable} of the users in the Secret {} cannot log in, because their hashes are missing, \
                 unsupported or too expensive. Create them with `htpasswd -B`.",
                self.secret
            );
            builder.warn(object, "UnsupportedPasswordHash", message);
        }

        let mut access = json!({
            "basic_auth": {"users": users},
            "serve_stale_for": show_duration(builder.base.serve_for()),
        });
        if let Some(realm) = &self.realm {
            access["basic_auth"]["realm"] = json!(realm);
        }
        Ok(access)
    }

    /// `None` if the Secret is assumed to exist.
    fn htpasswd(
        &self,
        ingress: &Object,
        builder: &mut Builder<'_>,
    ) -> Result<Option<String>, ProtectionError> {
        let secret = builder.named_by(&ingress.key, Kind::Secret, &self.secret)?;
        if !self.is_map {
            return Ok(builder
                .entry(Kind::Secret, &secret.namespace, &secret.name, "auth")?
                .map(str::to_owned));
        }
        let line = |(user, hash): (&str, &str)| [user, ":", hash, "\n"].concat();
        Ok(builder.entries(secret)?.map(|entries| entries.iter().map(line).collect()))
    }
}
