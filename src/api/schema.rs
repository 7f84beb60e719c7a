//! Constraints on request strings, for `#[schemars(with = "…")]`. Generated clients enforce them, so a
//! pattern must match the valid values in their usual spellings. A node may still reject a string that
//! matches, such as a date that does not exist.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

macro_rules! patterns {
    ($($(#[$doc:meta])* $name:ident = $pattern:literal;)+) => {$(
        $(#[$doc])*
        #[derive(Debug)]
        pub struct $name;

        impl JsonSchema for $name {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($name).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!({"type": "string", "pattern": $pattern})
            }
        }
    )+};
}

patterns! {
    /// The name of a node, route, upstream, plan, issuer, team, API key or operator.
    Name = "^[a-z0-9][a-z0-9._-]{0,49}$";
    /// A tenant ID.
    Tenant = "^[^\\x00-\\x20\\x7f]([^\\x00-\\x1f\\x7f]{0,126}[^\\x00-\\x20\\x7f])?$";
    /// A duration such as `90d` or `1h30m`.
    Duration = "^([0-9]+(\\.[0-9]+)? ?[A-Za-z]+ ?)+$";
    /// A percentage such as `5%` or `0.5%`.
    Percent = "^[0-9]{1,3}(\\.[0-9]{1,4})?%$";
    /// A billing anchor such as `2026-01-31` or `2026-01-31T14:30Z`.
    Anchor = "^[12][0-9]{3}-[01][0-9]-[0-3][0-9]\
              (T[0-2][0-9](:[0-5][0-9]){1,2}(\\.[0-9]+)?(Z|[+-][01][0-9]:[0-5][0-9]))?$";
    /// When a scheduled change is applied.
    ChangeTime = "^(period-end|2[0-9]{3}-[01][0-9]-[0-3][0-9]\
                  T[0-2][0-9](:[0-5][0-9]){1,2}(\\.[0-9]+)?(Z|[+-][01][0-9]:[0-5][0-9]))$";
    /// An OAuth scope.
    Scope = "^[!#-\\[\\]-~]{1,1024}$";
    /// A SHA-256 in hexadecimal or base64.
    Sha256 = "^([0-9A-Fa-f]{64}|[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=)$";
    /// A time such as `2026-01-31T14:30:00Z`.
    Time = "^[0-9]{4}-[01][0-9]-[0-3][0-9]\
            T[0-2][0-9](:[0-5][0-9]){2}(\\.[0-9]+)?(Z|[+-][01][0-9]:[0-5][0-9])$";
    /// A request ID.
    RequestId = "^[0-9a-f]{32}$";
    /// A selector or the name of a quota period.
    Period = "^(current|previous|all|never|[0-9]{4}|\
              [0-9]{4}-[01][0-9](-[0-3][0-9](T[0-2][0-9]:[0-5][0-9]Z)?)?)$";
    /// A position in the list of usage.
    Cursor = "^[0-9a-f]{72,73}i?$";
    /// A position in the list of grants.
    GrantCursor = "^[0-9a-f]{32}$";
    /// The idempotency key of a grant or a reset.
    GrantId = "^[!-~]{1,128}$";
    /// An amount of a quota.
    Amount = "^(0|[1-9][0-9]{0,18})(\\.[0-9]{1,9})?$";
}
