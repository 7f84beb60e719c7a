//! Operator credentials: a bearer token, a client certificate, or a claim in the tokens of an identity
//! provider.
//!
//! The cluster stores a hash of each, as it does for API keys. An external credential is hashed with line
//! breaks, which cannot occur in a header, so no client can present its text as a bearer token.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::identity::Issuer;
use config::ids::IssuerName;
use state::keyring::operators::{ExternalCredential, Operator};
use state::keyring::{KeyHash, Keyring};
use world::UnixMs;

use auth::api_key;

const TEXT_BYTES_MAX: usize = 253;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidCredential {
    #[error("The claim {0:?} must have the form name=value.")]
    ClaimSyntax(String),
    #[error("A claim requires an issuer.")]
    ClaimWithoutIssuer,
    #[error("An operator authenticates with either a certificate or an issuer, not both.")]
    TwoMethods,
    #[error("The credential {0:?} must have 1 to {TEXT_BYTES_MAX} bytes and no control characters.")]
    Value(String),
}

/// The external credential of a new operator, or `None` for a bearer token. `claim` defaults to
/// `sub=<operator>`.
pub fn parse(
    operator: &str,
    certificate: Option<String>,
    issuer: Option<IssuerName>,
    claim: Option<String>,
) -> Result<Option<ExternalCredential>, InvalidCredential> {
    let credential = match (certificate, issuer, claim) {
        (None, None, None) => return Ok(None),
        (Some(name), None, None) => ExternalCredential::Certificate(name),
        (None, Some(issuer), claim) => {
            let claim = claim.unwrap_or_else(|| format!("sub={operator}"));
            let Some((name, value)) = claim.split_once('=').filter(|(name, _)| !name.is_empty()) else {
                return Err(InvalidCredential::ClaimSyntax(claim));
            };
            ExternalCredential::Claim { issuer, claim: name.to_owned(), value: value.to_owned() }
        }
        (None, None, Some(_)) => return Err(InvalidCredential::ClaimWithoutIssuer),
        (Some(_), ..) => return Err(InvalidCredential::TwoMethods),
    };

    let (ExternalCredential::Certificate(value) | ExternalCredential::Claim { value, .. }) = &credential;
    let text = credential.to_string();
    if value.is_empty() || text.len() > TEXT_BYTES_MAX || text.chars().any(char::is_control) {
        return Err(InvalidCredential::Value(value.clone()));
    }
    Ok(Some(credential))
}

/// The hash under which the cluster stores `credential`.
pub fn hash(credential: &ExternalCredential) -> KeyHash {
    api_key::hash(&match credential {
        ExternalCredential::Certificate(name) => format!("certificate\n{name}"),
        ExternalCredential::Claim { issuer, claim, value } => format!("issuer\n{issuer}\n{claim}\n{value}"),
    })
}

/// The operator that matches one of `hashes`. Among several, the highest role wins, then one without a team,
/// then the first by name.
pub fn find(keyring: &Keyring, hashes: &[KeyHash], now: UnixMs) -> Option<Arc<Operator>> {
    hashes
        .iter()
        .filter_map(|hash| keyring.find_operator(hash))
        .filter(|operator| operator.is_valid_at(now))
        .max_by_key(|operator| (operator.role, operator.team.is_none(), Reverse(operator.name.clone())))
}

/// An operator who authenticates with the tokens of an identity provider.
pub struct TokenLogin {
    pub issuer: IssuerName,
    /// `None` if another claim, such as a group, identifies the operator.
    pub subject: Option<String>,
}

pub fn token_logins(keyring: &Keyring) -> impl Iterator<Item = TokenLogin> {
    keyring.operators().into_iter().filter_map(|operator| match &operator.external {
        Some(ExternalCredential::Claim { issuer, claim, value }) => {
            Some(TokenLogin { issuer: issuer.clone(), subject: (claim == "sub").then(|| value.clone()) })
        }
        _ => None,
    })
}

/// The issuers in `document` that authenticate operators. Changing one of them allows forging an operator's
/// token.
pub fn login_issuers<'c>(keyring: &Keyring, document: &'c GatewayConfiguration) -> Vec<&'c Issuer> {
    let names: BTreeSet<IssuerName> = token_logins(keyring).map(|login| login.issuer).collect();
    document.issuers.iter().filter(|issuer| names.contains(&issuer.name)).collect()
}

#[cfg(test)]
mod tests {
    use config::ids::{NodeName, TeamName};
    use state::State;
    use state::command::{Command, Outcome};
    use state::keyring::KeyringChange;
    use state::keyring::operators::{OperatorChange, OperatorName, Role};
    use state::members::Member;

    use super::*;

    const NOW: UnixMs = UnixMs(1_000);

    fn parse_for_anna(given: [Option<&str>; 3]) -> Result<Option<ExternalCredential>, InvalidCredential> {
        let [certificate, issuer, claim] = given.map(|text| text.map(str::to_owned));
        parse("anna", certificate, issuer.map(|name| IssuerName::parse(&name).expect("a valid name")), claim)
    }

    #[test]
    fn an_operator_has_one_credential_which_no_bearer_token_can_imitate() {
        assert_eq!(parse_for_anna([None, None, None]), Ok(None));
        for (given, text) in [
            ([Some("anna@example.com"), None, None], "certificate anna@example.com"),
            ([None, Some("staff"), None], "issuer staff sub=anna"),
            ([None, Some("staff"), Some("groups=a=b c")], "issuer staff groups=a=b c"),
        ] {
            let credential = parse_for_anna(given).expect("valid").expect("external");
            assert_eq!(credential.to_string(), text);
            assert_ne!(hash(&credential), api_key::hash(text));
        }
        for (given, error) in [
            ([Some("anna"), Some("staff"), None], InvalidCredential::TwoMethods),
            ([Some("anna"), None, Some("sub=anna")], InvalidCredential::TwoMethods),
            ([None, None, Some("sub=anna")], InvalidCredential::ClaimWithoutIssuer),
            ([None, Some("staff"), Some("anna")], InvalidCredential::ClaimSyntax("anna".to_owned())),
            ([None, Some("staff"), Some("sub=")], InvalidCredential::Value(String::new())),
            ([None, Some("staff"), Some("sub\nanna=a")], InvalidCredential::Value("a".to_owned())),
            ([Some(""), None, None], InvalidCredential::Value(String::new())),
        ] {
            assert_eq!(parse_for_anna(given), Err(error));
        }
    }

    fn operator(name: &str, role: Role, credential: &ExternalCredential) -> Operator {
        Operator {
            name: OperatorName::parse(name).expect("a valid name"),
            role,
            team: None,
            external: Some(credential.clone()),
            hash: hash(credential),
            created: NOW,
            expires: None,
        }
    }

    fn keyring<const N: usize>(operators: [Operator; N]) -> Arc<Keyring> {
        let mut state = State::default();
        let founder = Member { name: NodeName::parse("n1").expect("a valid name"), address: "n1:1".into() };
        state.apply(
            1,
            1,
            &Command::Bootstrap { cluster_id: 1, secret: state::secret::SecretKey::new([7; 16]), founder },
        );
        state.apply(2, 1, &Command::SetProtocol(state::PROTOCOL_MAX));
        for (index, operator) in (3..).zip(operators) {
            let command = Command::Keyring(KeyringChange::Operator(OperatorChange::Add(operator)));
            assert_eq!(state.apply(index, 1, &command), Outcome::Keyring(Ok(index)));
        }
        state.keyring().clone()
    }

    #[test]
    fn the_most_privileged_matching_operator_is_chosen() {
        // given one operator for each of five groups
        let group = |value: &str| ExternalCredential::Claim {
            issuer: IssuerName::parse("staff").expect("a valid name"),
            claim: "groups".to_owned(),
            value: value.to_owned(),
        };
        let groups = ["a", "b", "c", "d", "e"].map(group);
        let [a, b, c, d, e] = &groups;
        let keyring = keyring([
            Operator { expires: Some(NOW), ..operator("expired", Role::Owner, a) },
            Operator { team: TeamName::parse("shop").ok(), ..operator("team", Role::Operator, b) },
            Operator { expires: Some(UnixMs(NOW.0 + 1)), ..operator("second", Role::Operator, c) },
            operator("first", Role::Operator, d),
            operator("viewer", Role::Viewer, e),
        ]);
        let find = |credentials: &[&ExternalCredential]| {
            let hashes: Vec<KeyHash> = credentials.iter().copied().map(hash).collect();
            find(&keyring, &hashes, NOW).map(|operator| operator.name.as_str().to_owned())
        };

        // then the order of the groups in a token does not matter
        assert_eq!(find(&[a, b, c, d, e]).as_deref(), Some("first"));
        assert_eq!(find(&[e, d, c, b, a]).as_deref(), Some("first"));
        assert_eq!(find(&[e, c, b]).as_deref(), Some("second"));
        assert_eq!(find(&[e, b]).as_deref(), Some("team"));
        assert_eq!(find(&[a]), None);
        assert_eq!(find(&[&group("f"), &ExternalCredential::Certificate("a".to_owned())]), None);
    }

    #[test]
    fn login_issuers_are_those_that_an_operator_names() {
        let issuer = |name: &str| format!("{name}: {{issuer: \"https://{name}.example\", audiences: [a]}}");
        let text = format!(
            "issuers: {{{}, {}}}
upstreams: {{a: {{endpoints: \"http://127.0.0.1:1\"}}}}
routes: [{{name: a, match: {{path: /a}}, upstream: a, access: public}}]",
            issuer("main"),
            issuer("staff")
        );
        let document = config::gateway::parse(&text).expect("valid").value;
        let staff = parse_for_anna([None, Some("staff"), None]).expect("valid").expect("external");
        let certificate = ExternalCredential::Certificate("issuer main".to_owned());
        let keyring =
            keyring([operator("anna", Role::Owner, &staff), operator("bob", Role::Owner, &certificate)]);
        let names = login_issuers(&keyring, &document).into_iter().map(|issuer| issuer.name.as_str());
        assert_eq!(names.collect::<Vec<_>>(), ["staff"]);
    }
}
