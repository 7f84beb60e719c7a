//! Reads the fields of `application/x-www-form-urlencoded` and `multipart/form-data` bodies.

use std::borrow::Cow;
use std::collections::BTreeMap;

use memchr::memmem;
use message::rejection::InputError;
use percent_encoding::percent_decode;

use super::fields::{Content, Field, split_key, subscripts};
use super::shapes::{Shape, Type};
use crate::{Body, Style};

/// The names in all keys of a form: `items[0][price]` has three.
const NAMES_MAX: usize = 65_536;

/// The fields with a declared style, and whether each is exploded.
pub(super) type Encodings = BTreeMap<String, (Style, bool)>;

pub(super) struct Form<'r, 't> {
    shape: &'r Shape<'r>,
    encodings: &'r Encodings,
    root: Field<'t>,
    names_left: usize,
}

impl<'r, 't> Form<'r, 't> {
    pub fn new(shape: &'r Shape<'r>, encodings: &'r Encodings) -> Self {
        Self { shape, encodings, root: Field::default(), names_left: NAMES_MAX }
    }

    pub fn read_urlencoded(mut self, body: &[u8], is_latin1: bool) -> Result<Field<'t>, InputError> {
        // As a form, it has only undeclared fields. An upstream that ignores `Content-Type` would read JSON
        // that was never validated.
        if body.trim_ascii_start().starts_with(b"{") {
            return Err(InputError::new("", "looks like JSON, but its Content-Type is that of a form"));
        }

        let decode = |bytes: Option<&[u8]>| {
            let spaced = Vec::from_iter(
                bytes.unwrap_or_default().iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }),
            );
            match is_latin1 {
                true => Ok(percent_decode(&spaced).map(char::from).collect()),
                false => String::from_utf8(percent_decode(&spaced).collect())
                    .map_err(|_| InputError::new("", "is not valid UTF-8")),
            }
        };

        for pair in body.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
            let mut halves = pair.splitn(2, |byte| *byte == b'=');
            self.add(&decode(halves.next())?, Content::Text(decode(halves.next())?.into()))?;
        }
        Ok(self.root)
    }

    /// The boundary may occur only as a delimiter, so a more lenient upstream cannot find other parts than
    /// those that were validated.
    pub fn read_multipart(mut self, body: &'t [u8], boundary: &str) -> Result<Field<'t>, InputError> {
        let malformed = || InputError::new("", "is not valid multipart/form-data");
        if boundary.is_empty() {
            return Err(malformed());
        }

        let delimiter = format!("--{boundary}");
        let mut delimiters = memmem::find_iter(body, &delimiter);
        let mut start = delimiters.next().ok_or_else(malformed)? + delimiter.len();
        for end in delimiters {
            let (name, content) = part(&body[start..end]).ok_or_else(malformed)?;
            self.add(&name, content)?;
            start = end + delimiter.len();
        }
        if body[start..].starts_with(b"--") { Ok(self.root) } else { Err(malformed()) }
    }

    fn add(&mut self, key: &str, value: Content<'t>) -> Result<(), InputError> {
        if key.is_empty() {
            return Ok(());
        }

        // Without `explode`, one value holds all items, or all names and values: `a,1,b,2`.
        if let (Some((Style::Form(delimiter), false)), Content::Text(text)) =
            (self.encodings.get(key), &value)
            && self.shape.property(key).is_composite()
            && !text.is_empty()
        {
            let is_array = self.shape.property(key).has(Type::Array);
            let mut items = text.split(*delimiter);
            while let Some(first) = items.next() {
                let (name, item) =
                    if is_array { ("", first) } else { (first, items.next().unwrap_or_default()) };
                self.root.insert([key, name], Content::Text(item.to_owned().into()), &mut self.names_left)?;
            }
            return Ok(());
        }

        // Some servers read `[count]` as `count`, and others as an undeclared field.
        if key.starts_with('[')
            && !self.shape.declares(key)
            && let Some(name) = subscripts(key).next().filter(|name| self.shape.declares(name))
        {
            return Err(InputError::new("", "must not have its name in brackets").within(name));
        }

        let (name, rest) = split_key(self.shape, key);
        // The properties of an exploded object are fields of the form itself.
        let exploded =
            self.encodings.iter().filter(|(_, encoding)| matches!(encoding, (Style::Form(_), true)));
        let parent = exploded
            .map(|(parent, _)| parent.as_str())
            .find(|parent| !self.shape.declares(name) && self.shape.property(parent).declares(name));
        let path = parent.into_iter().chain([name]).chain(subscripts(rest));
        self.root.insert(path, value, &mut self.names_left)
    }
}

/// The name and the content of what stands between two delimiters.
fn part(bytes: &[u8]) -> Option<(String, Content<'_>)> {
    let head_end = memmem::find(bytes, b"\r\n\r\n")?;
    let content = bytes.strip_suffix(b"\r\n")?.get(head_end + 4..).unwrap_or_default();
    let head = String::from_utf8_lossy(&bytes[..head_end]);
    let mut lines = head.split("\r\n");
    let padding = lines.next()?;
    if !padding.trim().is_empty() {
        return None;
    }

    let headers = lines.filter_map(|line| line.split_once(':'));
    let (_, disposition) =
        only(headers.filter(|(name, _)| name.trim().eq_ignore_ascii_case("content-disposition")))?;
    let named = |name: &'static str| {
        Body::parameters(disposition)
            .filter(move |(found, _)| found.trim_end_matches('*').eq_ignore_ascii_case(name))
    };
    let (_, name) = only(named("name")).filter(|(key, _)| !key.ends_with('*'))?;

    let content = match str::from_utf8(content) {
        Ok(text) if named("filename").all(|(_, file)| file.is_empty()) => Content::Text(Cow::Borrowed(text)),
        _ => Content::File(content),
    };
    Some((name.to_owned(), content))
}

/// The item of an iterator that has exactly one.
pub(super) fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    let first = items.next()?;
    if items.next().is_some() { None } else { Some(first) }
}
