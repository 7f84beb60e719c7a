//! W3C Trace Context: the trace that a request belongs to. Pure.
//!
//! A valid context is forwarded unchanged, and an invalid one is dropped. An oversized `tracestate` loses
//! whole entries. If the gateway records spans, its span becomes the parent.

use http::header::{HeaderMap, HeaderName, HeaderValue};

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
/// The length of `version-traceid-parentid-flags` in version 00. Later versions may be longer.
const PARENT_BYTES: usize = 55;
const SAMPLED: u8 = 1;
/// `random-trace-id`, from Level 2 of the recommendation.
const RANDOM: u8 = 2;
/// For all `tracestate` headers together.
const STATE_BYTES_MAX: usize = 512;
const STATE_MEMBERS_MAX: usize = 32;
/// Longer entries are the first to be removed from an oversized `tracestate`.
const LONG_MEMBER_BYTES: usize = 128;

/// The position of a request in a trace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Context {
    /// Not 0.
    pub trace: u128,
    /// The sender's span. Not 0.
    pub parent: u64,
    /// Whether the sender records it.
    pub is_sampled: bool,
    /// Whether the last 7 bytes of `trace` are random.
    pub is_random: bool,
}

/// Replaces the request's context.
pub fn set(headers: &mut HeaderMap, Context { trace, parent, is_sampled, is_random }: Context) {
    let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
    put(&mut text[3..35], trace);
    put(&mut text[36..52], parent.into());
    text[PARENT_BYTES - 1] += u8::from(is_sampled) * SAMPLED + u8::from(is_random) * RANDOM;
    headers.insert(TRACEPARENT, HeaderValue::from_bytes(&text).expect("digits and dashes are a value"));
}

/// Writes hexadecimal digits. It runs for every traced request, and `format!` takes several times as long.
fn put(digits: &mut [u8], mut number: u128) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(number & 15) as usize];
        number >>= 4;
    }
}

/// The request's context. `None`: it is missing or invalid.
pub fn context(headers: &HeaderMap) -> Option<Context> {
    if !is_present(headers) {
        return None;
    }
    let mut parents = headers.get_all(TRACEPARENT).iter();
    match (parents.next(), parents.next()) {
        (Some(one), None) => parse(one.as_bytes()),
        _ => None,
    }
}

/// Drops an invalid context. A `tracestate` needs a valid `traceparent`.
pub fn drop_invalid(headers: &mut HeaderMap) {
    if !is_present(headers) {
        return;
    }
    if context(headers).is_none() {
        headers.remove(TRACEPARENT);
        headers.remove(TRACESTATE);
        return;
    }

    // An oversized `tracestate` is truncated, and an invalid one is removed.
    let members = state_members(headers);
    if members.as_deref().is_some_and(fits) {
        return;
    }
    match members.and_then(truncate) {
        Some(state) => headers.insert(TRACESTATE, state),
        None => headers.remove(TRACESTATE),
    };
}

/// Comparing the few names of a request is cheaper than hashing these two.
fn is_present(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| name == TRACEPARENT || name == TRACESTATE)
}

/// Parses a `traceparent`. Versions after 00 may append more parts, which are ignored.
fn parse(text: &[u8]) -> Option<Context> {
    let (known, rest) = text.split_at_checked(PARENT_BYTES)?;
    let known = std::str::from_utf8(known).ok()?;
    let [version, trace, parent, flags] = parts(known)?;

    let is_valid_for_version = match version {
        "00" => rest.is_empty(),
        "ff" => false,
        _ => rest.first().is_none_or(|byte| *byte == b'-'),
    };
    let hexadecimal = |part: &str| part.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'));
    if !is_valid_for_version || ![version, trace, parent, flags].into_iter().all(hexadecimal) {
        return None;
    }

    let trace = u128::from_str_radix(trace, 16).ok()?;
    let parent = u64::from_str_radix(parent, 16).ok()?;
    if trace == 0 || parent == 0 {
        return None;
    }

    let flags = u8::from_str_radix(flags, 16).ok()?;
    let is_sampled = flags & SAMPLED != 0;
    let is_random = flags & RANDOM != 0;
    Some(Context { trace, parent, is_sampled, is_random })
}

/// Version, trace id, parent id and flags, each with the right length.
fn parts(known: &str) -> Option<[&str; 4]> {
    let mut parts = known.split('-');
    let all = [parts.next()?, parts.next()?, parts.next()?, parts.next()?];
    let lengths = all.map(str::len);
    (parts.next().is_none() && lengths == [2, 32, 16, 2]).then_some(all)
}

/// The entries of all `tracestate` headers, up to one more than the maximum. `None`: one of them is invalid.
fn state_members(headers: &HeaderMap) -> Option<Vec<&str>> {
    let mut members = Vec::new();
    for field in headers.get_all(TRACESTATE) {
        let listed = field.to_str().ok()?.split(',').map(str::trim).filter(|member| !member.is_empty());
        members.extend(listed.take(STATE_MEMBERS_MAX + 1 - members.len()));
    }
    members.iter().all(|member| is_member(member)).then_some(members)
}

fn fits(members: &[&str]) -> bool {
    let commas = members.len().saturating_sub(1);
    let bytes: usize = members.iter().map(|member| member.len()).sum();
    members.len() <= STATE_MEMBERS_MAX && bytes + commas <= STATE_BYTES_MAX
}

/// Removes long entries first, and then entries from the end (section 3.3.1.5). `None`: no entry is left.
fn truncate(mut members: Vec<&str>) -> Option<HeaderValue> {
    members.truncate(STATE_MEMBERS_MAX);
    while !fits(&members) {
        let long = members.iter().rposition(|member| member.len() > LONG_MEMBER_BYTES);
        members.remove(long.unwrap_or(members.len() - 1));
    }
    HeaderValue::try_from(members.join(",")).ok().filter(|state| !state.is_empty())
}

fn is_member(member: &str) -> bool {
    let in_key = |b: u8| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-' | b'*' | b'/' | b'@');
    let in_value = |b: u8| matches!(b, b' '..=b'~') && b != b'=';
    member.split_once('=').is_some_and(|(key, value)| {
        (1..=256).contains(&key.len())
            && key.bytes().all(in_key)
            && (1..=256).contains(&value.len())
            && value.bytes().all(in_value)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "00-0c5e77a1d2b34f60918a2b3c4d5e6f7c-b1e2d3c4f5a69781-01";

    fn passed(fields: &[(&'static str, String)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in fields {
            headers.append(*name, HeaderValue::try_from(value).expect("a value"));
        }
        drop_invalid(&mut headers);
        headers
    }

    #[test]
    fn a_context_round_trips() {
        for (text, is_sampled) in [(GOOD, true), (&GOOD.replace("-01", "-00"), false)] {
            let mut headers = HeaderMap::new();
            let written = Context {
                trace: 0x0c5e_77a1_d2b3_4f60_918a_2b3c_4d5e_6f7c,
                parent: 0xb1e2_d3c4_f5a6_9781,
                is_sampled,
                is_random: false,
            };
            set(&mut headers, written);
            assert_eq!((headers[TRACEPARENT].to_str().ok(), context(&headers)), (Some(text), Some(written)));
        }
    }

    #[test]
    fn a_valid_context_is_forwarded_unchanged() {
        for parent in [GOOD, &GOOD.replacen("00", "cc", 1), &format!("{}-more", GOOD.replacen("00", "01", 1))]
        {
            let state = "a=1, b@c=2,,d/e= x".to_owned();
            let headers = passed(&[("traceparent", parent.to_owned()), ("tracestate", state.clone())]);
            assert_eq!(
                (&headers["traceparent"], &headers["tracestate"]),
                (&parent.parse().expect("a value"), &state.parse().expect("a value"))
            );
            let expected = Context {
                trace: 0x0c5e_77a1_d2b3_4f60_918a_2b3c_4d5e_6f7c,
                parent: 0xb1e2_d3c4_f5a6_9781,
                is_sampled: true,
                is_random: false,
            };
            assert_eq!(context(&headers), Some(expected));
        }
    }

    #[test]
    fn a_context_that_is_set_is_the_one_that_is_read() {
        for (flags, is_sampled) in [("00", false), ("01", true), ("02", false), ("ff", true)] {
            let mut headers = passed(&[("traceparent", format!("{}{flags}", &GOOD[..53]))]);
            let found = context(&headers).expect("valid");
            assert_eq!(found.is_sampled, is_sampled, "{flags}");
            let own = Context { parent: 7, ..found };
            set(&mut headers, own);
            assert_eq!(context(&headers), Some(own));
        }
    }

    #[test]
    fn an_invalid_context_is_dropped_with_its_state() {
        let zeros = |at: std::ops::Range<usize>| {
            let mut text = GOOD.to_owned();
            text.replace_range(at.clone(), &"0".repeat(at.len()));
            text
        };
        for bad in [
            String::new(),
            GOOD.to_uppercase(),
            GOOD.replacen("00", "ff", 1),
            format!("{GOOD}-more"),
            format!("{}.more", GOOD.replacen("00", "01", 1)),
            GOOD[..54].to_owned(),
            GOOD.replace('-', "_"),
            zeros(3..35),
            zeros(36..52),
        ] {
            let headers = passed(&[("traceparent", bad.clone()), ("tracestate", "a=1".to_owned())]);
            assert!(headers.is_empty(), "{bad}: {headers:?}");
        }
        // and two `traceparent` headers are invalid
        let headers = passed(&[("traceparent", GOOD.to_owned()), ("traceparent", GOOD.to_owned())]);
        assert!(headers.is_empty(), "{headers:?}");
    }

    #[test]
    fn an_oversized_state_loses_long_entries_first_and_then_the_last_ones() {
        let many = |count: usize, bytes: usize| {
            (0..count).map(|it| format!("k{it:02}={}", "v".repeat(bytes))).collect::<Vec<_>>().join(",")
        };
        let long = "x".repeat(256);
        for (state, kept) in [
            (many(40, 1), many(32, 1)),
            (many(6, 95), many(5, 95)),
            (format!("a={long},b={long},c=d"), format!("a={long},c=d")),
        ] {
            let headers = passed(&[("traceparent", GOOD.to_owned()), ("tracestate", state)]);
            assert_eq!(headers["tracestate"], kept.as_str());
        }
    }

    #[test]
    fn the_random_flag_is_kept_and_unknown_flags_are_cleared() {
        let mut headers = passed(&[("traceparent", format!("{}ff", &GOOD[..53]))]);
        let found = context(&headers).expect("valid");
        set(&mut headers, found);
        assert_eq!(headers[TRACEPARENT], format!("{}03", &GOOD[..53]).as_str());
    }

    #[test]
    fn an_invalid_state_is_dropped() {
        let many = |count: usize| (0..count).map(|it| format!("k{it}=v")).collect::<Vec<_>>().join(",");
        for (state, passes) in [
            (many(32), true),
            (format!("a={}", "x".repeat(256)), true),
            (format!("a={}", "x".repeat(257)), false),
            ("a".to_owned(), false),
            ("A=1".to_owned(), false),
            ("a==1".to_owned(), false),
        ] {
            let headers = passed(&[("traceparent", GOOD.to_owned()), ("tracestate", state.clone())]);
            assert_eq!(headers.contains_key("tracestate"), passes, "{state}");
            assert_eq!(headers["traceparent"], GOOD);
        }
    }
}
