//! Serializes a map as a list of pairs, because JSON object keys must be strings.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub fn serialize<M: IntoIterator<Item: Serialize>, S: Serializer>(
    map: M,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(map)
}

pub fn deserialize<'de, M, D>(deserializer: D) -> Result<M, D::Error>
where
    M: IntoIterator<Item: Deserialize<'de>> + FromIterator<M::Item>,
    D: Deserializer<'de>,
{
    Ok(Vec::<M::Item>::deserialize(deserializer)?.into_iter().collect())
}
