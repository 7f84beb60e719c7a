//! The usage fields of each API, and the totals that they report.
//!
//! For each field the last value counts. Streams repeat cumulative figures, so events are never added up.

use std::sync::{Arc, LazyLock};

use config::amount::Unit;
use config::meter::Api;

use super::json::{Captures, Paths};
use crate::meter::decimal;
use crate::meter::price::Tokens;

/// A larger count is malformed. It would otherwise be billed in full.
const TOKENS_MAX: u64 = u32::MAX as u64;

/// What a field of a response means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Field {
    Input,
    /// Input that `Input` does not include.
    ToolInput,
    CacheRead,
    CacheWrite,
    Output,
    /// Output that `Output` does not include.
    Thoughts,
    /// The first choice of a chat completion chunk.
    Choice,
    /// Marks the last event of a stream, if it has one of these values.
    LastEvent(&'static [&'static str]),
    /// Present once the model has finished. More usage may follow.
    FinishReason,
}

impl Field {
    const COUNTS: usize = 6;

    /// The index of a token count.
    fn slot(self) -> Option<usize> {
        [Self::Input, Self::ToolInput, Self::CacheRead, Self::CacheWrite, Self::Output, Self::Thoughts]
            .iter()
            .position(|count| *count == self)
    }
}

type Fields = &'static [(&'static str, Field)];

const OPENAI_CHAT: Fields = &[
    ("/usage/prompt_tokens", Field::Input),
    ("/usage/prompt_tokens_details/cached_tokens", Field::CacheRead),
    ("/usage/prompt_tokens_details/cache_write_tokens", Field::CacheWrite),
    ("/usage/completion_tokens", Field::Output),
    ("/choices/0", Field::Choice),
    // The scanner reads `[DONE]` as an array.
    ("/0", Field::LastEvent(&["DONE"])),
];

const OPENAI_RESPONSES: Fields = &[
    ("/usage/input_tokens", Field::Input),
    ("/usage/input_tokens_details/cached_tokens", Field::CacheRead),
    ("/usage/input_tokens_details/cache_write_tokens", Field::CacheWrite),
    ("/usage/output_tokens", Field::Output),
    ("/response/usage/input_tokens", Field::Input),
    ("/response/usage/input_tokens_details/cached_tokens", Field::CacheRead),
    ("/response/usage/input_tokens_details/cache_write_tokens", Field::CacheWrite),
    ("/response/usage/output_tokens", Field::Output),
    (
        "/type",
        Field::LastEvent(&["\"response.completed\"", "\"response.incomplete\"", "\"response.failed\""]),
    ),
];

const OPENAI_EMBEDDINGS: Fields = &[("/usage/prompt_tokens", Field::Input)];

const ANTHROPIC: Fields = &[
    ("/message/usage/input_tokens", Field::Input),
    ("/message/usage/cache_read_input_tokens", Field::CacheRead),
    ("/message/usage/cache_creation_input_tokens", Field::CacheWrite),
    ("/message/usage/output_tokens", Field::Output),
    ("/usage/input_tokens", Field::Input),
    ("/usage/cache_read_input_tokens", Field::CacheRead),
    ("/usage/cache_creation_input_tokens", Field::CacheWrite),
    ("/usage/output_tokens", Field::Output),
    // `message_start` has an output count too, but not the final one.
    ("/usage/output_tokens", Field::FinishReason),
    ("/type", Field::LastEvent(&["\"message_stop\""])),
];

const GEMINI: Fields = &[
    ("/usageMetadata/promptTokenCount", Field::Input),
    ("/usageMetadata/toolUsePromptTokenCount", Field::ToolInput),
    ("/usageMetadata/cachedContentTokenCount", Field::CacheRead),
    ("/usageMetadata/candidatesTokenCount", Field::Output),
    ("/usageMetadata/thoughtsTokenCount", Field::Thoughts),
    ("/candidates/0/finishReason", Field::FinishReason),
    ("/promptFeedback/blockReason", Field::FinishReason),
];

fn fields(api: Api) -> Fields {
    match api {
        Api::OpenaiChat => OPENAI_CHAT,
        Api::OpenaiResponses => OPENAI_RESPONSES,
        Api::OpenaiEmbeddings => OPENAI_EMBEDDINGS,
        Api::Anthropic => ANTHROPIC,
        Api::Gemini => GEMINI,
    }
}

/// The paths that [`ReportedTokens::add`] expects captures of.
pub fn paths(api: Api) -> Arc<Paths> {
    static ALL: LazyLock<[Arc<Paths>; Api::WORDS.len()]> = LazyLock::new(|| {
        Api::WORDS.map(|(_, api)| Arc::new(Paths::new(fields(api).iter().map(|(pointer, _)| *pointer))))
    });
    Arc::clone(&ALL[api as usize])
}

fn chat_has(captures: &Captures, wanted: Field) -> bool {
    OPENAI_CHAT.iter().enumerate().any(|(path, (_, field))| *field == wanted && captures.has_seen(path))
}

/// Whether a chat completion chunk has content for the client.
pub fn has_choice(captures: &Captures) -> bool {
    chat_has(captures, Field::Choice)
}

/// Whether a chat completion chunk is the one that `stream_options.include_usage` adds.
pub fn is_usage_chunk(captures: &Captures) -> bool {
    chat_has(captures, Field::Input) && !has_choice(captures)
}

/// The token counts that a response has reported so far.
#[derive(Debug)]
pub struct ReportedTokens {
    api: Api,
    counts: [Option<u64>; Field::COUNTS],
    /// Whether the last value of each count was malformed. `counts` then has the one before.
    is_malformed: [bool; Field::COUNTS],
    has_finish_reason: bool,
    has_last_event: bool,
}

impl ReportedTokens {
    pub fn new(api: Api) -> Self {
        Self {
            api,
            counts: Default::default(),
            is_malformed: Default::default(),
            has_finish_reason: false,
            has_last_event: false,
        }
    }

    /// Records the fields of one document or event.
    pub fn add(&mut self, captures: &Captures) {
        for (path, (_, field)) in fields(self.api).iter().enumerate() {
            let Some(text) = captures.get(path) else { continue };
            match field {
                Field::LastEvent(values) => {
                    self.has_last_event |= values.iter().any(|it| it.as_bytes() == text)
                }
                Field::FinishReason => self.has_finish_reason = true,
                _ => {}
            }
            if let Some(slot) = field.slot() {
                let count = token_count(text);
                self.is_malformed[slot] = count.is_none();
                self.counts[slot] = count.or(self.counts[slot]);
            }
        }
    }

    fn count(&self, field: Field) -> Option<u64> {
        self.counts[field.slot()?]
    }

    pub fn tokens(&self) -> Tokens {
        let count = |field| self.count(field).unwrap_or(0);
        let mut input = count(Field::Input) + count(Field::ToolInput);
        if self.api == Api::Anthropic {
            input += count(Field::CacheRead) + count(Field::CacheWrite);
        }
        let cache_read = count(Field::CacheRead).min(input);
        let cache_write = count(Field::CacheWrite).min(input - cache_read);
        Tokens { input, cache_read, cache_write, output: count(Field::Output) + count(Field::Thoughts) }
    }

    /// Whether the counts are the final ones.
    ///
    /// - `is_stream`: the response is a sequence of events. It can end without an HTTP error before the model has finished.
    /// - `has_ended`: the response body is complete.
    pub fn is_final(&self, is_stream: bool, has_ended: bool) -> bool {
        // Gemini omits counts that are zero.
        let needs_output = !matches!(self.api, Api::OpenaiEmbeddings | Api::Gemini);
        let has_counts = self.count(Field::Input).is_some()
            && (!needs_output || self.count(Field::Output).is_some())
            && !self.is_malformed.contains(&true);
        let is_finished = match self.api {
            _ if !is_stream => true,
            Api::OpenaiChat | Api::OpenaiEmbeddings => has_ended || self.has_last_event,
            Api::OpenaiResponses => self.has_last_event,
            Api::Anthropic | Api::Gemini => self.has_finish_reason && (has_ended || self.has_last_event),
        };
        has_counts && is_finished
    }
}

fn token_count(text: &[u8]) -> Option<u64> {
    decimal::amount(text, Unit::Tokens).ok().filter(|count| *count <= TOKENS_MAX)
}
