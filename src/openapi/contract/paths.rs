//! Matches a path against the templates of a contract, segment by segment. A literal segment takes precedence
//! over one with parameters, and one such as `{id}.json` over a plain parameter. A parameter that spans
//! segments comes last, and takes as few as it can.

use std::borrow::Cow;
use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use smallvec::SmallVec;

pub(super) type Segments<'p> = SmallVec<Cow<'p, str>, 8>;

pub(super) fn split(path: &str) -> impl Iterator<Item = Cow<'_, str>> {
    // For short segments, a predicate is faster than the search for a `char`.
    path.split(['/']).skip(1).map(Cow::Borrowed)
}

pub(super) fn decoded(path: &str) -> impl Iterator<Item = Cow<'_, str>> {
    let is_encoded = path.contains('%');
    split(path).map(move |segment| match segment {
        Cow::Borrowed(text) if is_encoded => percent_decode_str(text).decode_utf8_lossy(),
        plain => plain,
    })
}

/// The segments after those of `base`. The base itself counts as the path `/`.
pub(super) fn below<'p>(
    base: &str,
    mut segments: impl Iterator<Item = Cow<'p, str>>,
) -> Option<Segments<'p>> {
    if !decoded(base).all(|expected| segments.next().is_some_and(|segment| segment == expected)) {
        return None;
    }
    let first = segments.next().unwrap_or_default();
    Some(std::iter::once(first).chain(segments).collect())
}

#[derive(Debug, Default)]
pub struct PathTree {
    /// The operations of the path that ends here.
    operations: Vec<usize>,
    literals: BTreeMap<String, PathTree>,
    /// Segments with `{}` for each parameter, the longest first.
    templates: Vec<(String, PathTree)>,
    /// Likewise, with a parameter that spans segments. A path has at most one, so matching takes linear time.
    spanning: Vec<(String, PathTree)>,
    /// At the root: whether a query selects any of the operations.
    pub(super) has_queries: bool,
    /// At the root, if the operations differ in `security`: their paths in lowercase and without a trailing
    /// slash.
    pub(super) folded: Option<Box<PathTree>>,
    /// At the root: the operations with resource names, with one segment for each name.
    pub(super) encoded: Option<Box<PathTree>>,
}

impl PathTree {
    /// Adds an operation by the [shape](crate::Operation::template_shape) of its path. The parameter at the
    /// position `multi_segment` spans segments.
    pub(super) fn insert(&mut self, shape: &str, multi_segment: Option<usize>, operation: usize) {
        let mut parameters = 0..0;
        let end = decoded(shape).fold(self, |node, segment| {
            parameters = parameters.end..parameters.end + segment.matches("{}").count();
            if parameters.is_empty() {
                return node.literals.entry(segment.into_owned()).or_default();
            }
            let spans = multi_segment.is_some_and(|position| parameters.contains(&position));
            let templates = if spans { &mut node.spanning } else { &mut node.templates };
            let position = templates.iter().position(|(known, _)| *known == segment).unwrap_or_else(|| {
                let position = templates.partition_point(|(known, _)| known.len() >= segment.len());
                templates.insert(position, (segment.into_owned(), Self::default()));
                position
            });
            &mut templates[position].1
        });
        end.operations.push(operation);
    }

    /// Offers the operations of each matching path to `select`, by precedence. Returns its first choice, with
    /// the path's parameters.
    pub(super) fn find(
        &self,
        segments: &[Cow<'_, str>],
        select: &mut dyn FnMut(&[usize]) -> Option<usize>,
    ) -> Option<(usize, Vec<String>)> {
        let Some((segment, rest)) = segments.split_first() else {
            return Some((select(&self.operations)?, Vec::new()));
        };
        if let Some(found) = self.literals.get(&**segment).and_then(|node| node.find(rest, select)) {
            return Some(found);
        }

        let mut descend = |(template, node): &(String, Self), text: &str, rest: &[Cow<'_, str>]| {
            let mut parameters = capture(template, text)?;
            let (operation, later) = node.find(rest, select)?;
            parameters.extend(later);
            Some((operation, parameters))
        };
        if let Some(found) = self.templates.iter().find_map(|child| descend(child, segment, rest)) {
            return Some(found);
        }

        for child in &self.spanning {
            for count in 1..=segments.len() {
                let (spanned, rest) = segments.split_at(count);
                // Joining the segments for every split would take quadratic time.
                let rest_matches = child.1.find(rest, &mut |indexes| indexes.first().copied()).is_some();
                if rest_matches && let Some(found) = descend(child, &spanned.join("/"), rest) {
                    return Some(found);
                }
            }
        }
        None
    }
}

/// The values of a segment's parameters. None is empty, and the first ones are as long as possible, as with a
/// regular expression.
fn capture(template: &str, segment: &str) -> Option<Vec<String>> {
    if template == "{}" {
        return (!segment.is_empty()).then(|| vec![segment.to_owned()]);
    }
    let (prefix, template) = template.split_once("{}")?;
    let mut literals = template.rsplit("{}");
    let mut rest = segment.strip_prefix(prefix)?.strip_suffix(literals.next()?)?;

    let mut values = Vec::new();
    for literal in literals {
        let (last, _) = rest.char_indices().next_back()?;
        let start = rest[..last].rfind(literal)?;
        values.insert(0, rest[start + literal.len()..].to_owned());
        rest = &rest[..start];
    }
    values.insert(0, rest.to_owned());
    (!rest.is_empty()).then_some(values)
}
