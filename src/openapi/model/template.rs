//! The keys of `paths`. Beyond the specification, real documents have parameters that span segments, and a
//! query or a fragment that distinguishes operations with the same path.

use super::{Operation, ResourceName};

pub(super) const PATH_BYTES_MAX: usize = 1_024;

impl Operation<'_> {
    /// The path without its query and its fragment.
    pub fn template(&self) -> &str {
        without_suffix(self.path)
    }

    /// The query parameters that select the operation, each with its value if that matters.
    pub fn query(&self) -> impl Iterator<Item = (&str, Option<&str>)> {
        let suffix = self.path[self.template().len()..].strip_prefix('?').unwrap_or_default();
        let pairs = suffix.split('#').next().unwrap_or_default().split('&');
        let pairs = pairs.filter(|pair| !pair.is_empty() && !pair.contains('{'));
        pairs.map(|pair| pair.split_once('=').map_or((pair, None), |(name, value)| (name, Some(value))))
    }

    /// The path without the names of its parameters. Paths of the same shape match the same requests.
    pub fn shape(&self) -> String {
        self.template_shape() + &self.path[self.template().len()..]
    }

    /// The template with `{}` for each ordinary parameter, and with the segments of each resource name:
    /// `/v1/shelves/{}/books`.
    pub fn template_shape(&self) -> String {
        let mut literals = self.template().split(['{', '}']).step_by(2);
        let mut shape = literals.next().unwrap_or_default().to_owned();
        for (name, literal) in self.resource_names.iter().zip(literals) {
            match name {
                Some(name) => shape += &name.fill(&mut std::iter::repeat("{}".to_owned())),
                None => shape += "{}",
            }
            shape += literal;
        }
        shape
    }

    /// The template with `{}` for each parameter, also for a resource name: `/v1/{}/books`.
    pub fn encoded_shape(&self) -> String {
        self.template().split(['{', '}']).step_by(2).collect::<Vec<_>>().join("{}")
    }

    /// The names of the path's parameters, in order.
    pub fn path_parameters(&self) -> impl Iterator<Item = &str> {
        placeholders(self.path).map(plain_name)
    }

    /// The position of a parameter among those of the path.
    pub fn position(&self, name: &str) -> Option<usize> {
        position(self.path, name)
    }
}

fn without_suffix(path: &str) -> &str {
    let end = path.find(['?', '#']).unwrap_or(path.len());
    match path[..end].rfind(['{', '}']).filter(|brace| path[*brace..].starts_with('{')) {
        None => &path[..end],
        // RFC 6570: `/orders{?page}`.
        Some(brace) if brace + 1 == end => &path[..brace],
        Some(_) => path,
    }
}

pub(super) fn placeholders(path: &str) -> impl Iterator<Item = &str> {
    without_suffix(path).split(['{', '}']).skip(1).step_by(2)
}

/// The name without a marker for several segments: `name+`, `+name`, `name*`, `*name`, `name:path`, `name=**`
/// or `name=shelves/*`.
fn plain_name(placeholder: &str) -> &str {
    if let Some((name, template)) = placeholder.split_once('=')
        && template.contains('/')
    {
        return name;
    }
    placeholder.trim_end_matches(":path").trim_end_matches("=**").trim_matches(['+', '*'])
}

pub(super) fn position(path: &str, name: &str) -> Option<usize> {
    placeholders(path).position(|found| plain_name(found) == plain_name(name))
}

/// Whether a parameter has a marker for several segments.
pub(super) fn is_marked(placeholder: &str) -> bool {
    plain_name(placeholder) != placeholder
}

/// The resource name of `{name=shelves/*}`, which older versions of grpc-gateway write.
pub(super) fn inline_resource_name(placeholder: &str) -> Option<ResourceName> {
    ResourceName::from_wildcards(placeholder.split_once('=')?.1).filter(ResourceName::has_slash)
}

pub(super) fn is_template(path: &str) -> bool {
    let is_balanced = path.matches(['{', '}']).collect::<String>().replace("{}", "").is_empty();
    path.starts_with('/')
        && path.len() <= PATH_BYTES_MAX
        && !path.contains(char::is_control)
        && is_balanced
        && path
            .split(['{', '}'])
            .skip(1)
            .step_by(2)
            .all(|it| !it.contains('/') || inline_resource_name(it).is_some())
}
