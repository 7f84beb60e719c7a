//! What an expression can read from a request.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use crate::Json;

/// A request and its caller. An evaluation requests only the parts that it reads. `None`: the part is absent.
pub trait Inputs {
    fn text(&self, field: Field) -> Option<Cow<'_, str>>;

    fn address(&self) -> Option<IpAddr>;

    /// The same request with each address that a proxy reports without being trusted to.
    fn with_unverified_addresses(&self) -> Vec<Box<dyn Inputs + '_>> {
        Vec::new()
    }

    /// A capture of the route's path. A loop may request it many times.
    fn param(&self, name: &str) -> Option<Cow<'_, str>>;

    /// The values of a header, joined by commas. `name` is in lower case.
    fn header(&self, name: &str) -> Option<Cow<'_, [u8]>>;

    /// All query parameters, including repeated ones. Requested at most once by an evaluator.
    fn query(&self) -> Vec<Pair<'_>>;

    /// All cookies, including repeated ones. Requested at most twice by an evaluator.
    fn cookies(&self) -> Vec<Pair<'_>>;

    fn json(&self) -> Option<&Json>;

    fn is_authenticated(&self) -> bool;

    fn scopes(&self) -> &[Box<str>];

    fn claim(&self, name: &str) -> Option<&serde_json::Value>;

    fn response_status(&self) -> Option<u16> {
        None
    }

    /// Like [`Inputs::header`], for the response.
    fn response_header(&self, _name: &str) -> Option<Cow<'_, [u8]>> {
        None
    }

    /// What the upstream may ignore when it compares the path.
    fn leniency(&self) -> Leniency {
        Leniency::default()
    }

    /// What the upstream may take the path for, such as `/admin/users` for `/admin%2Fusers`.
    fn other_paths(&self) -> &[OtherPath] {
        &[]
    }

    /// The other methods that the upstream may run, because a header or the query names them.
    fn method_overrides(&self) -> &[String] {
        &[]
    }

    /// The cookies without their quotes and percent-encoding. `None`: no cookie has either.
    fn decoded_cookies(&self) -> Option<Vec<Pair<'_>>> {
        None
    }

    /// The first and the last value of a header that is repeated.
    fn header_ends(&self, _name: &str) -> Option<[&[u8]; 2]> {
        None
    }
}

/// The differences between two paths that an upstream ignores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leniency {
    pub ignores_case: bool,
    pub ignores_trailing_slash: bool,
}

/// Another interpretation of the request's path.
#[derive(Clone, Debug)]
pub struct OtherPath {
    pub path: String,
    /// The captures of the route in this path, by name.
    pub params: Vec<(String, String)>,
    /// Whether it is the path with its parameters, such as `/free;x` for `/free`.
    pub keeps_parameters: bool,
}

/// A decoded name and value. `None`: the value has an invalid encoding.
pub type Pair<'a> = (Cow<'a, str>, Option<Cow<'a, str>>);

/// A field of `request` or `caller` that is a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Field {
    Id,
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
    /// Any field of `response`.
    pub response: bool,
    pub fields: BTreeSet<Field>,
    /// Any field of `caller`.
    pub caller: bool,
    pub plan: bool,
    pub client: bool,
    pub issuer: bool,
    pub scopes: bool,
    pub method: bool,
    pub path: bool,
    pub address: bool,
    /// The entries of a constant list that a loop passes to `cidr` or `ip`, and that those reject.
    pub invalid_addresses: BTreeSet<String>,
    /// The constants that `caller.plan` is directly compared with.
    pub plans: BTreeSet<String>,
    /// Each capture, and the offset of its first use in the source.
    pub params: BTreeMap<String, usize>,
    pub query: bool,
    /// `request.cookies` or `request.all_cookies`.
    pub cookies: bool,
    pub all_cookies: bool,
    /// Valid header names, in lower case.
    pub headers: BTreeSet<String>,
    /// The names of top-level claims.
    pub claims: BTreeSet<String>,
}
