//! A route's compiled header modifications (`headers.request` and `headers.response`). Pure.

use config::access::CredentialLocation;
use config::headers::{EditValue, Edits, HeaderValues, RewriteCookies};
use config::route::Route;
use config::template::HeaderTemplate;
use http::header::{COOKIE, HeaderMap, HeaderName, HeaderValue};

use super::header_names::lookalike_of;
use super::variables::Variables;
use super::{computed_cookies, set_cookie};

/// Why a header in the configuration cannot be compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    #[error("{name:?} is not a valid header name")]
    InvalidName { name: String },
    #[error("a route may not modify the header {name:?}")]
    Protected { name: String },
    #[error("the value for the header {name:?} is invalid")]
    InvalidValue { name: String },
}

pub(super) fn parse_name(name: &str) -> Result<HeaderName, HeaderError> {
    name.parse().map_err(|_| HeaderError::InvalidName { name: name.to_owned() })
}

/// The header changes of a route.
#[derive(Debug, Default)]
pub struct RouteEdits {
    /// For requests to the upstream.
    pub request: HeaderEdits,
    /// For responses, except for those that reject a request.
    pub response: HeaderEdits,
    /// For responses that reject a request.
    pub rejection: HeaderEdits,
    cookies: Option<RewriteCookies>,
    /// The names of the cookies that may hold the route's credential. `None` unless the route sets `Cookie`
    /// from a template.
    credential_cookies: Option<Box<[String]>>,
    /// Whether the upstream may know its public prefix, and write it into a cookie's path itself.
    may_know_prefix: bool,
    /// Whether each request needs its [`Variables`].
    pub needs_variables: bool,
}

impl RouteEdits {
    /// # Errors
    /// See [`HeaderEdits::compile`].
    pub fn compile(route: &Route, request: HeaderEdits) -> Result<Self, HeaderError> {
        let edits = &route.headers.response;
        let mut set = edits.always.clone();
        set.extend(edits.set.clone());
        Ok(Self {
            request,
            response: HeaderEdits::compile(&Edits {
                remove: edits.remove.clone(),
                set,
                add: edits.add.clone(),
            })?,
            rejection: HeaderEdits::setting(&edits.always)?,
            cookies: route.rewrite_cookies.as_deref().cloned(),
            credential_cookies: credential_cookies(route),
            may_know_prefix: route.restore_prefix,
            needs_variables: route.keep_request_id
                || route.headers.templates().next().is_some()
                || route.rewrite_cookies.as_ref().is_some_and(|rules| rules.secure),
        })
    }

    /// Edits a request that has no credentials left but those that the route forwards.
    #[inline]
    pub fn apply_to_request(&self, headers: &mut HeaderMap, variables: Option<&Variables>) {
        let Some(credentials) = &self.credential_cookies else {
            return self.request.apply(headers, variables);
        };

        let sent: HeaderMap = headers.get_all(COOKIE).iter().map(|value| (COOKIE, value.clone())).collect();
        self.request.apply(headers, variables);
        computed_cookies::restore(headers, &sent, credentials);
    }

    /// Edits a response that is not a rejection. Cookies that the route itself sets are not rewritten.
    /// Those for which `is_own_cookie` holds keep a path that is public already.
    pub fn apply_to_response(
        &self,
        headers: &mut HeaderMap,
        variables: Option<&Variables>,
        is_own_cookie: impl Fn(&HeaderValue) -> bool,
    ) {
        if let Some(rules) = &self.cookies {
            set_cookie::rewrite(rules, headers, |cookie| self.may_know_prefix || is_own_cookie(cookie));
            if rules.secure && variables.is_some_and(|variables| variables.is_https) {
                set_cookie::add_secure(headers);
            }
        }
        self.response.apply(headers, variables);
    }
}

/// See [`RouteEdits::credential_cookies`].
fn credential_cookies(route: &Route) -> Option<Box<[String]>> {
    route.headers.request.set.get(COOKIE.as_str())?.template()?;

    let locations = route.access.credentials().into_iter().flat_map(|access| access.credential_locations());
    let names = locations.filter_map(|location| match location {
        CredentialLocation::Cookie(name) => Some(name),
        _ => None,
    });
    Some(names.collect())
}

/// A compiled [`EditValue`].
#[derive(Debug)]
pub enum ValueRule {
    Literal(HeaderValue),
    Template(HeaderTemplate),
}

impl ValueRule {
    /// `None` if it is not one valid header value.
    pub fn compile(value: &EditValue) -> Option<Self> {
        match value {
            EditValue::Literal(text) => HeaderValue::from_bytes(text.as_bytes()).ok().map(Self::Literal),
            EditValue::Templated(value) => Some(Self::Template(value.template.clone())),
            EditValue::Several(_) => None,
        }
    }

    /// `None` for a template if the request has no route, and therefore no variables.
    pub fn value(&self, variables: Option<&Variables>) -> Option<HeaderValue> {
        match self {
            Self::Literal(value) => Some(value.clone()),
            Self::Template(template) => variables?.fill(template),
        }
    }
}

/// Header changes, applied in the order remove, set, add.
#[derive(Debug, Default)]
pub struct HeaderEdits {
    remove: Box<[HeaderName]>,
    set: Box<[(HeaderName, ValueRule)]>,
    add: Box<[(HeaderName, ValueRule)]>,
}

impl HeaderEdits {
    /// # Errors
    /// A name or value is invalid, or the header may not be modified.
    pub fn compile(edits: &Edits) -> Result<Self, HeaderError> {
        Self::compile_with(edits, Edits::may_set)
    }

    fn compile_with(edits: &Edits, may_set: fn(&str) -> bool) -> Result<Self, HeaderError> {
        let allowed_name = |text: &String, is_allowed: fn(&str) -> bool| {
            // Parsing converts to lower case, however the configuration spells the name.
            let name = parse_name(text)?;
            if !is_allowed(name.as_str()) {
                return Err(HeaderError::Protected { name: text.clone() });
            }
            Ok(name)
        };
        let compile_removal = |text| allowed_name(text, Edits::may_remove);
        let compile_header = |(text, value): (&String, &EditValue)| {
            let name = allowed_name(text, may_set)?;
            match ValueRule::compile(value) {
                Some(rule) => Ok((name, rule)),
                None => Err(HeaderError::InvalidValue { name: text.clone() }),
            }
        };

        let added = edits.add.iter().flat_map(|(name, value)| value.items().iter().map(move |it| (name, it)));
        Ok(Self {
            remove: edits.remove.iter().map(compile_removal).collect::<Result<_, _>>()?,
            set: edits.set.iter().map(compile_header).collect::<Result<_, _>>()?,
            add: added.map(compile_header).collect::<Result<_, _>>()?,
        })
    }

    pub fn setting(values: &HeaderValues) -> Result<Self, HeaderError> {
        Self::compile(&Edits { set: values.clone(), ..Edits::default() })
    }

    /// For requests. Since a service may read `_` in a name as `-`, both spellings are removed or replaced.
    ///
    /// # Errors
    /// See [`HeaderEdits::compile`].
    pub fn of_request(edits: &Edits) -> Result<Self, HeaderError> {
        // Validation decides which routes may set `authorization`.
        let compiled = Self::compile_with(edits, Edits::may_remove)?;
        let names = compiled.remove.iter().chain(compiled.set.iter().map(|(name, _)| name));
        let others = names.filter_map(|name| lookalike_of(name.as_str())?.parse::<HeaderName>().ok());
        let remove = others.chain(compiled.remove.iter().cloned()).collect();
        Ok(Self { remove, ..compiled })
    }

    /// Removes these headers as well, however a client spells them.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn removing<'n>(mut self, names: impl Iterator<Item = &'n String>) -> Result<Self, HeaderError> {
        let mut remove = std::mem::take(&mut self.remove).into_vec();
        for text in names {
            remove.push(parse_name(text)?);
            if let Some(lookalike) = lookalike_of(text) {
                remove.push(parse_name(&lookalike)?);
            }
        }
        Ok(Self { remove: remove.into(), ..self })
    }

    /// The headers that it changes.
    pub fn names(&self) -> impl Iterator<Item = &HeaderName> {
        self.remove.iter().chain(self.set.iter().chain(&self.add).map(|(name, _)| name))
    }

    /// Whether the header of this name is removed.
    pub fn removes(&self, name: &str) -> bool {
        self.remove.iter().any(|removed| removed == name)
    }

    /// Applies only the removals.
    pub fn remove(&self, headers: &mut HeaderMap) {
        for name in &self.remove {
            headers.remove(name);
        }
    }

    /// Removes from trailers what is removed from or replaced in the head, because some recipients merge them.
    pub fn clean_trailers(&self, trailers: &mut HeaderMap) {
        self.remove(trailers);
        for (name, _) in &self.set {
            trailers.remove(name);
        }
    }

    /// Whether this header is set to the request ID, and depends on nothing else.
    pub fn sets_to_request_id(&self, name: &HeaderName) -> bool {
        self.set
            .iter()
            .filter(|(known, _)| known == name)
            .any(|(_, rule)| matches!(rule, ValueRule::Template(template) if template.is_request_id()))
    }

    /// The value that this header is set to.
    pub fn value_of(&self, name: &HeaderName, variables: Option<&Variables>) -> Option<HeaderValue> {
        self.set.iter().find(|(known, _)| known == name)?.1.value(variables)
    }

    /// Applies all changes.
    pub fn apply(&self, headers: &mut HeaderMap, variables: Option<&Variables>) {
        self.remove(headers);
        for (name, rule) in &self.set {
            match rule.value(variables) {
                Some(value) => headers.insert(name, value),
                None => headers.remove(name),
            };
        }
        for (name, rule) in &self.add {
            if let Some(value) = rule.value(variables) {
                headers.append(name, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn edits(remove: &[&str], set: &[(&str, &str)], add: &[(&str, &str)]) -> Edits {
        let pairs = |pairs: &[(&str, &str)]| {
            pairs
                .iter()
                .map(|(name, value)| ((*name).to_owned(), EditValue::Literal((*value).to_owned())))
                .collect()
        };
        Edits { remove: remove.iter().map(|it| (*it).to_owned()).collect(), set: pairs(set), add: pairs(add) }
    }

    #[test]
    fn headers_are_removed_then_set_then_added() {
        let edits = edits(&["a", "b"], &[("b", "1"), ("c", "1")], &[("a", "2"), ("c", "2")]);
        let mut headers = HeaderMap::new();
        for name in ["a", "b", "c", "d"] {
            headers.append(name, HeaderValue::from_static("0"));
            headers.append(name, HeaderValue::from_static("00"));
        }
        HeaderEdits::compile(&edits).expect("valid").apply(&mut headers, None);
        let values = |name: &str| {
            headers.get_all(name).iter().map(|it| it.to_str().expect("text")).collect::<Vec<_>>()
        };
        assert_eq!((values("a"), values("b")), (vec!["2"], vec!["1"]));
        assert_eq!((values("c"), values("d")), (vec!["1", "2"], vec!["0", "00"]));
    }

    #[test]
    fn both_spellings_of_a_name_with_an_underscore_are_edited() {
        let edits = edits(&["x_admin"], &[("x_edge", "1")], &[]);
        let mut headers = HeaderMap::new();
        for name in ["x-admin", "x_admin", "x-edge", "x_edge", "x-other"] {
            headers.append(name, HeaderValue::from_static("0"));
        }
        HeaderEdits::of_request(&edits).expect("valid").apply(&mut headers, None);
        assert_eq!(
            (headers.len(), &headers["x_edge"], &headers["x-other"]),
            (2, &"1".parse().unwrap(), &"0".parse().unwrap())
        );
    }

    #[test]
    fn protected_and_invalid_headers_do_not_compile() {
        for name in [
            "host",
            "content-length",
            "Content-Length",
            "Host",
            "te",
            "quorumgate-charges",
            "x-request-id",
            "a b",
            "",
        ] {
            assert!(HeaderEdits::compile(&edits(&[name], &[], &[])).is_err(), "{name}");
            assert!(HeaderEdits::compile(&edits(&[], &[(name, "1")], &[])).is_err(), "{name}");
        }
        assert!(HeaderEdits::compile(&edits(&["authorization"], &[], &[])).is_ok());
        assert!(HeaderEdits::compile(&edits(&[], &[], &[("authorization", "x")])).is_err());
        assert!(HeaderEdits::compile(&edits(&[], &[("a", "b\r\nc: d")], &[])).is_err());
    }
}
