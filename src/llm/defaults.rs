//! The settings whose defaults differ on routes that serve an LLM API.

use std::borrow::Cow;
use std::time::Duration;

use config::access::{Access, CredentialLocation};
use config::meter::Api;
use config::route::Route;

use super::endpoint::key_header;

/// A model can think for minutes before its first byte, and between two. The official SDKs wait this long,
/// too.
const TIMEOUT: Duration = Duration::from_mins(10);

/// The route with these defaults filled in. The stored configuration keeps what the operator wrote.
pub fn with_defaults(route: &Route) -> Cow<'_, Route> {
    let Some(meter) = route.meter.as_ref().filter(|meter| meter.is_llm()) else {
        return Cow::Borrowed(route);
    };
    let mut route = route.clone();
    route.timeout.get_or_insert(TIMEOUT);
    route.stream_idle_timeout.get_or_insert(TIMEOUT);
    // Unless the operator has chosen the locations, also accept a credential where the APIs' SDKs send it.
    if let Access::Credential(access) = &mut route.access
        && meter.api != [Api::Anthropic]
        && access.credential_from.is_empty()
    {
        let mut locations = access.credential_locations();
        if meter.api.contains(&Api::Gemini) {
            let header = CredentialLocation::Header(key_header(Api::Gemini).to_string());
            locations.extend([header, CredentialLocation::Query("key".to_owned())]);
        }
        if meter.api.iter().any(|api| api.is_openai()) {
            // The Azure client of OpenAI's SDK.
            locations.push(CredentialLocation::Header("api-key".to_owned()));
        }
        access.credential_from = locations.into_iter().map(Into::into).collect();
    }
    Cow::Owned(route)
}
