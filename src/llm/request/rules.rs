//! The rules that `fields.txt` assigns to the fields of a request.

use std::borrow::Cow;
use std::sync::LazyLock;

use config::meter::Api;
use rustc_hash::FxHashMap;
use serde::Deserialize;

use super::object::fold_case;
use crate::fields;

/// Every key and value in the table fits in this many bytes.
const NAME_BYTES_MAX: usize = 128;

/// The part of a request that a field belongs to, at any depth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    Root,
    /// Inside a top-level setting.
    Options,
    /// Inside the prompt.
    Content,
    /// Inside the definition of a tool.
    Tool,
}

const PLACES: [&str; 4] = ["root", "options", "content", "tool"];

/// What a field means for the cost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// It costs at most its size in input tokens. The fields inside it have rules of their own.
    Plain,
    /// The same, for a field that the meter reads by name.
    Read,
    /// It costs at most its size, whatever is inside it, such as the application's own JSON.
    Opaque,
    /// `Opaque`, and only the provider account that has produced it can read it.
    Encrypted,
    /// Its effect cannot be priced.
    Rejected,
    /// It contains [`Place::Content`].
    Content,
    /// It contains [`Place::Tool`].
    Tools,
    /// Each of its values has a rule.
    Choice,
    /// The same, and a value without a rule is rejected.
    PriceChoice,
    /// It adds input that the provider stores.
    Stored,
    /// `Stored`, if the object has no content of its own.
    Id,
    /// It adds a file that the provider fetches. Its size is unknown, unless the object is an image.
    Link,
    /// Encoded media.
    Payload,
    /// The media type of the object's `Payload` or `Link`.
    MediaType,
    /// The object is one image.
    Image,
    /// An embedded file, such as a PDF.
    Document,
    /// The provider may drop part of the prompt, which can therefore exceed the context window.
    Shortened,
    /// `Shortened`, by running the model one more time.
    Compaction,
    /// Text that can be billed as output.
    Prediction,
    /// It names a second model.
    Advisor,
    /// A tool that the client runs, and whose definition the provider adds to the prompt.
    Builtin,
    /// A tool that the provider runs for the price of its tokens.
    Hosted,
    // Hosted tools with a price per call.
    WebSearch,
    FileSearch,
    Maps,
    CodeExecution,
    ImageGeneration,
    // Tokens with a price of their own.
    CacheOneHour,
    CacheTwelveHours,
    AudioInput,
    AudioOutput,
    ImageOutput,
}

type Rules = FxHashMap<Cow<'static, str>, Rule>;

static RULES: LazyLock<[[Rules; PLACES.len()]; Api::WORDS.len()]> = LazyLock::new(|| {
    Api::WORDS.map(|(_, api)| {
        let normalized = |(key, rule): (&'static str, Rule)| (normalize(api, key), rule);
        PLACES.map(|place| fields::entries(api, place).into_iter().map(normalized).collect())
    })
});

/// `None`: the key is unknown.
pub fn of_key(api: Api, place: Place, key: &str) -> Option<Rule> {
    if key.len() > NAME_BYTES_MAX {
        return None;
    }

    let key = normalize(api, key);
    RULES[api as usize][place as usize].get(&*key).copied()
}

/// The rule for one value of a key. All versions of a tool, such as `bash_20250124`, have the same.
pub fn of_value(api: Api, place: Place, key: &str, mut value: &str) -> Option<Rule> {
    while let Some((name, version)) = value.rsplit_once('_')
        && version.bytes().all(|byte| byte.is_ascii_digit())
    {
        value = name;
    }
    of_key(api, place, &[key, value].join("="))
}

/// Some servers ignore the case of keys, and Gemini accepts both snake case and camel case.
fn normalize(api: Api, key: &str) -> Cow<'_, str> {
    let is_kept = |character: char| character != '_' || api != Api::Gemini;
    if key.chars().all(|it| it.is_ascii() && !it.is_ascii_uppercase() && is_kept(it)) {
        return Cow::Borrowed(key);
    }
    fold_case(key).filter(|it| is_kept(*it)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_field_has_two_rules() {
        for (_, api) in Api::WORDS {
            for (place, rules) in PLACES.into_iter().zip(&RULES[api as usize]) {
                assert_eq!(fields::entries::<Rule>(api, place).len(), rules.len(), "{place} of {api:?}");
            }
        }
    }
}
