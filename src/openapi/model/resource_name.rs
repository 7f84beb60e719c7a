//! Path parameters that hold a resource name, such as `shelves/1/books/2`.
//!
//! grpc-gateway documents `/v1/{name=shelves/*}` as `/v1/{name}` with the pattern `shelves/[^/]+`. Many
//! operations then have the same template, and only their patterns distinguish them. So the pattern's
//! segments replace the parameter, as in `/v1/shelves/{}`, and the usual rules of precedence apply.

use crate::pattern;

/// The segments of a parameter's value. At most one of them is [`Segment::Several`].
#[derive(Clone, Debug, Eq)]
pub struct ResourceName {
    segments: Vec<Segment>,
    /// Whether a valid value can have more text around the segments, as with the pattern `^refs/heads`.
    pub(crate) is_partial: bool,
}

/// Equal names give a parameter the same value for the same path.
impl PartialEq for ResourceName {
    fn eq(&self, other: &Self) -> bool {
        self.segments == other.segments
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment {
    Literal(String),
    One,
    Several,
}

impl ResourceName {
    /// Bounds the pattern, and so the depth of the path tree.
    const BYTES_MAX: usize = 512;

    /// Reads a regular expression. `None`: its slashes are not at fixed places.
    pub(super) fn from_pattern(pattern: &str) -> Option<Self> {
        if pattern.len() > Self::BYTES_MAX {
            return None;
        }

        let pattern = pattern::normalize(pattern);
        let pattern = pattern.trim_prefix('^');
        let pattern = pattern.trim_suffix('$');
        Self::new(pattern::split_at_slashes(pattern)?.into_iter().map(|part| match part {
            "" => None,
            "[^/]+" => Some(Segment::One),
            _ if is_literal(part) => Some(Segment::Literal(part.to_owned())),
            _ if pattern::has_witness(&format!("^(?:{part})$"), "/", true)? => Some(Segment::Several),
            _ => Some(Segment::One),
        }))
    }

    /// Reads the syntax of `google.api.http`, such as `shelves/*/files/**`.
    pub(super) fn from_wildcards(template: &str) -> Option<Self> {
        Self::new(template.split('/').map(|part| match part {
            "*" => Some(Segment::One),
            "**" => Some(Segment::Several),
            _ => is_literal(part).then(|| Segment::Literal(part.to_owned())),
        }))
    }

    fn new(segments: impl Iterator<Item = Option<Segment>>) -> Option<Self> {
        let segments: Vec<Segment> = segments.collect::<Option<_>>()?;
        let spanning = segments.iter().filter(|it| **it == Segment::Several).count();
        (spanning <= 1).then_some(Self { segments, is_partial: false })
    }

    pub(super) fn has_slash(&self) -> bool {
        self.segments.len() > 1
    }

    fn wildcards(&self) -> impl Iterator<Item = &Segment> {
        self.segments.iter().filter(|it| !matches!(it, Segment::Literal(_)))
    }

    /// Which of its wildcards spans segments.
    pub(super) fn spanning_wildcard(&self) -> Option<usize> {
        self.wildcards().position(|it| *it == Segment::Several)
    }

    /// The name with one of `values` in place of each wildcard.
    pub(crate) fn fill(&self, values: &mut impl Iterator<Item = String>) -> String {
        let segments = self.segments.iter().map(|segment| match segment {
            Segment::Literal(text) => text.clone(),
            Segment::One | Segment::Several => values.next().unwrap_or_default(),
        });
        segments.collect::<Vec<_>>().join("/")
    }

    pub(crate) fn matches(&self, value: &str) -> bool {
        let Some(surplus) = value.split('/').count().checked_sub(self.segments.len()) else { return false };

        let mut parts = value.split('/');
        let has_all = self.segments.iter().all(|segment| match segment {
            Segment::Literal(text) => parts.next() == Some(text),
            Segment::One => parts.next().is_some(),
            Segment::Several => parts.nth(surplus).is_some(),
        });
        has_all && parts.next().is_none()
    }

    /// Like [`Self::matches`], but a partial name may be anywhere in the value. The parameter's schema then
    /// decides whether the value is valid.
    pub(crate) fn may_match(&self, value: &str) -> bool {
        if !self.is_partial {
            return self.matches(value);
        }

        // The check for ambiguous paths passes the value in lower case.
        let value = value.to_ascii_lowercase();
        let has_literals = self.segments.iter().all(|segment| match segment {
            Segment::Literal(text) => value.contains(&text.to_ascii_lowercase()),
            Segment::One | Segment::Several => true,
        });
        has_literals && value.split('/').count() >= self.segments.len()
    }

    /// How many `{}` these parameters have in the shape of their path. `None` is an ordinary parameter.
    pub(crate) fn count_wildcards(parameters: &[Option<Self>]) -> usize {
        parameters.iter().map(|it| it.as_ref().map_or(1, |name| name.wildcards().count())).sum()
    }
}

/// Whether the text means itself, both in a regular expression and in a path.
pub(super) fn is_literal(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_~".contains(&byte))
}
