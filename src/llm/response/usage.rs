//! Collects what the events of a response report.
//!
//! Streams repeat cumulative figures, so events are never added up. For each count the highest value applies,
//! because some servers send zeros in their last event.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use config::amount::Unit;
use config::meter::Api;

use super::counts::Counts;
use super::fields::{COUNTS, Count, Field, Fields, unquoted};
use super::json::Captures;
use crate::{decimal, provider_error};

/// The output items and content blocks for which the provider runs nothing but the model, once.
const PLAIN_BLOCKS: [&str; 11] = [
    "apply_patch_call",
    "computer_call",
    "custom_tool_call",
    "function_call",
    "local_shell_call",
    "message",
    "reasoning",
    "redacted_thinking",
    "text",
    "thinking",
    "tool_use",
];

/// Anthropic does not bill a refusal before any output in these categories, or without one.
const FREE_REFUSAL_CATEGORIES: [&str; 3] = ["cryptanalysis", "cyber", "general_harms"];

/// The most distinct queries that are remembered, and billed, for one response.
const SEARCH_QUERIES_MAX: usize = 1_000;

/// What a response has begun with.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// Neither content nor an error has arrived.
    #[default]
    Pending,
    Content,
    /// An error has arrived before any content.
    Failed,
    /// The same, and the error blames the request.
    Rejected,
}

/// The counts of each part of a request that is billed separately.
#[derive(Debug, Default)]
pub struct Parts {
    pub main: Counts,
    /// Runs of the same model that the top-level counts leave out, such as compaction.
    pub extra: Counts,
    pub advisor: Counts,
}

/// What a response has reported so far.
#[derive(Debug, Default)]
pub struct ReportedUsage {
    pub parts: Parts,
    /// The sums over the array elements of the current event.
    elements: Parts,
    /// Whether the last value of each count was valid. `None`: there has been none.
    is_valid: [Option<bool>; COUNTS],
    /// Anthropic's last `input_tokens` other than 0.
    uncached_input: u32,
    /// The hashes of Gemini's search queries.
    search_queries: BTreeSet<u64>,
    pub tier: Option<String>,
    pub speed: Option<String>,
    pub region: Option<String>,
    /// The bytes of output since the output count last rose.
    pub uncounted_bytes: u64,
    pub progress: Progress,
    pub has_content: bool,
    /// Whether the stream has announced only [`PLAIN_BLOCKS`]. `None`: it has announced no block.
    pub are_blocks_plain: Option<bool>,
    /// An error has arrived, and no content after it.
    pub has_failed: bool,
    /// An error has blamed the request.
    pub is_rejected: bool,
    /// The model has refused, and the provider does not bill the input that it reports.
    pub is_free_refusal: bool,
    has_finish_reason: bool,
    has_last_event: bool,
}

impl ReportedUsage {
    /// Records the fields of one event, or of one array element inside it.
    pub fn add(&mut self, api: Api, captures: &Captures) {
        let fields = Fields::of(api);
        let mut counts = Counts::default();
        let mut is_error = false;

        for (path, text) in captures.values() {
            match fields.meaning(path) {
                Field::Count(count) => {
                    let value = parse_count(text);
                    counts[count] = counts[count].max(value.unwrap_or(0));
                    if !captures.is_element() {
                        self.is_valid[count as usize] = Some(value.is_some());
                    }
                    // The provider's own count leaves out the searches in the output that it does not bill.
                    if count == Count::WebSearches && value.is_some() {
                        self.elements.main[count] = 0;
                    }
                }
                Field::Tier => record_name(&mut self.tier, text),
                Field::Speed => record_name(&mut self.speed, text),
                Field::Region => record_name(&mut self.region, text),
                Field::SearchQuery if text != b"\"\"" => self.add_search_query(captures, path),
                Field::BlockType => {
                    *self.are_blocks_plain.get_or_insert(true) &= PLAIN_BLOCKS.contains(&unquoted(text));
                }
                // A text block begins empty, so a fallback is still possible. Other blocks count as progress,
                // because reasoning and tools can be silent for longer than the stream's timeout.
                Field::Content
                    if matches!(fields.word(captures, Field::BlockType), Some("text" | "message")) =>
                {
                    self.has_content = true;
                    self.has_failed = false;
                }
                Field::Content => self.add_content(0),
                Field::Text if text != b"\"\"" => {
                    let unquoted_bytes = captures.length(path).saturating_sub(2);
                    self.add_content(unquoted_bytes);
                }
                Field::OutputObject if captures.length(path) > 0 => self.add_content(captures.length(path)),
                Field::FinishReason => self.has_finish_reason |= text != b"\"\"",
                Field::Error => is_error |= !matches!(text, b"false" | b"\"\""),
                Field::EventType => {
                    let name = unquoted(text);
                    is_error |= matches!(name, "error" | "response.failed");
                    self.has_last_event |= is_last_event(name);
                }
                _ => {}
            }
        }

        // An element is reported before the event that contains it, which then merges the sums.
        if captures.is_element() {
            self.add_element(fields, captures, counts);
            return;
        }
        self.add_totals(api, counts);

        if fields.word(captures, Field::StopReason) == Some("refusal") {
            let category = fields.word(captures, Field::RefusalCategory);
            let has_output = self.has_content || counts.output() > 0;
            self.is_free_refusal =
                !has_output && category.is_none_or(|it| FREE_REFUSAL_CATEGORIES.contains(&it));
        }

        if is_error {
            let error_type = fields.word(captures, Field::ErrorType);
            let code = fields.word(captures, Field::ErrorCode).or(error_type);
            self.has_failed = true;
            self.is_rejected |= code.is_some_and(provider_error::blames_request);

            // Errors of the account can have the type of an invalid request too. Only a limit can follow
            // content.
            if self.has_content && !matches!(code, Some("insufficient_quota" | "rate_limit_exceeded")) {
                self.is_rejected |= error_type.is_some_and(provider_error::blames_request);
            }
        }
        if self.progress == Progress::Pending {
            if is_error {
                self.progress = if self.is_rejected { Progress::Rejected } else { Progress::Failed };
            } else if self.has_finished() {
                self.progress = Progress::Content;
            }
        }
    }

    fn add_content(&mut self, bytes: u64) {
        self.has_content = true;
        self.has_failed = false;
        self.uncounted_bytes += bytes;
        if self.progress == Progress::Pending {
            self.progress = Progress::Content;
        }
    }

    /// Gemini bills each distinct query once. Overlong queries are told apart only by their length.
    fn add_search_query(&mut self, captures: &Captures, path: usize) {
        let query = (path, captures.get(path), captures.length(path));
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one(query);
        if self.search_queries.len() < SEARCH_QUERIES_MAX && self.search_queries.insert(hash) {
            self.parts.main.increase(Count::WebSearches, 1);
        }
    }

    /// Adds one array element to the sums of the current event.
    fn add_element(&mut self, fields: &Fields, captures: &Captures, mut counts: Counts) {
        let word = |field| fields.word(captures, field);
        let Parts { main, extra, advisor } = &mut self.elements;

        // Anthropic lists each run of a model as an iteration, whose input count leaves out cached input.
        if let Some(iteration) = word(Field::IterationType) {
            counts.increase(Count::Input, counts.cache_reads_and_writes());
            counts.longest_prompt = Some(counts.input());
            let part = match iteration {
                "message" | "fallback_message" => main,
                "advisor_message" => advisor,
                _ => extra,
            };
            part.merge(&counts, u32::saturating_add);
            return;
        }

        // A client can make Gemini send its enums as numbers.
        match word(Field::Modality).or(word(Field::ItemType)) {
            Some("AUDIO" | "4") => {
                main.increase(Count::AudioInput, counts[Count::Input]);
                main.increase(Count::CachedAudio, counts[Count::CacheRead]);
                main.increase(Count::AudioOutput, counts[Count::Output]);
            }
            Some("IMAGE" | "2") => {
                main.increase(Count::ImageInput, counts[Count::Input]);
                main.increase(Count::ImageOutput, counts[Count::Output]);
            }
            Some("web_search_call")
                if !matches!(word(Field::ItemAction), Some("open_page" | "find_in_page")) =>
            {
                main.increase(Count::WebSearches, 1);
            }
            Some("file_search_call") => main.increase(Count::FileSearches, 1),
            Some("image_generation_call") => main.increase(Count::GeneratedImages, 1),
            _ => {}
        }
    }

    /// Merges an event's own counts, and the sums over its array elements, into those of the response.
    fn add_totals(&mut self, api: Api, mut counts: Counts) {
        // Some compatible servers include cached input only in the total, where it would be taken for
        // reasoning.
        let cached = counts.cache_reads_and_writes();
        let input_and_output = counts.input() + counts.get(Count::Output);
        let is_cache_only_in_total = api == Api::OpenaiChat
            && counts.get(Count::Total) == input_and_output + u64::from(cached)
            && counts[Count::Reasoning] != cached;
        if is_cache_only_in_total {
            counts.increase(Count::Input, cached);
        }

        let Parts { main, extra, advisor } = &mut self.parts;
        if counts.output() > main.output() {
            self.uncounted_bytes = 0;
        }
        main.merge(&counts, u32::max);

        if api == Api::Anthropic {
            // Anthropic's input count leaves out cached input. It can fall when a later event reports part
            // of the input as cached, so the highest sum of both applies.
            if counts[Count::Input] > 0 {
                self.uncached_input = counts[Count::Input];
            }
            let input = self.uncached_input.saturating_add(main.cache_reads_and_writes());
            main[Count::Input] = main[Count::Input].max(input);
        }

        let elements = std::mem::take(&mut self.elements);
        main.merge(&elements.main, u32::max);
        extra.merge(&elements.extra, u32::max);
        advisor.merge(&elements.advisor, u32::max);
    }

    pub fn has(&self, count: Count) -> bool {
        self.is_valid[count as usize].is_some()
    }

    pub fn is_malformed(&self) -> bool {
        self.is_valid.contains(&Some(false))
    }

    /// Whether the model has completed its output.
    pub fn has_finished(&self) -> bool {
        self.has_finish_reason || self.has_last_event
    }

    /// Whether the counts are the final ones.
    ///
    /// - `is_stream`: the response is a sequence of events. It can end without an HTTP error before the model
    ///   has finished.
    /// - `has_ended`: the response body is complete.
    pub fn is_final(&self, api: Api, is_stream: bool, has_ended: bool) -> bool {
        let has_output_count = match api {
            Api::OpenaiEmbeddings => true,
            // Gemini omits counts that are zero.
            Api::Gemini => self.has(Count::Output) || self.has(Count::Total) || !self.has_content,
            _ => self.has(Count::Output),
        };

        let is_finished = match api {
            _ if !is_stream => true,
            Api::OpenaiChat | Api::OpenaiEmbeddings => has_ended || self.has_last_event,
            Api::OpenaiResponses => self.has_last_event,
            Api::Anthropic | Api::Gemini => self.has_finish_reason && (has_ended || self.has_last_event),
        };

        // A server that does not count may still fill in the usage, with zeros.
        let Parts { main, extra, advisor } = &self.parts;
        let is_placeholder =
            self.has_content && [main, extra, advisor].iter().all(|part| part.input() + part.output() == 0);

        self.has(Count::Input) && has_output_count && !is_placeholder && !self.is_malformed() && is_finished
    }
}

/// `None`: the count is malformed. That includes one beyond `u32`, which would otherwise be billed in full.
fn parse_count(text: &[u8]) -> Option<u32> {
    let tokens = decimal::amount(text, Unit::Tokens).ok()?;
    u32::try_from(tokens).ok()
}

fn is_last_event(name: &str) -> bool {
    matches!(name, "DONE" | "message_stop" | "response.completed" | "response.incomplete" | "response.failed")
}

/// Records a tier or a region, unless the provider has not chosen one yet. Vertex AI calls `flex`
/// `ON_DEMAND_FLEX`.
fn record_name(known: &mut Option<String>, text: &[u8]) {
    let name = unquoted(text).trim_start_matches("ON_DEMAND_");
    let is_undecided =
        matches!(name, "" | "auto" | "not_available" | "unspecified" | "TRAFFIC_TYPE_UNSPECIFIED");
    if !is_undecided && !known.as_ref().is_some_and(|known| known.eq_ignore_ascii_case(name)) {
        *known = Some(name.to_ascii_lowercase());
    }
}
