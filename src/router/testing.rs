//! Fixtures for tests that need a route.

use config::route::Route;

/// A public route that forwards `prefix` to `upstream`, with the default of every other key.
pub fn route(name: &str, prefix: &str, upstream: &str) -> Route {
    let stored = serde_json::json!({
        "name": name,
        "matches": {"path": prefix},
        "upstream": upstream,
        "access": "Public",
    });
    serde_json::from_value(stored).expect("a valid route")
}
