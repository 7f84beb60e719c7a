//! Hashes request attributes: into the key of a rate limit bucket, and into a stable number for traffic
//! splitting.

use std::borrow::Cow;
use std::hash::Hasher;
use std::net::{IpAddr, Ipv4Addr};

use config::amount::Unit;
use config::ids::PlanName;
use config::quota::{KeyPart, Quota, QuotaKind};
use siphasher::sip::SipHasher24;

use crate::ids::{Key, LimitId, Revision};
use crate::layouts::header_key::value_key;

/// Not secret, because a quota must have the same ID in every cluster.
const LIMIT_ID_KEY: &[u8; 16] = b"quorumgate quota";
/// Not secret either: an origin's offset is added to a secret hash.
const ORIGIN_KEY: &[u8; 16] = b"quorumgate realm";

/// The attributes of a request that a quota can be keyed by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValues<'a> {
    /// The token's tenant.
    pub tenant: Option<&'a str>,
    /// The token's client.
    pub client: Option<&'a str>,
    /// The route's name.
    pub route: Option<&'a str>,
    /// The client's address.
    pub address: Option<IpAddr>,
    /// The value of each claim, header and model in the quota's key, in order.
    pub others: &'a [Option<Cow<'a, str>>],
}

/// The namespace of a client's name: equal names of different origins are different clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientOrigin<'a> {
    /// A token of the issuer with this name.
    Issuer(&'a str),
    /// An API key.
    ApiKey,
    /// A client certificate.
    Certificate,
    /// A user of a route's `basic_auth`.
    BasicAuth,
}

impl ClientOrigin<'_> {
    /// The key of this origin's client, given the key of its name alone in `quota`.
    pub fn qualify(self, key: Key, quota: &Quota) -> Key {
        let offset = if quota.key.iter().any(is_per_origin) { self.offset() } else { 0 };
        Key { value: key.value.wrapping_add(offset), ..key }
    }

    /// What the origin adds to [`Key::value`]. Unlike an input of the hash, an offset can be subtracted
    /// again, so the ledger can find the key that the client had without an origin.
    pub(super) fn offset(self) -> u64 {
        let (tag, name) = match self {
            Self::Issuer(name) => (b'I', Some(name)),
            Self::ApiKey => (b'A', None),
            Self::Certificate => (b'C', None),
            Self::BasicAuth => (b'B', None),
        };

        let mut parts = PartHasher::with_key(ORIGIN_KEY);
        parts.0.write_u8(tag);
        parts.text(name);
        parts.0.finish()
    }
}

/// Whether a key part is a client's name, which is unique only within its [`ClientOrigin`]. Tenants and other
/// claims mean the same at all issuers.
pub fn is_per_origin(part: &KeyPart) -> bool {
    part.is_per_origin()
}

/// The ID of a quota. It depends only on the original name, the key expression, the kind of quota and period,
/// and the unit, so changing the limit keeps the buckets and accounts.
pub fn limit_id(quota: &Quota) -> LimitId {
    let mut parts = PartHasher::with_key(LIMIT_ID_KEY);
    parts.text(Some(quota.original_name().as_str()));
    for part in &quota.key {
        parts.0.write_u8(part_tag(part));
        if let KeyPart::Claim(name) | KeyPart::Header(name) | KeyPart::Value(name) = part {
            parts.text(Some(name));
        }
    }

    // A rate limit of requests adds nothing, so that it has the same ID in all protocols.
    match quota.kind() {
        QuotaKind::Rate => {}
        QuotaKind::Calendar(period) => {
            parts.0.write_u8(b'P');
            parts.text(Some(period.as_str()));
        }
        QuotaKind::Concurrency => parts.0.write_u8(b'C'),
    }
    if quota.unit != Unit::Requests {
        parts.0.write_u8(b'U');
        parts.text(Some(quota.unit.as_str()));
    }
    LimitId(parts.0.finish())
}

/// The hash of a tenant for [`Key::tenant`]. Never 0, which means "not keyed by tenant".
pub fn tenant_hash(secret: &[u8; 16], tenant: &str) -> u64 {
    let mut parts = PartHasher::with_key(secret);
    parts.0.write_u8(b'T');
    parts.text(Some(tenant));
    parts.0.finish().max(1)
}

/// The hash under which a quota lists a plan's limit among those of tenants. It need not be secret, because
/// the hashes of tenants are.
pub(crate) fn plan_hash(plan: &PlanName) -> u64 {
    let mut parts = PartHasher::with_key(LIMIT_ID_KEY);
    parts.0.write_u8(b'N');
    parts.text(Some(plan.as_str()));
    parts.0.finish().max(1)
}

/// The feature that selects a share of traffic. It salts the hash, so that selections are independent of each
/// other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareSalt<'a> {
    /// A traffic split, by route name.
    Split(&'a str),
    /// Request mirroring, by route name.
    Mirror(&'a str),
    /// A feature flag, by name.
    Flag(&'a str),
    /// The canary of the trial that started with this revision.
    Trial(Revision),
}

/// The request attribute by which a share of traffic is selected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareKey<'a> {
    /// The token's tenant.
    Tenant(Option<&'a str>),
    /// The token's client.
    Client(Option<&'a str>),
    /// The client's address, normalized as for quotas.
    Address(IpAddr),
    /// The request ID.
    Request(u128),
}

/// A uniformly distributed number that determines a request's share. It is the same on every node of a
/// cluster.
pub fn share(secret: &[u8; 16], salt: ShareSalt<'_>, attribute: ShareKey<'_>) -> u64 {
    let mut parts = PartHasher::with_key(secret);
    let (tag, name) = match salt {
        ShareSalt::Split(route) => (b'S', route),
        ShareSalt::Mirror(route) => (b'M', route),
        ShareSalt::Flag(flag) => (b'F', flag),
        ShareSalt::Trial(_) => (b'T', ""),
    };
    parts.0.write_u8(tag);
    parts.text(Some(name));
    if let ShareSalt::Trial(since) = salt {
        parts.bytes(Some(&since.0.to_le_bytes()));
    }

    match attribute {
        ShareKey::Tenant(tenant) => {
            parts.0.write_u8(1);
            parts.text(tenant);
        }
        ShareKey::Client(client) => {
            parts.0.write_u8(2);
            parts.text(client);
        }
        ShareKey::Address(address) => {
            parts.0.write_u8(3);
            parts.address(Some(address));
        }
        ShareKey::Request(number) => {
            parts.0.write_u8(4);
            parts.bytes(Some(&number.to_le_bytes()));
        }
    }
    parts.0.finish()
}

/// The bucket that counts a request in `quota`.
///
/// All requests that lack an attribute share one bucket. For a quota keyed by tenant alone, the value equals
/// the tenant hash, which shows the ledger that each tenant has only one bucket.
///
/// A client can invent keys that consist of addresses and headers. A token bucket by header gets a key that
/// the ledger can evict (`header_keys`), a fixed window has bounds of its own, and the other such keys are
/// folded into `Key::SHARED_SLOTS` slots.
pub fn key(secret: &[u8; 16], quota: &Quota, values: &KeyValues<'_>) -> Key {
    key_in(limit_id(quota), secret, quota, values)
}

/// As [`key`], for a caller that knows the quota's [`limit_id`].
pub fn key_in(limit: LimitId, secret: &[u8; 16], quota: &Quota, values: &KeyValues<'_>) -> Key {
    let key = unshared_key_in(limit, secret, quota, values);
    let needs_flood_protection = quota.is_pre_auth()
        && !quota.is_fixed_window()
        && quota.key.iter().any(KeyPart::is_client_controlled);
    if !needs_flood_protection {
        return key;
    }

    let has_string = quota.key.iter().any(|part| matches!(part, KeyPart::Header(_) | KeyPart::Value(_)));
    if has_string && quota.kind() == QuotaKind::Rate {
        return value_key(key);
    }
    Key { value: key.value % Key::SHARED_SLOTS, ..key }
}

/// As [`key_in`], but never shared or evicted: for a header that authentication has set, whose values a
/// client cannot make up.
pub fn unshared_key_in(limit: LimitId, secret: &[u8; 16], quota: &Quota, values: &KeyValues<'_>) -> Key {
    let tenant = match values.tenant {
        Some(tenant) if quota.key.contains(&KeyPart::Tenant) => tenant_hash(secret, tenant),
        _ => 0,
    };
    if quota.key == [KeyPart::Tenant] && tenant != 0 {
        return Key { limit, tenant, value: tenant };
    }

    let mut parts = PartHasher::with_key(secret);
    parts.0.write_u8(b'K');
    parts.0.write(&limit.0.to_le_bytes());

    let mut others = values.others.iter();
    for part in &quota.key {
        parts.0.write_u8(part_tag(part));
        match part {
            KeyPart::Tenant => parts.text(values.tenant),
            KeyPart::Client => parts.text(values.client),
            KeyPart::Route => parts.text(values.route),
            KeyPart::Address => parts.address(values.address),
            KeyPart::Claim(_) | KeyPart::Header(_) | KeyPart::Model | KeyPart::Value(_) => {
                parts.text(others.next().and_then(|value| value.as_deref()));
            }
        }
    }
    Key { limit, tenant, value: parts.0.finish() }
}

/// These values are part of every stored key, and must never change.
fn part_tag(part: &KeyPart) -> u8 {
    match part {
        KeyPart::Tenant => 1,
        KeyPart::Client => 2,
        KeyPart::Route => 3,
        KeyPart::Address => 4,
        KeyPart::Claim(_) => 5,
        KeyPart::Header(_) => 6,
        KeyPart::Model => 7,
        KeyPart::Value(_) => 8,
    }
}

/// Hashes length-prefixed parts, so that different lists of parts never produce the same input.
struct PartHasher(SipHasher24);

impl PartHasher {
    fn with_key(key: &[u8; 16]) -> Self {
        Self(SipHasher24::new_with_key(key))
    }

    fn bytes(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            None => self.0.write_u8(0),
            Some(bytes) => {
                self.0.write_u8(1);
                self.0.write(&(bytes.len() as u64).to_le_bytes());
                self.0.write(bytes);
            }
        }
    }

    fn text(&mut self, text: Option<&str>) {
        self.bytes(text.map(str::as_bytes));
    }

    /// Hashes all of an IPv4 or IPv4-mapped address, and the /64 prefix of an IPv6 address, because one
    /// subscriber owns a whole /64.
    fn address(&mut self, address: Option<IpAddr>) {
        match address.map(|address| address.to_canonical()) {
            None => self.bytes(None),
            Some(IpAddr::V4(address)) => self.bytes(Some(&Ipv4Addr::octets(&address))),
            Some(IpAddr::V6(address)) => self.bytes(Some(&address.octets()[..8])),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::fixture::quota;

    const SECRET: [u8; 16] = [7; 16];

    #[test]
    fn a_quota_id_depends_on_name_and_key_but_not_on_the_limit() {
        let plain = quota("a", &[KeyPart::Tenant], 10, 10);
        assert_eq!(limit_id(&plain), limit_id(&quota("a", &[KeyPart::Tenant], 99, 1)));
        assert_ne!(limit_id(&plain), limit_id(&quota("a", &[KeyPart::Client], 10, 10)));
        assert_ne!(limit_id(&plain), limit_id(&quota("b", &[KeyPart::Tenant], 10, 10)));
    }

    #[test]
    fn a_quota_id_depends_on_kind_period_and_unit() {
        let id = |keys: &str| {
            let text = format!("{{upstreams: {{}}, routes: [], quotas: {{q: {{key: tenant, {keys}}}}}}}");
            limit_id(&config::gateway::parse(&text).expect("it is valid").value.quotas[0])
        };
        let ids = [
            "limit: 5/s",
            "limit: 5/s, unit: tokens",
            "concurrent: 5",
            "limit: 5, period: day",
            "limit: 5, period: month",
            "limit: 5, period: month, unit: USD",
            "limit: 5, period: month, unit: EUR",
        ];
        assert_eq!(std::collections::BTreeSet::from(ids.map(id)).len(), ids.len());
        assert_eq!(id("limit: unlimited, period: day, time_zone: Asia/Tokyo, mode: shadow"), id(ids[3]));
    }

    #[test]
    fn key_parts_are_delimited() {
        let both = quota("a", &[KeyPart::Tenant, KeyPart::Client], 1, 1);
        let of = |tenant, client| {
            let values = KeyValues { tenant: Some(tenant), client: Some(client), ..KeyValues::default() };
            key(&SECRET, &both, &values)
        };
        assert_ne!(of("ab", "c"), of("a", "bc"));
        assert_eq!(of("ab", "c").tenant, of("ab", "d").tenant);
        assert_ne!(of("ab", "c").value, of("ab", "d").value);
    }

    #[test]
    fn equal_names_of_different_origins_have_different_buckets() {
        use ClientOrigin::{ApiKey, Certificate, Issuer};
        let buckets = |part: KeyPart| {
            let quota = quota("a", &[part], 1, 1);
            let keys = [Issuer("a"), Issuer("b"), ApiKey, Certificate].map(|origin| {
                let values = KeyValues {
                    tenant: Some("acme"),
                    client: Some("ci"),
                    others: &[Some(Cow::Borrowed("ci"))],
                    ..KeyValues::default()
                };
                origin.qualify(key(&SECRET, &quota, &values), &quota)
            });
            std::collections::BTreeSet::from(keys).len()
        };
        assert_eq!([KeyPart::Client, KeyPart::Claim("sub".into())].map(buckets), [4, 4]);
        assert_eq!([KeyPart::Tenant, KeyPart::Claim("org".into())].map(buckets), [1, 1]);
    }

    #[test]
    fn addresses_are_keyed_by_ipv6_prefix_or_by_ipv4_address() {
        let by_address = quota("a", &[KeyPart::Address], 1, 1);
        let of = |text: &str| {
            let address = Some(text.parse::<IpAddr>().expect("an address"));
            key(&SECRET, &by_address, &KeyValues { address, ..KeyValues::default() })
        };
        assert_eq!(of("2001:db8::1"), of("2001:db8::ffff"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
        assert_eq!(of("10.0.0.1"), of(&Ipv4Addr::new(10, 0, 0, 1).to_ipv6_mapped().to_string()));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
    }

    #[test]
    fn a_share_depends_on_secret_feature_and_attribute() {
        let all = [
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Tenant(Some("a"))),
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Tenant(Some("b"))),
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Tenant(None)),
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Client(Some("a"))),
            share(&SECRET, ShareSalt::Split("s"), ShareKey::Tenant(Some("a"))),
            share(&[8; 16], ShareSalt::Split("r"), ShareKey::Tenant(Some("a"))),
            share(&SECRET, ShareSalt::Mirror("r"), ShareKey::Tenant(Some("a"))),
            share(&SECRET, ShareSalt::Flag("r"), ShareKey::Tenant(Some("a"))),
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Request(1)),
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Request(2)),
        ];
        assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), all.len());
        let of = |text: &str| {
            share(&SECRET, ShareSalt::Split("r"), ShareKey::Address(text.parse().expect("an address")))
        };
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
        assert_eq!(of("10.0.0.1"), of("::ffff:10.0.0.1"));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
    }

    #[test]
    fn a_header_value_has_its_own_key_within_its_slot() {
        let header = KeyPart::Header("x-customer".into());
        let values = KeyValues { others: &[Some(Cow::Borrowed("c"))], ..KeyValues::default() };
        let keys = |parts: &[KeyPart]| {
            let quota = quota("a", parts, 1, 1);
            [unshared_key_in(limit_id(&quota), &SECRET, &quota, &values), key(&SECRET, &quota, &values)]
        };

        for parts in [vec![header.clone()], vec![KeyPart::Address, header.clone()]] {
            let [hashed, own] = keys(&parts);
            let slot = Key { value: hashed.value % Key::SHARED_SLOTS, ..hashed };
            assert_eq!(crate::layouts::header_key::slot_of(own), Some(slot));
        }
        let [hashed, authenticated] = keys(&[KeyPart::Tenant, header]);
        assert_eq!(authenticated, hashed);
    }

    #[test]
    fn only_keys_that_cost_nothing_to_mint_share_slots() {
        let values =
            KeyValues { client: Some("c"), address: "10.0.0.1".parse().ok(), ..KeyValues::default() };
        let screen = quota("a", &[KeyPart::Address], 1, 1);
        let known = quota("a", &[KeyPart::Client, KeyPart::Address], 1, 1);
        assert!(key(&SECRET, &screen, &values).value < Key::SHARED_SLOTS);
        assert!(key(&SECRET, &known, &values).value >= Key::SHARED_SLOTS);
    }
}
