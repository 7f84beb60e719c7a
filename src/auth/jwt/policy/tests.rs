//! Strict validation of tokens: one test for each flaw that the signature library would accept.

use std::assert_matches;
use std::time::Duration;

use config::identity::{KeyMaterial, SecretSource};
use config::ids::IssuerName;
use proptest::prelude::*;
use serde_json::json;
use state::ids::Revision;

use super::*;
use crate::Verifiers;
use crate::jwt::mint::sign;
use crate::jwt::testing::base64url;
use crate::secrets::SecretError;
use crate::testing::{NOW, NOW_S, claims, issuer, secret, token, verifiers};

fn verify(token: &str) -> Result<Verified, AuthError> {
    verifiers(issuer()).verify(token, NOW)
}

/// Verifies the valid claims with one changed; `null` removes it.
fn with(name: &str, value: Value) -> Result<Verified, AuthError> {
    let mut changed = claims();
    match value {
        Value::Null => {
            changed.as_object_mut().expect("claims are an object").remove(name);
        }
        value => changed[name] = value,
    }
    verify(&token(&changed))
}

fn with_header(header: &str) -> Result<Verified, AuthError> {
    verify(&sign(&secret(), header, &claims().to_string()).expect("signs"))
}

fn assert_invalid(found: Result<Verified, AuthError>, words: &str) {
    match found {
        Err(
            AuthError::Invalid { reason }
            | AuthError::Malformed { reason }
            | AuthError::Unsupported { reason },
        ) => {
            assert!(reason.contains(words), "{reason:?} does not contain {words:?}");
        }
        other => panic!("expected a rejection about {words:?}, found {other:?}"),
    }
}

#[test]
fn a_valid_token_yields_its_identity() {
    let identity = verify(&token(&claims())).expect("a valid token").identity;
    assert_eq!(identity.token.as_ref().expect("a token").issuer.as_str(), "ours");
    assert_eq!(identity.tenant.as_ref().map(TenantId::as_str), Some("acme"));
    assert_eq!(identity.client.as_deref(), Some("client-1"));
    assert_eq!(identity.scopes.iter().map(AsRef::as_ref).collect::<Vec<&str>>(), ["read", "write"]);
}

#[test]
fn only_the_claims_that_routes_use_are_kept() {
    // given verifiers that keep some claims
    let keeping = verifiers(issuer()).keeping(["plan", "regions", "level", "mixed", "absent"]);
    let mut claims = claims();
    for (name, value) in [
        ("plan", json!("gold")),
        ("regions", json!(["eu", "us"])),
        ("level", json!(3)),
        ("mixed", json!(["a", 1, null])),
        ("other", json!("x")),
    ] {
        claims[name] = value;
    }

    // when a token has them
    let identity = keeping.verify(&token(&claims), NOW).expect("a valid token").identity;

    // then their values are kept
    assert!(identity.has("plan", "gold") && identity.has("regions", "us") && identity.has("mixed", "a"));
    assert_eq!(
        (identity.only("plan"), identity.only("regions"), identity.only("level")),
        (Some("gold"), None, Some("3"))
    );
    assert!(!identity.has("plan", "Gold") && !identity.has("level", "3.0") && !identity.has("absent", ""));
    assert!(!identity.claims.contains_key("other"));

    // and expressions get them with their types
    assert!(identity.typed_claims.keys().eq(identity.claims.keys()));
    assert_eq!(identity.typed_claims["level"], claims["level"]);
}

#[test]
fn crit_is_rejected_known_or_not() {
    assert_invalid(with_header(r#"{"alg":"HS256","kid":"k","crit":["b64"],"b64":true}"#), "member");
    assert_invalid(with_header(r#"{"alg":"HS256","kid":"k","crit":["x"],"x":1}"#), "member");
}

#[test]
fn another_typ_is_rejected() {
    for typ in ["secevent+jwt", "logout+jwt", "", "application/secevent+jwt"] {
        assert_invalid(with_header(&json!({"alg": "HS256", "kid": "k", "typ": typ}).to_string()), "typ");
    }
    for typ in ["JWT", "jwt", "application/JWT", "Application/jwt", "at+jwt", "application/at+JWT", "JOSE"] {
        assert!(with_header(&json!({"alg": "HS256", "kid": "k", "typ": typ}).to_string()).is_ok(), "{typ}");
    }
}

#[test]
fn a_configured_typ_is_required() {
    // given an issuer of access tokens by RFC 9068
    let policy = verifiers(Issuer { types: vec!["application/at+jwt".into()], ..issuer() });
    let verify =
        |header: &str| policy.verify(&sign(&secret(), header, &claims().to_string()).expect("signs"), NOW);
    // then its typ is required: neither JWT nor a missing typ is accepted
    assert!(verify(r#"{"alg":"HS256","kid":"k","typ":"AT+JWT"}"#).is_ok());
    assert_invalid(verify(r#"{"alg":"HS256","kid":"k","typ":"JWT"}"#), "typ");
    assert_invalid(verify(r#"{"alg":"HS256","kid":"k"}"#), "typ");
}

#[test]
fn a_token_without_aud_iss_or_exp_is_rejected() {
    for name in ["aud", "iss", "exp"] {
        assert_invalid(with(name, Value::Null), name);
    }
}

#[test]
fn iss_must_be_the_exact_string() {
    for iss in [
        json!(1),
        json!(["https://id.example"]),
        json!({}),
        json!("https://id.example/"),
        json!("HTTPS://id.example"),
    ] {
        assert_invalid(with("iss", iss), "iss");
    }
}

#[test]
fn aud_must_contain_a_configured_audience() {
    for aud in [json!({"api": "api"}), json!(1), json!([]), json!(["other"]), json!("API"), json!(["api", 1])]
    {
        assert_invalid(with("aud", aud), "aud");
    }
    assert!(with("aud", json!(["other", "api"])).is_ok());
}

#[test]
fn an_expired_token_gets_the_issuers_leeway_and_no_more() {
    assert!(with("exp", json!(NOW_S - 9)).is_ok());
    assert_eq!(with("exp", json!(NOW_S - 10)), Err(AuthError::Expired));
    assert_eq!(with("exp", json!(NOW_S - 30)), Err(AuthError::Expired));
}

#[test]
fn a_future_nbf_is_rejected() {
    assert_invalid(with("nbf", json!(NOW_S + 3600)), "future");
    assert_invalid(with("nbf", json!(NOW_S + 11)), "future");
    assert!(with("nbf", json!(NOW_S + 10)).is_ok());
}

#[test]
fn a_future_iat_is_rejected() {
    assert_invalid(with("iat", json!(NOW_S + 11)), "future");
    assert!(with("iat", json!(NOW_S + 10)).is_ok());
    assert!(with("iat", Value::Null).is_ok());
}

#[test]
fn a_lifetime_above_lifetime_max_is_rejected() {
    let policy = verifiers(Issuer { lifetime_max: Some(Duration::from_mins(11)), ..issuer() });
    let mut claims = claims();
    assert!(policy.verify(&token(&claims), NOW).is_ok());
    claims["exp"] = json!(NOW_S + 601);
    assert_invalid(policy.verify(&token(&claims), NOW), "lifetime");
    claims.as_object_mut().expect("an object").remove("iat");
    assert_invalid(policy.verify(&token(&claims), NOW), "iat");
}

#[test]
fn alg_none_is_rejected_signed_or_not() {
    assert_invalid(with_header(r#"{"alg":"none","kid":"k"}"#), "algorithm");
    let token = token(&claims());
    let unsigned = &token[..=token.rfind('.').expect("three parts")];
    assert_invalid(verify(unsigned), "signature");
}

#[test]
fn an_algorithm_other_than_the_keys_is_rejected() {
    assert_invalid(with_header(r#"{"alg":"RS256","kid":"k"}"#), "algorithm");
    assert_invalid(with_header(r#"{"alg":"ES256","kid":"k"}"#), "algorithm");
}

#[test]
fn the_client_learns_of_an_unsupported_algorithm_or_type() {
    let encrypted = format!("{}.a.b.c.d", base64url(r#"{"alg":"RSA-OAEP","enc":"A256GCM"}"#));
    let unsigned = format!("{}.e30.", base64url(r#"{"alg":"none"}"#));
    for (result, words) in [
        (with_header(r#"{"alg":"ES512","kid":"k"}"#), "algorithm (alg) is not supported"),
        (verify(&unsigned), "algorithm (alg) is not supported"),
        (with_header(r#"{"alg":"RS256","kid":"k"}"#), "algorithm (alg) is not accepted"),
        (with_header(r#"{"alg":"HS256","kid":"k","typ":"dpop+jwt"}"#), "type (typ)"),
        (verify(&encrypted), "JWE"),
        (with("typ", json!("Refresh")), "refresh token"),
        (with("cnf", json!({"jkt": "a"})), "DPoP"),
    ] {
        let error = result.expect_err(words);
        assert!(error.client_detail().contains(words), "{error}");
        assert_eq!(error.oauth_error(), Some("invalid_token"));
    }
}

#[test]
fn an_issuer_template_selects_the_policy_for_its_allowed_tenants() {
    let issuer = Issuer {
        issuer: "https://id.example/{tenantid}/v2.0".into(),
        allowed_tenants: vec!["a1".into()],
        tenant_claim: "tid".into(),
        ..issuer()
    };
    let verify = |tenant: &str| {
        let mut claims = claims();
        claims["iss"] = json!(format!("https://id.example/{tenant}/v2.0"));
        claims["tid"] = json!(tenant);
        verifiers(issuer.clone()).verify(&token(&claims), NOW)
    };
    assert_eq!(verify("a1").expect("a valid token").identity.tenant, TenantId::parse("a1").ok());
    assert_invalid(verify("b2"), "allowed_tenants");
}

#[test]
fn repeated_claims_are_rejected() {
    let text = claims().to_string().replace("\"exp\":", "\"exp\":1,\"exp\":");
    assert_invalid(
        verify(&sign(&secret(), r#"{"alg":"HS256","kid":"k"}"#, &text).expect("signs")),
        "repeated",
    );
}

#[test]
fn non_numeric_and_out_of_range_times_are_rejected() {
    for name in ["exp", "nbf", "iat"] {
        for value in [
            json!("1795564800"),
            json!(true),
            json!([1]),
            json!({}),
            json!(1e300),
            json!(-1),
            json!(-0.5),
            json!((1_u64 << 53) + 1),
        ] {
            assert_invalid(with(name, value), "number");
        }
    }
    assert!(with("exp", json!(NOW_S as f64 + 0.5)).is_ok());
}

#[test]
fn an_unknown_kid_is_rejected_and_a_missing_one_is_not() {
    assert_invalid(with_header(r#"{"alg":"HS256","kid":"other"}"#), "kid");
    assert!(with_header(r#"{"alg":"HS256"}"#).is_ok());
    assert_invalid(with_header(r#"{"alg":"HS256","kid":1}"#), "kid");
}

#[test]
fn a_key_without_kid_serves_all_tokens_if_there_is_no_other() {
    let mut issuer = issuer();
    issuer.keys[0].kid = None;
    let both = Issuer {
        keys: vec![issuer.keys[0].clone(), super::tests::issuer().keys[0].clone()],
        ..issuer.clone()
    };
    let verify = |issuer: &Issuer, header: &str| {
        let token = sign(&secret(), header, &claims().to_string()).expect("signs");
        verifiers(issuer.clone()).verify(&token, NOW)
    };
    for header in [r#"{"alg":"HS256"}"#, r#"{"alg":"HS256","kid":"other"}"#] {
        assert!(verify(&issuer, header).is_ok(), "{header}");
    }
    assert!(verify(&both, r#"{"alg":"HS256"}"#).is_ok());
    assert_invalid(verify(&both, r#"{"alg":"HS256","kid":"other"}"#), "no key with this kid");
}

#[test]
fn an_unpublished_key_is_distinguished_from_an_invalid_token() {
    // given an issuer whose provider has published one key
    let mut issuer = issuer();
    issuer.published = std::mem::take(&mut issuer.keys);
    let policy = verifiers(issuer);
    let verify = |kid: &str| {
        let header = json!({"alg": "HS256", "kid": kid}).to_string();
        policy.verify(&sign(&secret(), &header, &claims().to_string()).expect("signs"), NOW).map(drop)
    };
    assert_eq!((verify("k"), verify("next")), (Ok(()), Err(AuthError::UnknownKey)));
    // an expired token does not trigger a JWKS refresh
    let mut old = claims();
    (old["iat"], old["exp"]) = (json!(NOW_S - 200), json!(NOW_S - 100));
    let token = sign(&secret(), r#"{"alg":"HS256","kid":"next"}"#, &old.to_string()).expect("signs");
    assert_eq!(policy.verify(&token, NOW).map(drop), Err(AuthError::Expired));
}

#[test]
fn a_sessions_granted_scopes_do_not_stand_in_for_a_permissions_claim() {
    let mut claims = claims().as_object().expect("an object").clone();
    claims.remove("scope");
    for (scope_claim, count) in [("scope", 1), ("scp", 1), ("permissions", 0)] {
        let policy = verifiers(Issuer { scope_claim: scope_claim.into(), ..issuer() });
        let (identity, _) = policy.session_identity(&issuer().name, &claims, "admin").expect("valid");
        assert_eq!(identity.scopes.len(), count, "{scope_claim}");
    }
}

#[test]
fn nested_claims_are_found_and_integers_are_read_as_strings() {
    // given an issuer whose settings name nested claims
    let issuer = Issuer {
        tenant_claim: "org.id".into(),
        client_claim: "https://id.example/app".into(),
        scope_claim: "resource_access.shop.roles".into(),
        audience_claim: "client_id".into(),
        ..issuer()
    };
    let policy = verifiers(issuer).keeping(["realm_access.roles"]);

    // when a token has them
    let mut claims = claims();
    claims.as_object_mut().expect("an object").retain(|name, _| !matches!(name.as_str(), "aud" | "sub"));
    claims["client_id"] = json!("api");
    claims["org"] = json!({"id": 4711});
    claims["https://id.example/app"] = json!("app-1");
    claims["resource_access"] = json!({"shop": {"roles": ["read", "write"]}});
    claims["realm_access"] = json!({"roles": ["admin"]});
    let identity = policy.verify(&token(&claims), NOW).expect("a valid token").identity;

    // then the identity has their values
    assert_eq!(identity.tenant.as_ref().map(TenantId::as_str), Some("4711"));
    assert_eq!((identity.client.as_deref(), identity.scopes.join(" ")), (Some("app-1"), "read write".into()));
    assert!(identity.has("realm_access.roles", "admin"));

    // and the list of all claims names them by their paths
    let all = crate::jwt::claims::all(&token(&claims));
    let texts = |name: &str| all.iter().find(|(claim, _)| claim == name).map(|(_, texts)| texts.join(" "));
    assert_eq!(texts("org.id").as_deref(), Some("4711"));
    assert_eq!(texts("resource_access.shop.roles").as_deref(), Some("read write"));
    assert_eq!(texts("resource_access").as_deref(), Some("shop"));
    assert_eq!(texts("org"), None);
}

/// Claims of access tokens, as the providers document them. For Google and Firebase, which have none, claims
/// of ID tokens.
fn documented() -> [(&'static str, Value, &'static str, &'static str); 9] {
    [
        (
            "Keycloak",
            json!({
                "iss": "https://id.example/realms/shop", "aud": ["api", "account"], "typ": "Bearer",
                "azp": "app", "acr": "1", "realm_access": {"roles": ["clerk"]}, "scope": "openid email",
                "organization": {"acme": {"id": "7"}}
            }),
            "acme",
            "app",
        ),
        (
            "Auth0",
            json!({
                "iss": "https://shop.eu.auth0.com/", "sub": "auth0|5f7c8ec7",
                "aud": ["api", "https://shop.eu.auth0.com/userinfo"], "azp": "app", "scope": "openid",
                "org_id": "org_1"
            }),
            "org_1",
            "app",
        ),
        (
            "Entra ID",
            json!({
                "iss": "https://login.microsoftonline.com/72f988bf/v2.0", "aud": "api", "sub": "AAAA",
                "azp": "app", "azpacr": "1", "oid": "0000", "tid": "72f988bf", "scp": "orders.read",
                "ver": "2.0", "uti": "x"
            }),
            "72f988bf",
            "app",
        ),
        (
            "Entra ID v1.0",
            json!({
                "iss": "https://sts.windows.net/72f988bf/", "aud": "api", "sub": "AAAA", "appid": "app",
                "tid": "72f988bf", "roles": ["orders.read"], "ver": "1.0"
            }),
            "72f988bf",
            "app",
        ),
        (
            "Kubernetes",
            json!({
                "iss": "https://kubernetes.default.svc", "aud": ["api"],
                "sub": "system:serviceaccount:shop:cart",
                "kubernetes.io": {"namespace": "shop", "serviceaccount": {"name": "cart", "uid": "1"}}
            }),
            "shop",
            "system:serviceaccount:shop:cart",
        ),
        (
            "Okta",
            json!({
                "ver": 1, "jti": "AT.1", "iss": "https://shop.okta.com/oauth2/default", "aud": "api",
                "cid": "app", "uid": "00u1", "scp": ["openid"], "sub": "anna@example.com"
            }),
            "",
            "app",
        ),
        (
            "Cognito",
            json!({
                "iss": "https://cognito-idp.eu-west-1.amazonaws.com/eu-west-1_a", "sub": "aaaa",
                "client_id": "api", "token_use": "access", "scope": "orders/read", "auth_time": NOW_S - 60,
                "username": "anna", "event_id": "b"
            }),
            "",
            "api",
        ),
        (
            "Google",
            json!({
                "iss": "https://accounts.google.com", "azp": "api", "aud": "api", "sub": "1107",
                "hd": "example.com", "email": "a@example.com", "email_verified": true, "at_hash": "x"
            }),
            "example.com",
            "1107",
        ),
        (
            "Firebase",
            json!({
                "iss": "https://securetoken.google.com/shop", "aud": "api", "sub": "u1", "user_id": "u1",
                "auth_time": NOW_S - 60,
                "firebase": {"identities": {}, "sign_in_provider": "password", "tenant": "acme-1"}
            }),
            "acme-1",
            "u1",
        ),
    ]
}

#[test]
fn tokens_of_known_providers_are_accepted_with_the_settings_that_the_reference_has_for_them() {
    let reference = include_str!("../../../../docs/guides/jwt.md");
    for (provider, mut claims, tenant, client) in documented() {
        let row = reference.lines().find_map(|line| line.strip_prefix(&format!("| {provider} | ")));
        let row =
            row.and_then(|row| row.split('|').next()).unwrap_or_else(|| panic!("{provider} is missing"));
        let settings: String =
            row.split('`').filter(|text| text.contains("_claim: ")).map(|text| format!(", {text}")).collect();
        let iss = claims["iss"].as_str().expect("it has one").to_owned();
        let text = format!(
            "upstreams: {{}}\n\
             issuers: {{ours: {{issuer: \"{iss}\", audiences: [api]{settings}}}}}\nroutes:\n  \
             - {{name: a, match: {{path: /}}, respond: {{status: 200}}, access: {{issuers: [ours]}}}}"
        );
        let parsed =
            config::gateway::parse(&text).unwrap_or_else(|mistakes| panic!("{provider}: {mistakes:?}"));
        let known = Issuer { keys: issuer().keys, ..parsed.value.issuers[0].clone() };
        (claims["iat"], claims["exp"]) = (json!(NOW_S - 60), json!(NOW_S + 600));
        let verified = verifiers(known).verify(&token(&claims), NOW);
        let identity = verified.unwrap_or_else(|why| panic!("{provider}: {why:?}")).identity;
        let found = identity.tenant.as_ref().map_or_default(TenantId::as_str);
        assert_eq!((found, identity.client.as_deref()), (tenant, Some(client)), "{provider}");
    }
}

#[test]
fn another_secret_does_not_sign_for_us() {
    let foreign = Secret::from_bytes(vec![b'x'; 32]).expect("long enough");
    let token = sign(&foreign, r#"{"alg":"HS256","kid":"k"}"#, &claims().to_string()).expect("signs");
    assert_invalid(verify(&token), "signature");
}

#[test]
fn scopes_are_words_a_list_of_strings_or_a_set() {
    let scopes = |value| with("scope", value).expect("valid").identity.scopes.join("|");
    assert_eq!(scopes(json!("b  a b")), "a|b");
    assert_eq!(scopes(json!(["b", "a c"])), "a c|b");
    assert_eq!(scopes(json!({"b": {"org": 1}, "a": true, "c": false})), "a|b");
    assert_eq!(scopes(Value::Null), "");
    assert_invalid(with("scope", json!(1)), "scope");
    assert_invalid(with("scope", json!(["a", 1])), "scope");
}

#[test]
fn a_tenant_may_be_a_company_name() {
    for name in ["Acme Ltd", "Zoé GmbH"] {
        let identity = with("tenant", json!(name)).expect("valid").identity;
        assert_eq!(identity.tenant.as_ref().map(TenantId::as_str), Some(name));
    }
}

#[test]
fn an_invalid_tenant_id_is_ignored() {
    for tenant in
        [json!(""), json!(" a"), json!("a\nb"), json!(0.5), json!("x".repeat(129)), json!(["a", "b"])]
    {
        assert_eq!(with("tenant", tenant).expect("valid").identity.tenant, None);
    }
}

#[test]
fn a_key_with_a_missing_or_different_secret_is_unusable() {
    let foreign = Secret::from_bytes(vec![b'x'; 32]).expect("long enough");
    let missing = || Err(SecretError::FileMissing { path: "dev.secret".into() });
    for (secret, reason) in [(Some(foreign.clone()), "same secret"), (None, "no such file")] {
        // given a node without the issuer's secret
        let (verifiers, problems) =
            Verifiers::compile(Revision(1), &[issuer()], |_| secret.clone().map_or_else(missing, Ok));
        // then it reports the key and the reason
        assert_matches!(&problems[..], [it] if it.path == "issuers.ours.keys[0]" && it.why.contains(reason));
        assert!(!verifiers.is_fully_usable());
        // and neither a valid token nor a forged one is accepted or reported as invalid
        let forged = sign(&foreign, r#"{"alg":"HS256","kid":"k"}"#, &claims().to_string()).expect("signs");
        for token in [token(&claims()), forged] {
            let error = verifiers.verify(&token, NOW).expect_err("its key is missing");
            assert_matches!(error, AuthError::Unusable { .. });
        }
    }
}

#[test]
fn a_public_key_for_hs256_is_rejected() {
    let mut issuer = issuer();
    issuer.keys[0].material = KeyMaterial::PublicPem("-----BEGIN PUBLIC KEY-----".into());
    let (verifiers, problems) = Verifiers::compile(Revision(1), &[issuer], |_| Ok(secret()));
    assert!(!verifiers.is_fully_usable() && problems[0].why.contains("wrong kind of key"), "{problems:?}");
}

#[test]
fn two_issuers_with_one_iss_are_rejected() {
    let duplicate = Issuer { name: IssuerName::parse("twin").expect("a name"), ..issuer() };
    let (verifiers, problems) = Verifiers::compile(Revision(1), &[issuer(), duplicate], |_| Ok(secret()));
    assert_eq!(problems[0].path, "issuers.twin.issuer");
    assert_matches!(verifiers.verify(&token(&claims()), NOW), Err(AuthError::Unusable { .. }));
}

proptest! {
    #[test]
    fn a_token_with_any_changed_byte_is_rejected(at in 0_usize..400, letter in "[A-Za-z0-9_.-]") {
        let good = token(&claims());
        let at = at % good.len();
        let changed = format!("{}{letter}{}", &good[..at], &good[at + 1..]);
        prop_assume!(changed != good);
        prop_assert!(verify(&changed).is_err());
    }

    #[test]
    fn no_claims_make_the_policy_panic(
        name in "exp|nbf|iat|aud|iss|sub|scope|tenant",
        number: f64,
        text in ".{0,20}"
    ) {
        let _ = with(&name, json!(number));
        let _ = with(&name, json!(text));
        let _ = with(&name, json!([text, number]));
    }
}

fn introspecting() -> Verifiers {
    verifiers(introspecting_issuer())
}

fn introspecting_issuer() -> Issuer {
    let introspection = Introspection {
        url: config::web_url::WebUrl::parse("https://id.example/introspect").expect("a URL"),
        client_id: "gateway".into(),
        client_secret: SecretSource::Env("TESTS".into()),
        cache_for: Duration::from_secs(30),
        stale_for: Duration::ZERO,
    };
    let lifetime_max = Some(Duration::from_hours(1));
    Issuer { introspection: Some(introspection), lifetime_max, ..issuer() }
}

/// Validates the introspection response for an active token with one more member.
fn introspected(name: &str, value: Value) -> Result<Verified, AuthError> {
    let response = json!({"active": true, "aud": "api", "sub": "ann", name: value});
    introspecting().validate_introspection("opaque", response.to_string().as_bytes(), NOW)
}

#[test]
fn opaque_tokens_are_introspected_whatever_dots_they_have() {
    let verifiers = introspecting();
    for token in ["abc", "v1.abc", "v2.local.abc", "a.b.c.d", ".."] {
        assert_eq!(verifiers.verify(token, NOW), Err(AuthError::NeedsIntrospection), "{token}");
    }
    // The provider gets neither API keys nor the JWTs of other issuers.
    let mut foreign = claims();
    foreign["iss"] = json!("https://other.example");
    assert_invalid(verifiers.verify(&token(&foreign), NOW), "no issuer");
    assert_invalid(verifiers.verify("qg_abc", NOW), "API key");
}

#[test]
fn an_issuer_without_keys_introspects_its_jwts_whatever_their_algorithm() {
    let verifiers = verifiers(Issuer { keys: Vec::new(), ..introspecting_issuer() });
    for header in [r#"{"alg":"RS256"}"#, r#"{"alg":"ES512","typ":"other"}"#] {
        let token = sign(&secret(), header, &claims().to_string()).expect("signs");
        assert_eq!(verifiers.verify(&token, NOW), Err(AuthError::NeedsIntrospection), "{header}");
    }
}

#[test]
fn times_of_an_introspection_response_apply_without_exp() {
    assert!(introspected("nbf", json!(NOW_S - 60)).is_ok());
    assert!(introspected("iat", json!(NOW_S - 60)).is_ok());
    assert_invalid(introspected("nbf", json!(NOW_S + 600)), "future");
    assert_invalid(introspected("iat", json!(NOW_S + 600)), "future");
    assert_invalid(introspected("nbf", json!("soon")), "number of seconds");
    assert_eq!(introspected("iat", json!(NOW_S - 7_200)), Err(AuthError::Expired), "lifetime_max");
}

#[test]
fn only_access_tokens_pass_introspection() {
    for kind in ["Bearer", "bearer", "access_token", "urn:ietf:params:oauth:token-type:access_token"] {
        assert!(introspected("token_type", json!(kind)).is_ok(), "{kind}");
    }
    for (member, kind) in [
        ("token_type", "refresh_token"),
        ("token_type", "Refresh"),
        ("token_type", "id_token"),
        ("token_type", "urn:ietf:params:oauth:token-type:refresh_token"),
        ("token_use", "id"),
        ("typ", "Offline"),
    ] {
        assert_invalid(introspected(member, json!(kind)), "not an access token");
    }
}

#[test]
fn signed_refresh_tokens_are_rejected_and_id_tokens_are_marked() {
    for (claim, kind) in
        [("typ", "Refresh"), ("typ", "Offline"), ("typ", "Logout"), ("token_type", "refresh")]
    {
        assert_invalid(with(claim, json!(kind)), "refresh token");
    }
    let is_id_token = |claim, kind| with(claim, json!(kind)).expect("a valid token").identity.is_id_token;
    assert!(is_id_token("typ", "ID"));
    assert!(!is_id_token("typ", "Bearer"));
    assert!(!is_id_token("token_use", "id"), "the issuer has no login");
}
