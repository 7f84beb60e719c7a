//! The cluster overview, alerts, events, request records, routes, tenants, upstream endpoints and API
//! versions.
//!
//! Nodes also exchange several of these types, so their JSON must stay readable by the previous release.

mod alerts;
mod events;
mod nodes;
mod overview;
mod requests;
mod routes;
mod slo;
mod tenants;
mod upstreams;
mod versions;

use serde::Deserialize;
use serde::de::value::StrDeserializer;

pub use self::alerts::*;
pub use self::events::*;
pub use self::nodes::*;
pub use self::overview::*;
pub use self::requests::*;
pub use self::routes::*;
pub use self::slo::*;
pub use self::tenants::*;
pub use self::upstreams::*;
pub use self::versions::*;

/// The unit variant with the serialized name `name`.
fn variant_named<'a, T: Deserialize<'a>>(name: &str) -> Option<T> {
    T::deserialize(StrDeserializer::<serde::de::value::Error>::new(name)).ok()
}
