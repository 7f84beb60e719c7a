//! Routes whose access changes between revisions, and clients whose tokens are valid for the first revision.
//!
//! ```text
//! files   public, or for tokens of one issuer or the other, with a scope or without; missing in some
//!         revisions
//! vault   only for tokens; split over both upstreams by tenant; costs more than one token of its quota
//! people  only for tokens of an issuer with a JWKS; the same in all revisions
//! payments  executed once per Idempotency-Key; the same in all revisions
//! ```
//! The second issuer has two keys; some revisions have only one of them.

use crate::history::request::{Protocol, Token};
use crate::machine::random::Random;
use crate::setup::client::{ClientPlan, every};

pub struct ChangingAccess {
    /// The issuers' section.
    pub issuers: String,
    /// The quotas' section.
    pub quotas: &'static str,
    /// The routes' section.
    pub routes: String,
}

/// The limit of these clients' tenants for a quota that they do not use.
pub const LIMIT: &str = "{rate: 50/s, burst: 50}";
/// These clients send more than that: each request costs [`COST`] tokens.
const QUOTA: &str = "  bulk: {key: tenant, limit: {rate: 20/s, burst: 40}}\n";
const COST: u64 = 3;

const PEOPLE: &str =
    "  - {name: people, match: {path: /people}, upstream: second, access: {issuers: [people], scopes: []}}\n";

const PAYMENTS: &str = "  - {name: payments, match: {path: /payments, methods: [POST]}, upstream: first, \
                        access: {issuers: [dev], scopes: []}, idempotency_keys: {}}\n";

/// The parts of one revision.
///
/// - `is_first`: the revision for which the clients' tokens are made, so it has all routes.
pub fn draw(is_first: bool, random: &mut Random) -> ChangingAccess {
    let keys = *random.pick(&[&["spring"][..], &["spring", "autumn"], &["autumn"]]);
    let key = |kid: &&str| format!("{{kid: {kid}, algorithm: HS256, secret: {{file: partner.secret}}}}");
    let keys = keys.iter().map(key).collect::<Vec<_>>().join(", ");

    let files = *random.pick(&[
        Some("public"),
        Some("public"),
        Some("{issuers: [dev], scopes: []}"),
        Some("{issuers: [dev], scopes: [files]}"),
        Some("{issuers: [partner], scopes: []}"),
        None,
    ]);
    let files = if is_first { files.or(Some("public")) } else { files };
    let files = files.map(|access| {
        format!(
            "  - {{name: files, match: {{path: /files}}, upstream: first, \
            access: {access}, quotas: [per-address]}}\n"
        )
    });

    let issuers = *random.pick(&["partner", "partner", "partner, dev", "dev"]);
    let scopes = *random.pick(&["", "read", "read", "read, write"]);
    let (first, second) = *random.pick(&[(1, 1), (1, 1), (9, 1), (1, 3), (0, 1)]);
    let branches = format!("{{upstream: first, weight: {first}}}, {{upstream: second, weight: {second}}}");
    let vault = format!(
        "  - {{name: vault, match: {{path: /vault}}, split: {{by: tenant, branches: [{branches}]}}, \
         access: {{issuers: [{issuers}], scopes: [{scopes}]}}, quotas: [{{quota: bulk, cost: {COST}}}]}}\n"
    );

    ChangingAccess {
        issuers: format!(
            "  partner: {{issuer: quorumgate-partner, audiences: [quorumgate], keys: [{keys}]}}\n  \
             people: {{issuer: \"https://id.example\", audiences: [quorumgate]}}\n"
        ),
        quotas: QUOTA,
        routes: files.unwrap_or_default() + &vault + PEOPLE + PAYMENTS,
    }
}

/// One client per route. They use all nodes in turn, at a high rate, so that they hit any node that still
/// grants revoked access.
pub fn clients(random: &mut Random) -> [ClientPlan; 4] {
    let rate = every(*random.pick(&[300, 600]));
    let payments = ClientPlan {
        method: "POST".to_owned(),
        protocol: *random.pick(&[Protocol::Http1, Protocol::Http2]),
        ..ClientPlan::new("payments", rate)
    };

    let mut client = |route: &str, tokens: &[Token]| {
        let rate = every(*random.pick(&[40, 80]));
        ClientPlan {
            at_once: *random.pick(&[1, 3]),
            method: (*random.pick(&["GET", "POST"])).to_owned(),
            token: *random.pick(tokens),
            protocol: *random.pick(&[Protocol::Http1, Protocol::Http2]),
            ..ClientPlan::new(route, rate)
        }
    };
    [
        client("files", &[Token::Good, Token::Good, Token::None]),
        client("vault", &[Token::Good, Token::Good, Token::Good, Token::Unscoped]),
        // Forged tokens have made-up key IDs.
        client("people", &[Token::Good, Token::Good, Token::Good, Token::Forged]),
        payments,
    ]
}
