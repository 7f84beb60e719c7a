//! Conditions on claims that miss the callers whom they are meant to admit or to block.

use crate::access::IdentityPart;
use crate::configuration::GatewayConfiguration;
use crate::findings::{Findings, ValuePath};
use crate::route::Route;

const NO_CLAIMS: &str = "API keys, passwords and client certificates have no claims";

pub(super) fn check(configuration: &GatewayConfiguration, findings: &mut Findings<'_>) {
    let routes = ValuePath::section("routes");
    for (index, route) in configuration.routes.iter().enumerate() {
        check_route(route, &routes.index(index), findings);
    }
}

fn check_route(route: &Route, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let Some(access) = route.access.credentials() else { return };
    let has_other_credentials = access.api_keys || access.client_certificates || access.basic_auth.is_some();

    // A match leaves the callers without claims to other routes, which is deliberate if it accepts tokens
    // too.
    for (section, claims, locks_out) in [
        ("access", &access.claims, has_other_credentials),
        ("match", &route.matches.claims, access.issuers.is_empty()),
    ] {
        for (name, values) in claims {
            let (sentence, rule) = if locks_out {
                let rule = rule_without_token(name, values, !access.issuers.is_empty());
                (format!("{NO_CLAIMS}, so their callers never meet this condition."), rule)
            } else if let Some(value) = values.iter().find(|value| pattern(name, value).is_some()) {
                (
                    format!("{value:?} is compared literally, and matches only itself."),
                    Some(rule(name, values)),
                )
            } else {
                continue;
            };

            // The callers that a blocking route misses get the next route.
            let fails_open = section == "match" && route.is_blocking();
            let help = match rule {
                Some(rule) if fails_open => {
                    let negated = format!("!({rule})");
                    let rule = format!("require: {{{}: {negated:?}}}", rule_name(name));
                    format!("remove this route, and give the routes that it should block `{rule}`")
                }
                Some(rule) => format!("give the route `require: {{{}: {rule:?}}}` instead", rule_name(name)),
                None => "use `access.scopes`, or `require` with `caller.plan` or `caller.tenant`".to_owned(),
            };
            if fails_open {
                findings.unsafe_setting(&path.key(section).key("claims").key(name), sentence, &help);
            } else {
                findings.warning(&path.key(section).key("claims").key(name), sentence, &help);
            }
        }
    }

    for (header, part) in &access.identity_headers {
        if access.issuers.is_empty() && matches!(part, IdentityPart::Claim(_)) {
            let sentence = format!("{NO_CLAIMS}, so this header is never sent.");
            let help = "to send the tenant's plan, add `values: {plan: 'caller.?plan'}`, and set a request \
                        header to {template: \"{plan}\"}";
            findings.warning(&path.key("access").key("identity_headers").key(header), sentence, help);
        }
    }
}

/// `None` if no caller has anything like the claim.
fn rule_without_token(name: &str, values: &[String], accepts_tokens: bool) -> Option<String> {
    let field = match name {
        "plan" => "caller.plan",
        "tenant" => "caller.tenant",
        _ if accepts_tokens => return Some(format!("!has(caller.issuer) || {}", rule(name, values))),
        "sub" | "client" | "client_id" => "caller.client",
        _ => return None,
    };
    Some(any_of(field, values))
}

fn rule(name: &str, values: &[String]) -> String {
    let is_identifier = name.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
    let claim = if is_identifier {
        format!("caller.claims.{name}")
    } else {
        format!("caller.claims[{}]", literal(name))
    };

    let is_usually_a_list = ["roles", "groups", "permissions"].into_iter().any(|it| name.ends_with(it));
    if is_usually_a_list {
        return format!("{claim}.exists(item, {})", any_of("item", values));
    }
    any_of(&claim, values)
}

fn any_of(subject: &str, values: &[String]) -> String {
    let condition = |value: &String| match pattern(subject, value) {
        Some(condition) => condition,
        None if matches!(value.as_str(), "true" | "false") => format!("{subject} == {value}"),
        None => format!("{subject} == {}", literal(value)),
    };
    values.iter().map(condition).collect::<Vec<_>>().join(" || ")
}

/// The condition on `subject` that `value` stands for in other gateways. `None` for an ordinary string, and
/// for a lone `*`, which has its own warning.
fn pattern(subject: &str, value: &str) -> Option<String> {
    if let Some(regex) = value.strip_prefix('~') {
        return Some(format!("{subject}.matches({})", literal(regex.trim_start())));
    }
    if value.starts_with('^') || value.starts_with(".*") || value.starts_with(".+") {
        let regex = format!("^(?:{})$", value.trim_start_matches('^').trim_end_matches('$'));
        return Some(format!("{subject}.matches({})", literal(&regex)));
    }

    if let Some((before, rest)) = value.split_once('{')
        && let Some((name, after)) = rest.split_once('}')
        && !name.is_empty()
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
    {
        let mut terms = vec![literal(before), format!("request.params.{name}"), literal(after)];
        terms.retain(|term| term != "''");
        return Some(format!("{subject} == {}", terms.join(" + ")));
    }

    let pieces: Vec<&str> = value.split('*').collect();
    match pieces[..] {
        [_] | ["", ""] => None,
        ["", suffix] => Some(format!("{subject}.endsWith({})", literal(suffix))),
        [prefix, ""] => Some(format!("{subject}.startsWith({})", literal(prefix))),
        _ => {
            let escaped: Vec<String> = pieces.iter().copied().map(regex::escape).collect();
            Some(format!("{subject}.matches({})", literal(&format!("^{}$", escaped.join(".*")))))
        }
    }
}

fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\\', "\\\\").replace('\'', "\\'"))
}

/// `roles` for `https://id.example/roles`.
fn rule_name(claim: &str) -> &str {
    let mut words = claim.rsplit(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.find(|word| !word.is_empty()).unwrap_or("claim")
}
