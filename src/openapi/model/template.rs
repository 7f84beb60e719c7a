//! The keys of `paths`. Beyond the specification, real documents have parameters that span segments, and a query or a fragment that
//! distinguishes operations with the same path.

use super::Operation;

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

    /// The template with `{}` for each parameter.
    pub fn template_shape(&self) -> String {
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

fn placeholders(path: &str) -> impl Iterator<Item = &str> {
    without_suffix(path).split(['{', '}']).skip(1).step_by(2)
}

/// The name without a marker for several segments: `name+`, `+name`, `name*`, `*name`, `name:path` or `name=**`.
fn plain_name(placeholder: &str) -> &str {
    placeholder.trim_end_matches(":path").trim_end_matches("=**").trim_matches(['+', '*'])
}

pub(super) fn position(path: &str, name: &str) -> Option<usize> {
    placeholders(path).position(|found| plain_name(found) == plain_name(name))
}

/// The positions of the parameters that have a marker for several segments.
pub(super) fn marked(path: &str) -> impl Iterator<Item = usize> {
    placeholders(path).enumerate().filter(|(_, it)| plain_name(it) != *it).map(|(position, _)| position)
}

pub(super) fn is_template(path: &str) -> bool {
    let is_balanced =
        |segment: &str| segment.matches(['{', '}']).collect::<String>().replace("{}", "").is_empty();
    path.starts_with('/')
        && path.len() <= PATH_BYTES_MAX
        && !path.contains(char::is_control)
        && path.split('/').all(is_balanced)
}
