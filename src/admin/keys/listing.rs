//! Selects the API keys of a list. It seeks to the first match and stops after the last, so the cost of a
//! page does not depend on the number of keys.

use std::ops::Bound;
use std::sync::Arc;

use api::keys::KeyQuery;
use config::ids::KeyName;
use state::keyring::{ApiKey, Keyring};

type Keys<'k> = Box<dyn Iterator<Item = &'k Arc<ApiKey>> + 'k>;

/// The keys that match the query and follow its cursor, by name.
pub(super) fn matching_keys<'k>(keyring: &'k Keyring, query: &KeyQuery) -> Keys<'k> {
    let prefix = query.prefix.as_deref().unwrap_or_default().to_ascii_lowercase();
    // Every beginning of a valid name is a valid name.
    let first = KeyName::parse(&prefix).ok();
    if first.is_none() && !prefix.is_empty() {
        return Box::new(std::iter::empty());
    }

    let start = match (query.after.clone(), first) {
        (Some(after), Some(first)) if after < first => Bound::Included(first),
        (Some(after), _) => Bound::Excluded(after),
        (None, Some(first)) => Bound::Included(first),
        (None, None) => Bound::Unbounded,
    };
    let keys: Keys<'k> = match &query.tenant {
        Some(tenant) => Box::new(keyring.keys_of_from(tenant, start)),
        None => Box::new(keyring.keys_from(start)),
    };

    Box::new(keys.take_while(move |key| key.name.as_str().starts_with(&prefix)))
}

#[cfg(test)]
mod tests {
    use axum::extract::Query;
    use config::ids::TenantId;
    use state::keyring::KeyHash;
    use world::UnixMs;

    use super::*;

    #[test]
    fn the_tenant_the_prefix_and_the_cursor_combine() {
        let key = |(hash, (name, tenant)): (u8, (&str, &str))| ApiKey {
            name: KeyName::parse(name).expect("a name"),
            tenant: TenantId::parse(tenant).ok(),
            scopes: Vec::new(),
            created: UnixMs(1),
            expires: None,
            hash: KeyHash([hash; 32]),
            replaced: None,
            last_used: None,
        };
        let keys = [("c", "x"), ("b2", "y"), ("b1", "x"), ("b", "x"), ("a", "y")];
        let keys: Vec<ApiKey> = (0..).zip(keys).map(key).collect();
        let keyring = Keyring::default().with_imported(&keys).expect("they fit");

        for (query, expected) in [
            ("", "a b b1 b2 c"),
            ("after=b", "b1 b2 c"),
            ("prefix=B", "b b1 b2"),
            ("prefix=b&after=0", "b b1 b2"),
            ("prefix=b&after=b", "b1 b2"),
            ("prefix=a&after=b", ""),
            ("prefix=-", ""),
            ("tenant=x", "b b1 c"),
            ("tenant=x&prefix=b&after=b", "b1"),
            ("tenant=z", ""),
        ] {
            let uri = format!("/?{query}").parse().expect("a URI");
            let Query(parsed) = Query::<KeyQuery>::try_from_uri(&uri).expect("a query");
            let names: Vec<&str> = matching_keys(&keyring, &parsed).map(|key| key.name.as_str()).collect();
            assert_eq!(names.join(" "), expected, "{query}");
        }
    }
}
