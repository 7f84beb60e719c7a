//! What an expression can read from a request.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::Json;

/// A request and its caller. An evaluation requests only the parts that it reads. `None`: the part is absent.
pub trait Inputs {
    fn text(&self, field: Field) -> Option<Cow<'_, str>>;

    fn address(&self) -> Option<IpAddr>;

    /// A capture of the route's path. A loop may request it many times.
    fn param(&self, name: &str) -> Option<Cow<'_, str>>;

    /// The values of a header, joined by commas. `name` is in lower case.
    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>>;

    /// All query parameters, including repeated ones. Requested at most once by an evaluator.
    fn query(&self) -> Vec<Pair<'_>>;

    /// All cookies, including repeated ones. Requested at most once by an evaluator.
    fn cookies(&self) -> Vec<Pair<'_>>;

    fn json(&self) -> Option<&Json>;

    fn is_authenticated(&self) -> bool;

    fn scopes(&self) -> &[Box<str>];

    fn claim(&self, name: &str) -> Option<&serde_json::Value>;
}

/// A decoded name and value. `None`: the value has an invalid encoding.
pub type Pair<'a> = (Cow<'a, str>, Option<Cow<'a, str>>);

/// A field of `request` or `caller` that is a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Field {
    Method,
    Scheme,
    Host,
    Path,
    Tenant,
    Client,
    Plan,
    Issuer,
}

/// The inputs that an expression may read, which decide when it can be evaluated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reads {
    pub json: bool,
    /// Any field of `caller`.
    pub caller: bool,
    pub plan: bool,
    /// The constants that `caller.plan` is directly compared with.
    pub plans: BTreeSet<String>,
    /// Each capture, and the offset of its first use in the source.
    pub params: BTreeMap<String, usize>,
    pub query: bool,
    pub cookies: bool,
    /// Valid header names, in lower case.
    pub headers: BTreeSet<String>,
    /// The names of top-level claims.
    pub claims: BTreeSet<String>,
}
