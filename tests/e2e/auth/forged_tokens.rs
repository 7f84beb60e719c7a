//! Known JWT attacks: forged and malformed tokens, algorithm confusion, and spoofed headers. Every node
//! rejects them with the same message, and none reaches the upstream or a log.

use std::assert_matches;
use std::time::{SystemTime, UNIX_EPOCH};

use aws_lc_rs::hmac;
use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::{Value, json};

use crate::support::{Cluster, request};

const ISSUER: &str = "https://id.example";

fn part(value: &Value) -> String {
    URL_SAFE_NO_PAD.encode(value.to_string())
}

struct Forger {
    pair: Ed25519KeyPair,
    pem: String,
}

impl Forger {
    fn new() -> Self {
        let pair = Ed25519KeyPair::generate().expect("a key");
        let head = [0x30, 0x2a, 0x30, 0x05, 0x06, 0x03, 0x2b, 0x65, 0x70, 0x03, 0x21, 0x00];
        let der = [&head[..], pair.public_key().as_ref()].concat();
        let pem = format!("-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----\n", STANDARD.encode(der));
        Self { pair, pem }
    }

    fn sign(&self, header: &Value, claims: &str) -> String {
        let signed = format!("{}.{}", part(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = URL_SAFE_NO_PAD.encode(self.pair.sign(signed.as_bytes()).as_ref());
        format!("{signed}.{signature}")
    }
}

/// Valid claims, except for the members in `changed`.
fn claims(changed: Value) -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let mut claims =
        json!({"iss": ISSUER, "aud": "api", "sub": "ann", "tenant": "acme", "iat": now, "exp": now + 600});
    for (name, value) in changed.as_object().expect("an object") {
        match value {
            Value::Null => drop(claims.as_object_mut().expect("an object").remove(name)),
            value => claims[name] = value.clone(),
        }
    }
    claims.to_string()
}

/// Each attack, and its token.
fn attacks(ours: &Forger) -> Vec<(&'static str, String)> {
    let header = |changed: Value| {
        let mut header = json!({"alg": "EdDSA", "typ": "JWT", "kid": "k"});
        header.as_object_mut().expect("an object").extend(changed.as_object().expect("an object").clone());
        header
    };
    let good = claims(json!({}));
    let signed = ours.sign(&header(json!({})), &good);
    let (body, signature) = signed.rsplit_once('.').expect("three parts");
    let unsigned =
        |alg: &str| format!("{}.{}", part(&header(json!({"alg": alg}))), URL_SAFE_NO_PAD.encode(&good));

    // The public key as a shared secret: as PEM, as its bytes, and as nothing.
    let confused = |secret: &[u8]| {
        let text = unsigned("HS256");
        let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), text.as_bytes());
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(tag.as_ref()))
    };

    let forger = Forger::new();
    let point = URL_SAFE_NO_PAD.encode(forger.pair.public_key().as_ref());
    let own_key = json!({"kty": "OKP", "crv": "Ed25519", "x": point});
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_secs();
    let with = |changed: Value| ours.sign(&header(json!({})), &claims(changed));
    let deep = format!("{}1{}", "[".repeat(2_000), "]".repeat(2_000));
    let repeated = good.replacen('{', "{\"sub\":\"root\",", 1);

    vec![
        ("no algorithm", format!("{}.", unsigned("none"))),
        ("no algorithm, written otherwise", format!("{}.{signature}", unsigned("NoNe"))),
        ("no signature", format!("{body}.")),
        ("a signature of zeros", format!("{body}.{}", URL_SAFE_NO_PAD.encode([0; 64]))),
        (
            "another's signature",
            format!(
                "{body}.{}",
                forger.sign(&header(json!({})), &good).rsplit_once('.').expect("three parts").1
            ),
        ),
        ("a public key as a secret", confused(ours.pem.as_bytes())),
        ("the bytes of a public key as a secret", confused(ours.pair.public_key().as_ref())),
        ("an empty secret", confused(b"")),
        ("a token that brings its key", forger.sign(&header(json!({"jwk": own_key})), &good)),
        (
            "a token that says where its key is",
            forger.sign(&header(json!({"jku": "http://127.0.0.1:1/keys"})), &good),
        ),
        (
            "a certificate of its own",
            forger.sign(&header(json!({"x5c": ["AAAA"], "x5u": "http://127.0.0.1:1"})), &good),
        ),
        ("a kid that is a path", forger.sign(&header(json!({"kid": "../../../../dev/null"})), &good)),
        ("a kid that is a query", forger.sign(&header(json!({"kid": "k' OR '1'='1"})), &good)),
        ("a critical extension", ours.sign(&header(json!({"crit": ["exp"], "exp": now})), &good)),
        ("an unencoded payload", ours.sign(&header(json!({"b64": false, "crit": ["b64"]})), &good)),
        ("another kind of token", ours.sign(&header(json!({"typ": "logout+jwt"})), &good)),
        ("a repeated claim", ours.sign(&header(json!({})), &repeated)),
        ("a signature with loose bits", format!("{body}.{}", loosened(signature))),
        ("padding", format!("{signed}=")),
        ("another issuer", with(json!({"iss": "https://id.example.evil"}))),
        ("no audience", with(json!({"aud": null}))),
        ("another audience", with(json!({"aud": ["shop", "API"]}))),
        ("an audience that is an object", with(json!({"aud": {"api": true}}))),
        ("no end", with(json!({"exp": null}))),
        ("exp as a string", with(json!({"exp": "9999999999"}))),
        ("an end that is no date", with(json!({"exp": 1e300}))),
        ("an end before its beginning", with(json!({"exp": now - 5, "iat": now}))),
        ("expired", with(json!({"exp": now - 60, "iat": now - 600}))),
        ("not valid yet", with(json!({"nbf": now + 300}))),
        ("a subject that is a list", with(json!({"sub": ["ann", "root"]}))),
        ("a deep claim", ours.sign(&header(json!({})), &good.replacen('{', &format!("{{\"x\":{deep},"), 1))),
        ("no token at all", "x".repeat(200)),
        ("two dots", "..".to_owned()),
    ]
}

/// A non-canonical encoding of the same signature: the last character has unused bits set.
fn loosened(signature: &str) -> String {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let (rest, last) = signature.split_at(signature.len() - 1);
    let place = LETTERS.iter().position(|letter| *letter == last.as_bytes()[0]).expect("base64url");
    format!("{rest}{}", char::from(LETTERS[place ^ 1]))
}

#[test]
fn nothing_forged_passes_on_any_node_and_nothing_of_it_is_logged() {
    // given a cluster that trusts one key
    let ours = Forger::new();
    let pem = ours.pem.replace('\n', "\\n");
    let gateway = format!(
        "
upstreams: {{echo: {{endpoints: [\"http://@UPSTREAM@\"]}}}}
issuers: {{main: {{issuer: \"{ISSUER}\", audiences: [api], \
    keys: [{{kid: k, algorithm: EdDSA, public_key: {{pem: \"{pem}\"}}}}]}}}}
routes: [{{name: shop, match: {{path: /shop}}, upstream: echo, access: {{issuers: [main], api_keys: true}}}}]
"
    );
    let cluster = Cluster::start(3, &gateway);
    let good = ours.sign(&json!({"alg": "EdDSA", "kid": "k"}), &claims(json!({})));
    let attacks = attacks(&ours);

    // when each node gets each forged token, then it rejects it
    for node in 0..3 {
        assert_eq!(cluster.decided(node, "/shop", &good).status, 200);
        for (name, token) in &attacks {
            // first alone, then followed by the valid token
            let answer = cluster.decided(node, "/shop", token);
            assert_eq!(answer.status, 401, "{name}: {answer:?}");
            assert!(
                answer.header("www-authenticate").is_some_and(|it| it.contains("invalid_token")),
                "{name}: {answer:?}"
            );
            let detail = answer.json()["detail"].as_str().unwrap_or_default().to_owned();
            assert!(
                !detail.contains("signature") && !detail.contains("audience"),
                "{name} tells too much: {detail}"
            );

            let both =
                [("authorization", format!("Bearer {token}")), ("authorization", format!("Bearer {good}"))];
            let both = both.each_ref().map(|(name, value)| (*name, value.as_str()));
            let answer = request(cluster.nodes[node].http, "GET", "/shop", &both, "").expect("the node runs");
            assert_matches!(answer.status, 400 | 401, "{name} and a good one: {answer:?}");
        }
    }

    // and no token is logged
    for node in 0..3 {
        let log = cluster.log(node);
        for (name, token) in attacks.iter().chain([&("the good one", good.clone())]) {
            let telling = token.split('.').filter(|part| part.len() > 40);
            telling.for_each(|part| assert!(!log.contains(part), "{name} is in the log of node {node}"));
        }
    }
}
