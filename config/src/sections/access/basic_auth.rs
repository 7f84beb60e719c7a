//! `access.basic_auth`: the users of a route, as the lines of an htpasswd file.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::declare::section;
use crate::diagnostic::{Expected, Severity};
use crate::encoding;
use crate::findings::{Findings, ValuePath};
use crate::kind::{Kind, plain_text, text, texts};
use crate::reader::{ConfigValue, Diagnostics};
use crate::shape::Shape;
use crate::yaml::{Value, quote};

/// Each of the two takes about a second per password.
const BCRYPT_COST_MAX: u32 = 14;
const SHA_CRYPT_ROUNDS_MAX: u32 = 1_000_000;
const ENTRY_FORMAT: &str = "USER:HASH, as `htpasswd -nB USER` prints it";
const NOT_A_PATH: &str = "`users` takes the lines of an htpasswd file, not its path; write `users: |`, and \
    paste the lines below it";

section! {
    /// HTTP Basic authentication (RFC 7617) against a list of users.
    stored pub struct BasicAccess {
        /// The text of an htpasswd file or a list of its lines, with bcrypt, SHA-crypt, MD5-crypt (`apr1`) or
        /// SHA-1 hashes. Lines that start with `#` are ignored. The first line of a user applies.
        users: Vec<HtpasswdEntry> = Users.required(),
        /// The realm of the challenge. A browser remembers one password for each host and realm.
        realm: String = text(plain_text).or("Restricted"),
    }
}

impl BasicAccess {
    pub const USERS_MAX: usize = 1_000;
}

/// One or more strings with the lines of an htpasswd file. Only the entries that apply are stored.
struct Users;

impl Users {
    const NOT_EMPTY: &str = "at least one user";

    fn stored() -> impl Kind<Value = Vec<HtpasswdEntry>> {
        texts(text(HtpasswdEntry::parse), BasicAccess::USERS_MAX).at_least(1, Self::NOT_EMPTY)
    }

    /// Reports the first invalid line of a string. Reads one entry more than the limit, so that the caller
    /// can report the excess.
    fn read_text(value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Vec<HtpasswdEntry>> {
        let Some(file) = value.text() else {
            // Such as `{file: PATH}`, which is how other keys name a file.
            let is_map = matches!(value.value(), Value::Map(_));
            value.report(diagnostics, ENTRY_FORMAT).help = is_map.then(|| NOT_A_PATH.to_owned());
            return None;
        };

        // A template may have pasted a whole file here.
        let file = encoding::as_text(file.as_bytes()).unwrap_or_default();
        let mut entries = Vec::new();
        for (line, entry) in HtpasswdEntry::parse_file(&file).take(BasicAccess::USERS_MAX + 1) {
            match entry {
                Ok(entry) => entries.push(entry),
                Err(Expected { expected, help }) => {
                    let diagnostic = value.report(diagnostics, expected);
                    diagnostic.help = help;
                    if file.contains('\n') {
                        diagnostic.found = format!("an invalid entry on line {line} of this string");
                    }
                    return None;
                }
            }
        }

        for entry in entries.iter().filter(|entry| !entry.is_well_encoded()) {
            let warning = value.report(diagnostics, ENTRY_FORMAT);
            warning.severity = Severity::Warning;
            warning.found = format!("a wrongly encoded hash for {}", quote(&entry.user));
            warning.help = Some("this user cannot log in; create the line again".to_owned());
        }
        Some(entries)
    }
}

impl Kind for Users {
    type Value = Vec<HtpasswdEntry>;

    fn read(&self, value: &ConfigValue<'_>, diagnostics: &mut Diagnostics) -> Option<Self::Value> {
        let items = match value.value() {
            Value::List(_) => value.items(diagnostics, BasicAccess::USERS_MAX),
            _ => vec![value.clone()],
        };
        // Read every item before giving up, so that each invalid one is reported.
        let files: Vec<_> = items.iter().map(|item| Self::read_text(item, diagnostics)).collect();

        let mut names = BTreeSet::new();
        let mut users = Vec::new();
        for entries in files {
            users.extend(entries?.into_iter().filter(|entry| names.insert(Arc::clone(&entry.user))));
        }

        if users.is_empty() {
            let diagnostic = value.report(diagnostics, Self::NOT_EMPTY);
            if !items.iter().filter_map(ConfigValue::text).any(|file| file.contains('#')) {
                diagnostic.found = "no users".to_owned();
                return None;
            }

            // Commenting out the last user must lock that user out. The stored list cannot be empty.
            diagnostic.severity = Severity::Warning;
            diagnostic.found = "only comments".to_owned();
            diagnostic.help =
                Some("no password is accepted; add a user, or remove the `#` before one".to_owned());
            users.push(HtpasswdEntry::locked("#none"));
        }
        if users.len() > BasicAccess::USERS_MAX {
            let expected = format!("at most {}", BasicAccess::USERS_MAX);
            value.report(diagnostics, expected).found = "too many users".to_owned();
            return None;
        }
        Some(users)
    }

    fn shape(&self) -> Shape {
        Self::stored().shape()
    }

    fn check(&self, users: &Self::Value, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
        Self::stored().check(users, path, findings);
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
    /// The first line of each user, with its line number. Skips empty lines and comments.
    pub fn parse_file(file: &str) -> impl Iterator<Item = (usize, Result<Self, Expected>)> {
        let mut names = BTreeSet::new();
        let lines = file.lines().map(str::trim).enumerate();
        lines
            .filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
            .filter(move |&(_, line)| names.insert(line.split(':').next()))
            .map(|(index, line)| (index + 1, Self::parse(line)))
    }

    /// An entry with a hash that no password has.
    pub(crate) fn locked(user: &str) -> Self {
        Self { user: user.into(), hash: "{SHA}AAAAAAAAAAAAAAAAAAAAAAAAAAA=".into(), scheme: HashScheme::Sha1 }
    }

    /// Whether this is a commented-out line, which a stored configuration may have.
    pub fn is_comment(&self) -> bool {
        self.user.starts_with('#')
    }

    /// Whether the hash has the alphabet and the length of its scheme.
    pub fn is_well_encoded(&self) -> bool {
        let digest = self.hash.rsplit(['$', '}']).next().unwrap_or_default();
        let (symbols, has_valid_length) = match self.scheme {
            HashScheme::Sha1 if self.hash.starts_with("{SHA}") => {
                ("+/=", digest.len() == 28 && digest.ends_with('='))
            }
            HashScheme::Sha1 => ("+/=", digest.len().is_multiple_of(4)),
            HashScheme::Bcrypt => ("./", self.hash.len() == 60),
            HashScheme::ShaCrypt | HashScheme::Md5Crypt => ("./", true),
        };
        has_valid_length && digest.chars().all(|c| c.is_ascii_alphanumeric() || symbols.contains(c))
    }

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
            _ if !line.contains(':') => Err(Expected::from(ENTRY_FORMAT).with_help(without_hash(line))),
            _ => Err(Expected::from(ENTRY_FORMAT).with_help(
                "plain text, DES, bcrypt costs above 14 and more than 1,000,000 rounds of SHA-crypt are not \
                 accepted",
            )),
        }
    }
}

/// The help for a line without a colon.
fn without_hash(line: &str) -> &'static str {
    let is_path = !line.starts_with(['$', '{']) && (line.contains('/') || line.contains("passwd"));
    if is_path { NOT_A_PATH } else { "a line needs both a user name and a hash, with a colon between them" }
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

    /// The names that a value of `users` yields and its warnings, or its errors. `HASH` stands for a hash
    /// that resembles a variable.
    fn names(users: &str) -> Result<String, String> {
        let users = users.replace("HASH", &format!("$apr1$SALT${}", "a".repeat(22)));
        let access = format!("{{basic_auth: {{users: {users}}}}}");
        let file =
            format!("routes: [{{name: r, match: {{path: /}}, respond: {{status: 200}}, access: {access}}}]");
        let parsed = gateway::parse(&file).map_err(|errors| format!("{errors:?}"))?;

        let access = parsed.value.routes[0].access.credentials().expect("it is not public");
        let users = &access.basic_auth.as_ref().expect("it has users").users;
        let warnings = parsed.warnings.iter().map(|warning| warning.found.as_str());
        Ok(users.iter().map(|entry| &*entry.user).chain(warnings).collect::<Vec<_>>().join(" "))
    }

    #[test]
    fn comments_and_repeated_users_are_skipped_in_a_file_and_in_a_list() {
        for users in [
            r#""\uFEFF#ann:HASH\r\n\r\nbob:HASH:Bob\r\n  # staff\neve:HASH\nbob:old\n""#,
            "['#ann:HASH', '# staff', 'bob:HASH', 'eve:HASH', 'bob:HASH']",
        ] {
            assert_eq!(names(users), Ok("bob eve".to_owned()), "{users}");
        }
    }

    #[test]
    fn lines_that_admit_no_user_cause_only_a_warning() {
        assert_eq!(names("['#ann:HASH']"), Ok("#none only comments".to_owned()));

        let hexadecimal = format!("['ann:{{SHA}}{}', 'bob:HASH']", "0a".repeat(20));
        assert_eq!(names(&hexadecimal), Ok("ann bob a wrongly encoded hash for \"ann\"".to_owned()));
    }

    #[test]
    fn a_file_needs_1_to_1000_valid_lines() {
        let many = (0..=1_000).map(|number| format!("u{number}:HASH")).collect::<Vec<_>>().join("\\n");
        for (file, expected) in [
            ("", "no users"),
            ("/etc/nginx/.htpasswd", "not its path"),
            ("users.htpasswd", "not its path"),
            ("ann", "both a user name and a hash"),
            (many.as_str(), "too many users"),
            ("# staff\\nann:HASH\\nbob:secret", "on line 3"),
        ] {
            let errors = names(&format!("\"{file}\"")).expect_err(expected);
            assert!(errors.contains(expected), "{errors}");
        }
    }

    #[test]
    fn users_are_exported_but_not_explained() {
        let access = format!("{{basic_auth: {{users: ['ann:$apr1$salt${}']}}}}", "a".repeat(22));
        let file =
            format!("routes: [{{name: r, match: {{path: /}}, respond: {{status: 200}}, access: {access}}}]");
        let parsed = gateway::parse(&file).expect("it is valid");
        assert!(parsed.warnings.is_empty(), "{:?}", parsed.warnings);
        assert!(
            export::route_setting(&parsed.value.routes[0], "access").is_some_and(|it| !it.contains("apr1"))
        );
        assert_eq!(gateway::parse(&export::to_yaml(&parsed.value)).expect("it is valid").value, parsed.value);
    }
}
