//! The rules that `fields.txt` assigns to the fields of a response.
//!
//! The place `response` has the fields of a complete response, which the events of some APIs wrap in one more
//! object. The place `event` has the other fields of events. `*` stands for each element of an array.

use std::sync::{Arc, LazyLock};

use config::meter::Api;
use serde::Deserialize;

use super::json::{Captures, Paths};
use crate::fields;

/// A number that a response reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Count {
    /// Anthropic's leaves out cache reads and writes.
    Input,
    /// Input that `Input` does not include.
    ToolInput,
    CacheRead,
    CachedAudio,
    /// Includes the writes with a longer lifetime.
    CacheWrite,
    CacheOneHour,
    CacheTwelveHours,
    AudioInput,
    ImageInput,
    Output,
    /// Output that `Output` does not include.
    Thoughts,
    /// Output that `Output` or `Total` includes.
    Reasoning,
    AudioOutput,
    ImageOutput,
    /// The tokens of OpenAI's image tool, which no other count includes.
    ImageToolInput,
    ImageToolCacheRead,
    ImageToolOutput,
    /// The searches that the provider bills.
    WebSearches,
    FileSearches,
    GeneratedImages,
    /// Some servers include reasoning only here.
    Total,
}

pub const COUNTS: usize = Count::Total as usize + 1;

/// What a field of a response means.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Field {
    /// Another count, or the rule of a request's field, covers it and all of its members.
    Included,
    /// It has no effect on the cost.
    Plain,
    Tier,
    Speed,
    Region,
    /// Whose counts one of Anthropic's iterations has.
    IterationType,
    /// Whether one of Gemini's counts is of text, audio or images.
    Modality,
    /// The type and the action of an output item, which may be a tool call.
    ItemType,
    ItemAction,
    SearchQuery,
    /// The type of an output item or content block that a stream announces.
    BlockType,
    /// The first choice of a chat completion chunk.
    Choice,
    /// Present once the model has begun its output.
    Content,
    /// A piece of that output.
    Text,
    /// An object in which every string without a rule is output too, such as an image.
    OutputObject,
    /// A string in such an object that is not output.
    Metadata,
    /// Present once the model has finished. More usage may follow.
    FinishReason,
    /// Why Anthropic's model has stopped and, if it has refused, under which policy.
    StopReason,
    RefusalCategory,
    EventType,
    Error,
    ErrorCode,
    ErrorType,
    #[serde(untagged)]
    Count(Count),
}

/// The fields of one API, and a path for each.
#[derive(Debug)]
pub struct Fields {
    pub paths: Arc<Paths>,
    meanings: Vec<Field>,
}

impl Fields {
    pub fn of(api: Api) -> &'static Self {
        static ALL: LazyLock<[Fields; Api::WORDS.len()]> =
            LazyLock::new(|| Api::WORDS.map(|(_, api)| Fields::load(api)));
        &ALL[api as usize]
    }

    fn load(api: Api) -> Self {
        let wrapped = match api {
            Api::OpenaiResponses => Some(("response", "/response")),
            Api::Anthropic => Some(("response", "/message")),
            _ => None,
        };

        let mut pointers = Vec::new();
        let mut meanings = Vec::new();
        for (place, prefix) in [("response", ""), ("event", "")].into_iter().chain(wrapped) {
            for (pointer, field) in fields::entries::<Field>(api, place) {
                if !matches!(field, Field::Included | Field::Plain) {
                    pointers.push(format!("{prefix}{pointer}"));
                    meanings.push(field);
                }
            }
        }

        Self { paths: Arc::new(Paths::new(pointers.iter().map(String::as_str)).with_wildcards()), meanings }
    }

    pub fn meaning(&self, path: usize) -> Field {
        self.meanings[path]
    }

    /// The value of a field, without quotes.
    pub fn word<'c>(&self, captures: &'c Captures, field: Field) -> Option<&'c str> {
        captures.values().find(|(path, _)| self.meanings[*path] == field).map(|(_, text)| unquoted(text))
    }
}

pub fn unquoted(text: &[u8]) -> &str {
    std::str::from_utf8(text).unwrap_or_default().trim_matches('"')
}

fn chat_has(captures: &Captures, wanted: Field) -> bool {
    let fields = Fields::of(Api::OpenaiChat);
    captures.seen().any(|path| fields.meaning(path) == wanted)
}

/// Whether a chat completion chunk has content for the client.
pub fn has_choice(captures: &Captures) -> bool {
    chat_has(captures, Field::Choice)
}

/// Whether a chat completion chunk is the one that `stream_options.include_usage` adds.
pub fn is_usage_chunk(captures: &Captures) -> bool {
    chat_has(captures, Field::Count(Count::Input))
        && !has_choice(captures)
        && !chat_has(captures, Field::Error)
}
