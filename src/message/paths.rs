//! Rewrites request paths for routes. The result is always unambiguous. Pure.

use std::borrow::Cow;
use std::cell::LazyCell;

use config::action::NewPath;
use config::path::Path;
use config::path_normalization;
use config::route::Route;
use config::template::Part;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, percent_encode_byte, utf8_percent_encode};

use super::captures::{self, Captures, IN_PATH, IN_VALUE};
use crate::rejection::Rejection;

/// The ASCII characters that are not allowed in a path or query. `%` is kept, so that nothing is encoded
/// twice.
const ESCAPES: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'<')
    .add(b'>')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// The new path for a request, without a query.
///
/// It begins with exactly one `/` and is percent-encoded, so it can neither break a `Location` header or a
/// request line, nor name another host.
///
/// - `matched`: the route's path. `path`: the request's path as it was sent.
pub fn rewrite(new: &NewPath, matched: &Path, path: &str) -> String {
    match (new, matched) {
        (NewPath::Prefix(new), Path::Prefix(old)) => {
            rooted(&format!("{}{}", new.trim_end_matches('/'), after_prefix(old, path)))
        }
        (NewPath::Template(new), _) => rooted(&fill_path(new.path(), matched, path)),
        (NewPath::Path(new) | NewPath::Prefix(new), _) => rooted(new),
    }
}

/// The new path and query for a request. The request's `query` follows the template's.
///
/// # Errors
/// [`Rejection::Malformed`] if captures form a dot segment, as `/img..` does for `/img(?<rest>.*)` and
/// `/static/{rest}`.
pub fn rewrite_target(
    new: &NewPath,
    matched: &Path,
    path: &str,
    query: Option<&str>,
) -> Result<String, Rejection> {
    let mut target = rewrite(new, matched, path);
    let mut query = query.map(Cow::Borrowed);

    if let NewPath::Template(template) = new {
        path_normalization::read(&target)
            .map_err(|_| Rejection::Malformed { why: "the path is not valid after the route's rewrite" })?;
        if !template.query().is_empty() {
            let own = fill_query(template.query(), matched, path);
            query = Some(append_query(own, &query.unwrap_or_default()).into());
        }
    }

    if let Some(query) = query {
        target.push('?');
        target.push_str(&query);
    }
    Ok(target)
}

/// Appends the client's query, `sent`, to the template's query, `own`.
///
/// Parameters that the template sets are left out. Many services read the last value, so
/// `/pages/home?page=admin` would get past a route that protects `/pages/admin`.
fn append_query(mut own: String, sent: &str) -> String {
    let names: Vec<String> = own.split('&').map(parsed_name).collect();
    // `id[]` replaces `id`, and the other way round.
    let is_within = |inner: &str, outer: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('[') || outer.ends_with(']'))
    };
    let overrides = |parameter: &str| {
        let name = parsed_name(parameter);
        names.iter().any(|it| is_within(&name, it) || is_within(it, &name))
    };

    for parameter in sent.split('&').filter(|it| !it.is_empty() && !overrides(it)) {
        own.push('&');
        // Some services also split at `;`.
        if parameter.split(';').any(overrides) {
            own.push_str(&parameter.replace(';', "%3B"));
        } else {
            own.push_str(parameter);
        }
    }
    own
}

/// The name of a query parameter as PHP reads it: `user.id`, `+user_id` and `user_id%00` are all `user_id`.
pub(crate) fn parsed_name(parameter: &str) -> String {
    let name = parameter.split('=').next().unwrap_or_default().replace('+', " ");
    let name = percent_decode_str(&name).decode_utf8_lossy();
    let name = name.split('\0').next().unwrap_or_default().trim_start_matches(' ');
    let is_array = name.contains(']');
    name.replace(|c: char| c == ' ' || c == '.' || (c == '[' && !is_array), "_")
}

/// The part of `path` after a prefix that it matches: empty, or beginning with `/`. Counts segments, because
/// the path may be encoded differently from the prefix.
pub fn after_prefix<'p>(prefix: &str, path: &'p str) -> &'p str {
    let segments = prefix.split('/').filter(|segment| !segment.is_empty()).count();
    path.match_indices('/').nth(segments).map_or("", |(at, _)| &path[at..])
}

/// The path itself, made safe in the same way as by [`rewrite`].
pub fn rooted(path: &str) -> String {
    let mut out = String::with_capacity(path.len() + 1);
    out.push('/');
    encode(path.trim_start_matches('/'), &mut out);
    out
}

/// Normalizes the percent-encoding of a path as RFC 3986 section 6.2.2 does: `/%61/%c3%a9` becomes
/// `/a/%C3%A9`. A reserved character such as `%40` stays encoded, so an ordinary URL keeps its signature.
pub fn normalize_encoding(path: &str) -> String {
    let mut pieces = path.split('%');
    let mut out = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let code = piece.get(..2).filter(|code| code.bytes().all(|byte| byte.is_ascii_hexdigit()));
        match code.and_then(|code| u8::from_str_radix(code, 16).ok()) {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => out.push(byte.into()),
            Some(byte) => out.push_str(percent_encode_byte(byte)),
            None => out.push('%'),
        }
        out.push_str(&piece[code.map_or(0, str::len)..]);
    }
    out
}

/// Removes the parameters of each segment, such as `;v=1`.
pub fn without_parameters(path: &str) -> String {
    let names = path.split('/').map(|segment| segment.split_once(';').map_or(segment, |(name, _)| name));
    names.collect::<Vec<_>>().join("/")
}

/// Appends a query to a path, made safe by [`encode`].
pub fn with_query(mut path: String, query: Option<&str>) -> String {
    if let Some(query) = query {
        path.push('?');
        encode(query, &mut path);
    }
    path
}

/// Appends `text`, and percent-encodes characters that are not allowed in a path or query (RFC 3986 sections
/// 3.3 and 3.4). Existing encoding is kept.
pub fn encode(text: &str, out: &mut String) {
    out.extend(utf8_percent_encode(text, ESCAPES));
}

/// Fills the placeholders of a path template with the captures from the request's `path`.
///
/// Whole segments that stay whole segments, as in `/users/{id}`, are copied as they were sent, and so is the
/// rest of the path that an expression captures. All other captures, as in `/user-{id}`, come from the
/// normalized path.
fn fill_path(parts: &[Part], matched: &Path, path: &str) -> String {
    let as_sent = matches!(matched, Path::Template(_)).then(|| Captures::of(matched, path));
    let normalized = LazyCell::new(|| normalize(path));
    let captured = LazyCell::new(|| Captures::of(matched, &normalized));
    let starts_segment = |part: &Part| matches!(part, Part::Literal(text) if text.starts_with('/'));

    let mut out = String::new();
    for (index, part) in parts.iter().enumerate() {
        let name = match part {
            Part::Literal(text) => {
                out.push_str(text);
                continue;
            }
            Part::Placeholder { name, .. } => name,
        };

        if index + 1 == parts.len()
            && matches!(matched, Path::Regex(_))
            && path.contains(['%', ';'])
            && let Some(rest) = rest_as_sent(matched, name, path, captured.get(name))
        {
            out.push_str(rest);
            break;
        }

        let is_whole_segment = || out.ends_with('/') && parts.get(index + 1).is_none_or(starts_segment);
        match &as_sent {
            Some(as_sent) if is_whole_segment() => out.push_str(as_sent.get(name)),
            _ => captures::encode(captured.get(name), IN_PATH, &mut out),
        }
    }
    out
}

/// The end of `path` that the group `name` captures, if it is only another spelling of `captured`, the
/// capture from the normalized path.
fn rest_as_sent<'p>(matched: &Path, name: &str, path: &'p str, captured: &str) -> Option<&'p str> {
    let start = path.strip_suffix(Captures::of(matched, path).get(name))?.len();
    let rest = &path[start..];

    // A leading parameter belongs to the segment that the rewrite replaces.
    let is_same = !rest.starts_with(';') && normalize(&format!("/{rest}"))[1..] == *captured;
    is_same.then_some(rest)
}

fn fill_query(parts: &[Part], matched: &Path, path: &str) -> String {
    let normalized = normalize(path);
    let captured = Captures::of(matched, &normalized);
    let mut out = String::new();
    for part in parts {
        match part {
            Part::Literal(text) => encode(text, &mut out),
            Part::Placeholder { name, .. } => captures::encode(captured.get(name), IN_VALUE, &mut out),
        }
    }
    out
}

fn normalize(path: &str) -> Cow<'_, str> {
    match path_normalization::read(path) {
        Ok(Some(changed)) => changed.normalized.into(),
        Ok(None) | Err(_) => path.into(),
    }
}

/// The path that `route` forwards, after `strip_prefix` or `rewrite`.
pub fn for_upstream(route: &Route, path: &str) -> String {
    if let Some(new) = route.rewrite.as_ref().and_then(|rewrite| rewrite.path.as_ref()) {
        return rewrite(new, &route.matches.path, path);
    }

    match route.prefix_to_strip() {
        None | Some("/") => path.to_owned(),
        Some(prefix) => after_prefix(prefix, path).to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use config::path::{PathPattern, Template};
    use config::template::TargetTemplate;

    use super::*;

    /// `None`: the request is rejected.
    fn target(matched: &str, template: &str, request: &str) -> Option<String> {
        let regex = |_| Path::Regex(PathPattern::parse(matched).expect("a regex"));
        let matched = Template::parse(matched).map_or_else(regex, Path::Template);
        let new = NewPath::Template(TargetTemplate::parse(template).expect("a template"));
        let uri: http::Uri = request.parse().expect("a target");
        rewrite_target(&new, &matched, uri.path(), uri.query()).ok()
    }

    #[test]
    fn captures_are_encoded_for_their_position() {
        for (matched, template, request, expected) in [
            ("/i/(?<id>.+)", "/item-{id}.php", "/%69/a%3Fb%23%20%c3%a9", "/item-a%3Fb%23%20%C3%A9.php"),
            ("/i/(?<id>.+)", "/{id}", "/i/a%2Fb/%252e%252e/5%25", "/a%2Fb/%252e%252e/5%25"),
            ("/i/(?<id>.+)", "/{id}2e", "/i/%25", "/%252e"),
            ("/i/{id}", "/item?id={id}", "/i/1&admin=1+%23", "/item?id=1%26admin%3D1%2B%23"),
            ("/i/{id}", "/{id}.json", "/i/key.pem;", "/key.pem.json"),
            ("/api(?<rest>/.*)?", "/{rest}", "/api/a", "/a"),
            ("/api(?<rest>/.*)?", "/v2{rest}", "/api", "/v2"),
        ] {
            assert_eq!(target(matched, template, request).as_deref(), Some(expected), "{request}");
        }
    }

    #[test]
    fn an_expression_passes_on_the_rest_of_the_path_as_it_was_sent() {
        for rest in ["a%40b/%7eann", "cart;jsessionid=1/x", "a%2fb%2Bc+d", "a//b%3Bc", "%c3%a9"] {
            let rewritten = target("/api(/|$)(?<rest>.*)", "/{rest}", &format!("/api/{rest}"));
            assert_eq!(rewritten, Some(format!("/{rest}")));
        }
        assert_eq!(target("/i/(?<id>[0-9]+)", "/{id}", "/i/7;x").as_deref(), Some("/7"));
        assert_eq!(target("/i(?<rest>.*)", "/j{rest}", "/i;x/a").as_deref(), Some("/j/a"));
    }

    #[test]
    fn captures_cannot_form_a_dot_segment() {
        for request in ["/img../key", "/img..", "/img.", "/img..%2Fkey", "/img..;/key", "/img..%3B/key"] {
            assert_eq!(target("/img(?<rest>.*)", "/static/{rest}", request), None, "{request}");
        }
        assert_eq!(target("/(?<a>.*)-(?<b>.*)", "/static/{a}.{b}/x", "/.-"), None);
    }

    #[test]
    fn the_query_of_the_request_is_appended_but_cannot_override_the_template() {
        for (query, expected) in [("", ""), ("?", ""), ("?a=%20&b", "&a=%20&b"), ("?%69d=8&a=1&id", "&a=1")] {
            assert_eq!(
                target("/i/{id}", "/?id={id}", &format!("/i/7{query}")),
                Some(format!("/?id=7{expected}"))
            );
        }
    }

    #[test]
    fn another_spelling_of_a_parameter_cannot_override_the_template() {
        for sent in ["a.b=2", "a+b=2", "a%5Bb=2", "+a_b=2", "a_b%00c=2", "a_b[]=2", "f=2", "f[x]y=2"] {
            assert_eq!(append_query("a_b=1&f[x]=1".into(), sent), "a_b=1&f[x]=1", "{sent}");
        }
        assert_eq!(append_query("f[x]=1".into(), "f[y]=2&fx=a;b"), "f[x]=1&f[y]=2&fx=a;b");
        assert_eq!(append_query("id=1".into(), "a=1;id=2"), "id=1&a=1%3Bid=2");
    }

    #[test]
    fn exactly_the_characters_of_rfc_3986_are_left_unescaped() {
        for byte in 0..=127 {
            let text = char::from(byte).to_string();
            let is_allowed = byte.is_ascii_alphanumeric() || b"-._~!$&'()*+,;=:@/%?".contains(&byte);
            let mut encoded = String::new();
            encode(&text, &mut encoded);
            assert_eq!(encoded, if is_allowed { text } else { format!("%{byte:02X}") });
        }
    }
    #[test]
    fn a_prefix_is_replaced_at_a_segment() {
        let cases = [
            ("/old", "/new", "/old/a/b", "/new/a/b"),
            ("/old", "/new", "/old", "/new"),
            ("/old", "/new", "/old/", "/new/"),
            ("/old", "/", "/old/a", "/a"),
            ("/old", "/", "/old", "/"),
            ("/", "/new", "/a", "/new/a"),
            ("/", "/", "/a", "/a"),
            ("/o/d", "/new", "/%6f;x/d/a%2fb", "/new/a%2fb"),
        ];
        for (old, new, path, expected) in cases {
            let found = rewrite(&NewPath::Prefix(new.into()), &Path::Prefix(old.into()), path);
            assert_eq!(found, expected, "{old} {new} {path}");
        }
    }

    #[test]
    fn a_template_is_filled_with_what_another_captures() {
        let old = |text| Path::Template(Template::parse(text).expect("a template"));
        let new = |text| NewPath::Template(TargetTemplate::parse(text).expect("a template"));
        let users = "/users/{user}/orders/{order}";
        let path = "/users/%C3%A4/orders/7;x=1";
        assert_eq!(rewrite(&new("/u/{user}"), &old(users), path), "/u/%C3%A4");
        assert_eq!(rewrite(&new("/{order}/of/{user}"), &old(users), path), "/7;x=1/of/%C3%A4");
        assert_eq!(rewrite(&new("/f/{rest*}"), &old("/files/{rest*}"), "/files/a/b/"), "/f/a/b/");
        assert_eq!(rewrite(&new("/u/{user}/"), &old("/u/{user}"), "/u/ann"), "/u/ann/");
        assert_eq!(rewrite(&new("/u/{user}"), &old("/u/{user}/"), "/u/ann/"), "/u/ann");
    }

    #[test]
    fn the_result_is_unambiguous_for_any_path() {
        // given paths, most of which validation would reject
        let nasty = [
            "//evil",
            "///evil",
            "/\\evil",
            "\\\\evil",
            "/a\r\nx: y",
            "/a\"<>`{}|^",
            "/ä",
            "",
            "/\0",
            "/a b#c",
        ];

        for path in nasty {
            let news = [
                NewPath::Path("//evil".into()),
                NewPath::Prefix("/".into()),
                NewPath::Prefix("//evil".into()),
            ];
            let all =
                news.iter().map(|new| rewrite(new, &Path::Prefix("/".into()), path)).chain([rooted(path)]);
            for found in all {
                // then each begins with exactly one slash, and is plain ASCII
                assert!(found.starts_with('/') && !found.starts_with("//"), "{path:?} became {found:?}");
                let plain = |b: u8| b.is_ascii_graphic() && !b"\"<>\\^`{|}#".contains(&b);
                assert!(found.bytes().all(plain), "{path:?} became {found:?}");
            }
        }

        assert_eq!(rooted("/a%2fb%0d"), "/a%2fb%0d");
    }
}
