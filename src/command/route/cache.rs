//! Describes what the matching route's `cache` does with a request.

use config::cache::Sharing;
use config::route::Route;
use config::units::show_duration;
use http::{Method, header};
use message::cache_bypass::Bypass;
use message::received::Received;

/// One sentence per line. Empty if the route has no `cache`.
pub(super) fn describe(route: &Route, received: &Received) -> Vec<String> {
    let Some(cache) = &route.cache else { return Vec::new() };
    if let Some(bypass) = Bypass::of(route, received.method(), received.headers()) {
        return vec![format!("bypassed, because {}", bypass.reason())];
    }

    let Some(added_vary) = route.added_vary() else {
        return vec!["no response is stored, because the route adds `*` or a template to `Vary`".to_owned()];
    };

    let audience = match cache.sharing() {
        Sharing::Caller => "one caller with the same headers, or all anonymous callers if it is `public`",
        Sharing::Tenant => "all callers of a tenant",
        Sharing::All => "every caller that the route admits",
    };
    let mut lines = vec![format!("a response serves {audience}")];

    let mut parts: Vec<String> = cache.claims().map(|name| format!("the claim {name}")).collect();
    parts.extend(route.cache_key_headers().iter().map(|name| format!("the header {name}")));
    parts.extend(added_vary.iter().map(|name| format!("the header {name} of the route's `Vary`")));
    parts.extend(cache.values().map(|name| format!("the value {name}")));
    if !parts.is_empty() {
        lines.push(format!("the key also has {}", parts.join(", ")));
    }

    lines.push(match cache.keep_for {
        _ if received.method() == Method::POST => {
            "a response to POST is stored only if it states a lifetime".to_owned()
        }
        Some(keep_for) => {
            format!("a response that states no lifetime is kept for {}", show_duration(keep_for))
        }
        None => "a response that states no lifetime is not stored, because there is no `keep_for`".to_owned(),
    });
    lines.push("a response with `no-store`, `Vary: *` or `Set-Cookie` is not stored".to_owned());

    if forwards_unverified_authorization(route, received) && cache.headers().all(|it| it != "authorization") {
        lines.push(
            "only a `public` response is stored, because the route does not verify `Authorization`"
                .to_owned(),
        );
    }
    lines
}

fn forwards_unverified_authorization(route: &Route, received: &Received) -> bool {
    let edits = &route.headers.request;
    let passes_through = received.headers().contains_key(header::AUTHORIZATION)
        && route.access.credentials().is_none()
        && edits.remove.iter().all(|name| name != "authorization");
    route.forward_auth.is_none() && (passes_through || edits.set.contains_key("authorization"))
}
