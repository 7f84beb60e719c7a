//! Feature flag evaluation. Pure.
//!
//! A keyed hash of the flag's name and the tenant gives a point between 0 and 1. The flag is enabled if the
//! point is below the flag's percentage. So every node decides alike, raising the percentage never disables a
//! flag, and flags are independent of each other.

use std::fmt::Write as _;
use std::sync::Arc;

use auth::Identity;
use config::flag::Flag;
use http::HeaderValue;
use message::header_values;
use state::key::{ShareKey, ShareSalt, share};
use state::secret::SecretKey;

use crate::matching::match_input::MatchInput;

/// A route's flags, compiled.
#[derive(Debug)]
pub struct FlagsRule {
    /// Sorted by name.
    flags: Box<[Arc<Flag>]>,
    /// The cluster's secret.
    secret: SecretKey,
}

impl FlagsRule {
    /// Returns `None` if there are no flags.
    pub fn new(mut flags: Vec<Arc<Flag>>, secret: SecretKey) -> Option<Self> {
        flags.sort_by(|a, b| a.name.cmp(&b.name));
        (!flags.is_empty()).then(|| Self { flags: flags.into(), secret })
    }

    /// The enabled flags as a list of tokens (RFC 9651), or `None` if all are disabled.
    pub fn on(&self, request: &MatchInput<'_>, identity: Option<&Identity>) -> Option<HeaderValue> {
        let mut on = self.flags.iter().filter(|flag| self.is_on(flag, request, identity)).peekable();
        on.peek()?;
        header_values::value(|text| {
            for (index, flag) in on.enumerate() {
                text.write_str(if index > 0 { ", " } else { "" })?;
                text.write_str(flag.name.as_str())?;
            }
            Ok(())
        })
    }

    fn is_on(&self, flag: &Flag, request: &MatchInput<'_>, identity: Option<&Identity>) -> bool {
        let tenant = identity.and_then(|identity| identity.tenant.as_ref());
        let drawn = match tenant {
            Some(tenant) => ShareKey::Tenant(Some(tenant.as_str())),
            None => ShareKey::Address(request.address),
        };
        let point = || share(&self.secret, ShareSalt::Flag(flag.name.as_str()), drawn);
        let named = |field: &String| {
            let mut values = request.header(field).flatten();
            values.any(|value| value.split(',').any(|name| name.trim() == flag.name.as_str()))
        };
        tenant.is_some_and(|tenant| flag.tenants.contains(tenant))
            || flag.share.is_some_and(|share| share.contains(point()))
            || flag.header.as_ref().is_some_and(named)
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use config::flag::FlagName;
    use config::ids::TenantId;
    use config::units::Percentage;
    use http::HeaderMap;

    use super::*;

    const TENANTS: usize = 10_000;

    fn flag(name: &str, tenants: &[&str], share: Option<&str>, header: Option<&str>) -> Arc<Flag> {
        Arc::new(Flag {
            name: FlagName::parse(name).expect("a name"),
            tenants: tenants.iter().map(|it| TenantId::parse(it).expect("a tenant")).collect(),
            share: share.map(|text| Percentage::parse(text).expect("a share")),
            header: header.map(str::to_owned),
        })
    }

    fn on(rule: &FlagsRule, tenant: Option<&str>, headers: &[&str], address: [u8; 4]) -> String {
        let identity =
            tenant.map(|tenant| Identity { tenant: TenantId::parse(tenant).ok(), ..Identity::default() });
        let mut map = HeaderMap::new();
        for value in headers {
            map.append("x-beta", value.parse().expect("a value"));
        }
        let address = IpAddr::from(address);
        let request = MatchInput::get("h", "/", &map, address);
        let value = rule.on(&request, identity.as_ref());
        value.map_or_default(|value| value.to_str().expect("text").to_owned())
    }

    /// For which tenants each of the flags is on.
    fn by_tenant(flags: &[Arc<Flag>]) -> Vec<String> {
        let rule = FlagsRule::new(flags.to_vec(), SecretKey::new([5; 16])).expect("some");
        (0..TENANTS).map(|number| on(&rule, Some(&format!("tenant-{number}")), &[], [10, 0, 0, 1])).collect()
    }

    #[test]
    fn enabled_flags_form_one_sorted_list() {
        let flags = vec![
            flag("new-checkout", &["acme"], None, None),
            flag("dark", &["acme", "x"], None, Some("x-beta")),
        ];
        let rule = FlagsRule::new(flags, SecretKey::new([5; 16])).expect("some");
        let at = [10, 0, 0, 1];
        assert_eq!(on(&rule, Some("acme"), &[], at), "dark, new-checkout");
        assert_eq!(on(&rule, Some("x"), &[], at), "dark");
        assert_eq!(on(&rule, Some("y"), &[], at), "");
        // and a tester can turn on the flags that are configured for this header, and no others
        for (headers, expected) in [
            (vec!["dark"], "dark"),
            (vec!["a, dark ,b"], "dark"),
            (vec!["a", "dark"], "dark"),
            (vec!["darkest"], ""),
            (vec!["new-checkout"], ""),
            (vec![""], ""),
        ] {
            assert_eq!(on(&rule, None, &headers, at), expected, "{headers:?}");
        }
        assert!(FlagsRule::new(vec![], SecretKey::new([5; 16])).is_none());
    }

    #[test]
    fn percentage_rollouts_are_monotonic_and_independent() {
        let count = |all: &[String], name: &str| {
            let on = all.iter().filter(|it| it.split(", ").any(|it| it == name)).count();
            on as f64 / TENANTS as f64
        };
        // given two flags with the same share: five standard deviations of a draw are 2 %
        let both = by_tenant(&[flag("a", &[], Some("20%"), None), flag("b", &[], Some("20%"), None)]);
        assert!((count(&both, "a") - 0.2).abs() < 0.02 && (count(&both, "b") - 0.2).abs() < 0.02);
        // then both are on for the product of the shares: they are independent
        let together = both.iter().filter(|it| *it == "a, b").count() as f64 / TENANTS as f64;
        assert!((together - 0.04).abs() < 0.01, "{together}");
        // when one grows
        let grown = by_tenant(&[flag("a", &[], Some("60%"), None)]);
        assert!((count(&grown, "a") - 0.6).abs() < 0.025);
        assert!(both.iter().zip(&grown).all(|(before, after)| !before.contains('a') || after == "a"));
        assert!(by_tenant(&[flag("a", &[], Some("100%"), None)]).iter().all(|it| it == "a"));
    }

    #[test]
    fn callers_without_a_tenant_are_bucketed_by_address() {
        let rule =
            FlagsRule::new(vec![flag("a", &[], Some("50%"), None)], SecretKey::new([5; 16])).expect("some");
        let all: Vec<String> = (0..200).map(|it| on(&rule, None, &[], [10, 0, 0, it])).collect();
        let count = all.iter().filter(|it| *it == "a").count();
        assert!((60..140).contains(&count), "{count}");
        assert_eq!(on(&rule, None, &[], [10, 0, 0, 7]), all[7]);
    }
}
