//! Request bodies, and how a `Content-Type` selects one of their media types.

use std::collections::BTreeMap;

use config::yaml::quote;
use serde_json::Value;

use super::{Location, Style, flag};
use crate::{Findings, Located, members};

/// An operation without `requestBody` has no media types.
#[derive(Debug, Default)]
pub struct Body<'d> {
    pub is_required: bool,
    /// By [normalized](Self::normalize) media type or range.
    pub content: BTreeMap<String, Located<'d>>,
}

impl<'d> Body<'d> {
    pub(super) fn read(at: &Located<'d>, findings: &mut Findings) -> Self {
        let mut content = BTreeMap::new();
        let entries = findings.entries(Some(at.child("content", &at.value["content"])));
        let has_entries = !entries.is_empty();
        for (key, at) in entries {
            if Self::is_media_type(key) {
                content.insert(Self::normalize(key), at);
            } else {
                let message = format!(
                    "found {}, expected a media type such as application/json. This key is ignored.",
                    quote(key)
                );
                findings.tolerated(&at.pointer, message);
            }
        }

        // The operation takes a body, and an ignored key must not cause its rejection.
        if has_entries && content.is_empty() {
            content.insert("*/*".to_owned(), at.child("content", &Value::Null));
        }
        Self { is_required: flag(at.get("required"), findings).unwrap_or(false), content }
    }

    /// False for a misplaced key of `content`, such as `examples`.
    pub(crate) fn is_media_type(key: &str) -> bool {
        key.contains('/')
    }

    /// The schema of one of `content`.
    pub fn schema(media_type: &Located<'d>) -> Option<Located<'d>> {
        media_type.get("schema")
    }

    /// The style and `explode` of the form fields that declare one of them.
    pub fn encodings(media_type: &Located<'d>) -> BTreeMap<&'d str, (Style, bool)> {
        let read = |(name, encoding): (&'d str, &Value)| {
            encoding.get("style").or_else(|| encoding.get("explode"))?;
            let style = Style::of(Location::Query, encoding["style"].as_str())?;
            Some((name, (style, encoding["explode"].as_bool().unwrap_or(style == Style::Form(',')))))
        };
        members(&media_type.value["encoding"]).filter_map(read).collect()
    }

    /// `application/json` for `Application/JSON; charset=utf-8`.
    pub fn essence(media_type: &str) -> String {
        media_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// The parameters of a media type or a `Content-Disposition`, without their quotes.
    pub fn parameters(header: &str) -> impl Iterator<Item = (&str, &str)> {
        let mut is_quoted = false;
        let mut is_escaped = false;
        let parts = header.split(move |next: char| {
            is_quoted ^= next == '"' && !is_escaped;
            is_escaped = is_quoted && next == '\\' && !is_escaped;
            next == ';' && !is_quoted
        });
        let pairs = parts.skip(1).filter_map(|part| part.split_once('='));
        pairs.map(|(name, value)| (name.trim(), value.trim().trim_matches('"')))
    }

    /// In lower case, with sorted parameters, and without those that only describe the encoding.
    pub fn normalize(media_type: &str) -> String {
        let parameters = Self::parameters(media_type)
            .map(|(name, value)| format!("; {name}={value}").to_ascii_lowercase());
        let mut parameters: Vec<String> =
            parameters.filter(|it| !it.starts_with("; charset=") && !it.starts_with("; boundary=")).collect();
        parameters.sort();
        Self::essence(media_type) + &parameters.concat()
    }

    /// How closely a declared media type or range matches the one that was sent. Both are normalized. `None`:
    /// it does not match.
    ///
    /// The type counts first, then the parameters that both have, and then whether the request has all
    /// declared parameters.
    pub fn specificity(declared: &str, sent: &str) -> Option<(usize, usize, bool)> {
        let [range, essence] = [declared, sent].map(|it| it.split(';').next().unwrap_or_default());
        let rank = match range.split_once('*') {
            None => (range == essence).then_some(usize::MAX)?,
            Some(("", "/*")) => 0,
            Some((start, end)) => {
                (essence.starts_with(start) && essence.ends_with(end)).then_some(range.len())?
            }
        };
        let mut shared = 0;
        let mut has_all = true;
        for (name, value) in Self::parameters(declared) {
            let mut values = Self::parameters(sent).filter(|it| it.0 == name).map(|it| it.1);
            match (values.next(), values.next()) {
                (None, _) => has_all = false,
                (Some(only), None) if only == value => shared += 1,
                _ => return None,
            }
        }
        Some((rank, shared, has_all))
    }

    pub fn is_json(media_type: &str) -> bool {
        let essence = media_type.split(';').next().unwrap_or_default();
        essence.ends_with("/json") || essence.ends_with("+json")
    }
}
