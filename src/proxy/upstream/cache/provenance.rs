//! What a purge can select a stored response by. Pure.

use config::ids::{RouteName, TenantId, UpstreamName};
use config::path_normalization::decoded;
use http::header::{HeaderMap, HeaderName};
use state::cache_purges::{GroupId, Selection};

use super::audience::Audience;

pub(super) const CACHE_GROUPS: HeaderName = HeaderName::from_static("cache-groups");
pub(super) const CACHE_GROUP_INVALIDATION: HeaderName = HeaderName::from_static("cache-group-invalidation");

/// Where a stored response came from, and who can receive it.
#[derive(Debug)]
pub(super) struct Provenance {
    pub route: RouteName,
    /// Whose purges cover it. The branches of a split serve the same data, and partitions do not.
    upstreams: Box<[UpstreamName]>,
    tenants: Tenants,
    /// Decoded and in lower case, so that a purge covers every spelling.
    path: Box<str>,
    pub groups: Box<[GroupId]>,
}

/// The tenants whose callers can receive a response.
#[derive(Debug)]
enum Tenants {
    None,
    One(TenantId),
    All,
}

impl Provenance {
    /// - `is_common`: callers of several tenants share the response.
    pub fn new(audience: &Audience, is_common: bool, response: &HeaderMap) -> Self {
        let route = &audience.rule.route;
        let upstreams = if audience.is_partitioned() {
            Box::from([audience.upstream().clone()])
        } else {
            route.upstreams().cloned().collect()
        };
        let tenants = match audience.tenant() {
            _ if is_common => Tenants::All,
            Some(tenant) => Tenants::One(tenant.clone()),
            None => Tenants::None,
        };

        Self {
            route: route.name.clone(),
            upstreams,
            tenants,
            path: decoded(&audience.path).to_ascii_lowercase().into(),
            groups: groups(response, &CACHE_GROUPS).into(),
        }
    }

    pub fn is_in(&self, selection: &Selection) -> bool {
        let has_group = |group: &Option<GroupId>| group.is_none_or(|group| self.groups.contains(&group));
        match selection {
            Selection::Route { route, tenant, path, group } => {
                *route == self.route
                    && has_group(group)
                    && tenant.as_ref().is_none_or(|tenant| self.serves(tenant))
                    && path.as_ref().is_none_or(|prefix| self.path.starts_with(prefix.as_str()))
            }
            Selection::Upstream { upstream, group } => self.upstreams.contains(upstream) && has_group(group),
        }
    }

    fn serves(&self, tenant: &TenantId) -> bool {
        match &self.tenants {
            Tenants::None => false,
            Tenants::One(own) => own == tenant,
            Tenants::All => true,
        }
    }

    /// Its memory, including the store's index of groups.
    pub fn bytes(&self) -> usize {
        self.path.len() + self.upstreams.len() * size_of::<UpstreamName>() + self.groups.len() * 160
    }

    #[cfg(test)]
    pub fn of_route(route: &str) -> Self {
        Self {
            route: RouteName::parse(route).expect("a name"),
            upstreams: Box::default(),
            tenants: Tenants::None,
            path: Box::default(),
            groups: Box::default(),
        }
    }
}

/// The distinct groups in `Cache-Groups` or `Cache-Group-Invalidation`.
///
/// RFC 9875 requires quoted strings, and lets a cache ignore the whole header otherwise. That would lose a
/// purge without notice, so names without quotes are accepted too.
pub(super) fn groups(headers: &HeaderMap, name: &HeaderName) -> Vec<GroupId> {
    let names = headers.get_all(name).iter().flat_map(|value| members(value.as_bytes()));
    let mut groups: Vec<GroupId> = names.map(|name| GroupId::of(&name)).collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

/// The members of a structured list (RFC 9651), without their quotes and parameters.
fn members(list: &[u8]) -> Vec<Vec<u8>> {
    let mut members = Vec::new();
    let mut member = Vec::new();
    let mut is_quoted = false;
    let mut is_parameter = false;

    let mut bytes = list.iter().copied();
    while let Some(byte) = bytes.next() {
        let content = match byte {
            b'"' => {
                is_quoted = !is_quoted;
                None
            }
            b'\\' if is_quoted => bytes.next(),
            _ if is_quoted => Some(byte),
            b',' => {
                members.push(std::mem::take(&mut member));
                is_parameter = false;
                None
            }
            b';' => {
                is_parameter = true;
                None
            }
            b' ' | b'\t' => None,
            _ => Some(byte),
        };
        if !is_parameter {
            member.extend(content);
        }
    }

    members.push(member);
    members.retain(|member| !member.is_empty());
    members
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_read_with_or_without_quotes() {
        for (list, expected) in [
            (r#""a", "b c""#, &["a", "b c"][..]),
            (r#""a,b";v="x,y", "say \"hi\"""#, &["a,b", r#"say "hi""#]),
            ("product-7 , list;v=1,", &["product-7", "list"]),
            ("", &[]),
        ] {
            let expected: Vec<&[u8]> = expected.iter().map(|name| name.as_bytes()).collect();
            assert_eq!(members(list.as_bytes()), expected, "{list}");
        }
    }
}
