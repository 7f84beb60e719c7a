//! `access.basic_auth`: the users of a route, as the lines of an htpasswd file.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::diagnostic::Expected;
use crate::kind::{Kind, plain_text, text, texts};

/// Each of the two takes about a second per password.
const BCRYPT_COST_MAX: u32 = 14;
const SHA_CRYPT_ROUNDS_MAX: u32 = 1_000_000;

section! {
    /// HTTP Basic authentication (RFC 7617) against a list of users.
    stored pub struct BasicAccess {
        /// The lines of an htpasswd file, with bcrypt, SHA-crypt, MD5-crypt (`apr1`) or SHA-1 hashes. The first line of a user applies.
        users: Vec<HtpasswdEntry> = texts(text(HtpasswdEntry::parse), 1_000).at_least(1, "at least one user").required(),
        /// The realm of the challenge. A browser remembers one password for each host and realm.
        realm: String = text(plain_text).or("Restricted"),
    }
}

/// The format of a password hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashScheme {
    /// `$2a$`, `$2b$` or `$2y$`.
    Bcrypt,
    /// `$5$` or `$6$`.
    ShaCrypt,
    /// `$apr1$` or `$1$`.
    Md5Crypt,
    /// `{SHA}` or `{SSHA}`.
    Sha1,
}

impl HashScheme {
    /// `None` for an unknown format, a truncated hash, or an excessive cost.
    fn of(hash: &str) -> Option<Self> {
        if !hash.bytes().all(|byte| byte.is_ascii_graphic()) {
            return None;
        }
        if let Some(encoded) = hash.strip_prefix("{SHA}").or_else(|| hash.strip_prefix("{SSHA}")) {
            return (28..=128).contains(&encoded.len()).then_some(Self::Sha1);
        }

        let is_sha_digest = |id: &str, digest: &str| digest.len() == if id == "5" { 43 } else { 86 };
        let fields: Vec<&str> = hash.strip_prefix('$')?.split('$').collect();
        let (scheme, is_valid) = match fields[..] {
            ["2a" | "2b" | "2y", cost, rest] => {
                (Self::Bcrypt, rest.len() == 53 && (4..=BCRYPT_COST_MAX).contains(&cost.parse().ok()?))
            }
            ["apr1" | "1", salt, digest] => (Self::Md5Crypt, salt.len() <= 8 && digest.len() == 22),
            [id @ ("5" | "6"), salt, digest] => {
                (Self::ShaCrypt, !salt.contains('=') && is_sha_digest(id, digest))
            }
            [id @ ("5" | "6"), rounds, _salt, digest] => {
                let rounds = rounds.strip_prefix("rounds=")?.parse().ok()?;
                (
                    Self::ShaCrypt,
                    (1_000..=SHA_CRYPT_ROUNDS_MAX).contains(&rounds) && is_sha_digest(id, digest),
                )
            }
            _ => return None,
        };
        is_valid.then_some(scheme)
    }
}

/// `USER:HASH`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HtpasswdEntry {
    pub user: Arc<str>,
    pub hash: Arc<str>,
    pub scheme: HashScheme,
}

impl HtpasswdEntry {
    /// Drops the comment that nginx allows after a second colon.
    ///
    /// # Errors
    /// A description of valid entries, which does not quote the line.
    pub fn parse(line: &str) -> Result<Self, Expected> {
        let mut fields = line.trim().split(':');
        let user = fields.next().unwrap_or_default();
        let hash = fields.next().unwrap_or_default();
        match HashScheme::of(hash) {
            Some(scheme) if plain_text(user).is_ok() && user.len().max(hash.len()) <= 255 => {
                Ok(Self { user: user.into(), hash: hash.into(), scheme })
            }
            _ => Err(Expected::from("USER:HASH, as `htpasswd -nB USER` prints it").with_help(
                "plain text, DES, bcrypt costs above 14 and more than 1,000,000 rounds of SHA-crypt are not accepted",
            )),
        }
    }
}

impl fmt::Debug for HtpasswdEntry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "HtpasswdEntry({})", self.user)
    }
}

impl TryFrom<String> for HtpasswdEntry {
    type Error = Expected;
    fn try_from(line: String) -> Result<Self, Expected> {
        Self::parse(&line)
    }
}

impl From<HtpasswdEntry> for String {
    fn from(entry: HtpasswdEntry) -> String {
        format!("{}:{}", entry.user, entry.hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{export, gateway};

    #[test]
    fn unhashed_truncated_and_expensive_entries_are_rejected() {
        let bcrypt = |cost| format!("ann:$2y${cost}${}", "a".repeat(53));
        let sha_crypt = |rounds| format!("ann:$5$rounds={rounds}$salt${}", "a".repeat(43));
        assert!(HtpasswdEntry::parse(&bcrypt(14)).is_ok() && HtpasswdEntry::parse(&sha_crypt(9_000)).is_ok());
        for line in
            ["ann", "ann:", "ann:secret", "ann:{PLAIN}x", "ann:$apr1$a$b", &bcrypt(15), &sha_crypt(2_000_000)]
        {
            assert!(HtpasswdEntry::parse(line).is_err(), "{line}");
        }
    }

    #[test]
    fn users_need_protocol_9_and_are_exported_but_not_explained() {
        let access = format!("{{basic_auth: {{users: ['ann:$apr1$salt${}']}}}}", "a".repeat(22));
        let file =
            format!("routes: [{{name: r, match: {{path: /}}, respond: {{status: 200}}, access: {access}}}]");
        let parsed = gateway::parse(&file).expect("it is valid");
        assert!(parsed.warnings.is_empty(), "{:?}", parsed.warnings);
        assert!(
            export::route_setting(&parsed.value.routes[0], "access").is_some_and(|it| !it.contains("apr1"))
        );
        assert_eq!(parsed.value.keys_newer_than(8), ["basic_auth"]);
        assert_eq!(gateway::parse(&export::to_yaml(&parsed.value)).expect("it is valid").value, parsed.value);
    }
}
