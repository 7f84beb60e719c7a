//! The settings whose defaults differ on routes that serve an LLM API.

use std::borrow::Cow;
use std::time::Duration;

use config::access::{Access, CredentialLocation};
use config::meter::Api;
use config::route::Route;

use super::endpoint::key_header;

/// A model can think for minutes before its first byte, and between two. The official SDKs wait this long, too.
const TIMEOUT: Duration = Duration::from_secs(600);

/// The route with these defaults filled in. The stored configuration keeps what the operator wrote.
pub fn with_defaults(route: &Route) -> Cow<'_, Route> {
    let Some(api) = route.meter.as_ref().and_then(|meter| meter.api) else { return Cow::Borrowed(route) };
    let mut route = route.clone();
    route.timeout.get_or_insert(TIMEOUT);
    route.stream_idle_timeout.get_or_insert(TIMEOUT);
    if let Access::Token(access) = &mut route.access
        && api == Api::Gemini
        && access.credential_from.is_empty()
    {
        access.credential_from = access.credential_locations();
        let header = CredentialLocation::Header(key_header(api).to_string());
        access.credential_from.extend([header, CredentialLocation::Query("key".to_owned())]);
    }
    Cow::Owned(route)
}
