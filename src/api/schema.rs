//! Constraints on request strings, for `#[schemars(with = "…")]`. A node accepts every string that matches,
//! except for dates that do not exist, and amounts that do not suit their quota.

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
    Tenant = "^([!-~]{1,128}|[!-~\\u00c0-\\u04ff\\u3040-\\u9fff]\
              ([ !-~\\u00c0-\\u04ff\\u3040-\\u9fff]{0,40}[!-~\\u00c0-\\u04ff\\u3040-\\u9fff])?)$";
    /// A duration such as `90d`.
    Duration = "^[1-9][0-9]{0,3}(s|m|min|h|d)$";
    /// A percentage such as `5%`.
    Percent = "^[1-9][0-9]?%$";
    /// A billing anchor such as `2026-01-31` or `2026-01-31T14:30Z`.
    Anchor = "^2[0-9]{3}-[01][0-9]-[0-3][0-9](T[0-2][0-9](:[0-5][0-9]){1,2}(Z|[+-][01][0-9]:[0-5][0-9]))?$";
    /// When a scheduled change is applied.
    ChangeTime = "^(period-end|2[0-9]{3}-[01][0-9]-[0-3][0-9]\
                  T[0-2][0-9](:[0-5][0-9]){1,2}(Z|[+-][01][0-9]:[0-5][0-9]))$";
    /// An OAuth scope.
    Scope = "^[!#-\\[\\]-~]{1,64}$";
    /// A SHA-256 in hexadecimal or base64.
    Sha256 = "^([0-9A-Fa-f]{64}|[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=)$";
    /// A time such as `2026-01-31T14:30:00Z`.
    Time = "^2[0-9]{3}-[01][0-9]-[0-3][0-9]T[0-2][0-9](:[0-5][0-9]){2}(Z|[+-][01][0-9]:[0-5][0-9])$";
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
