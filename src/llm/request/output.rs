//! Limits the output of a request to its model's maximum, without making the request invalid.

use config::meter::{Api, MaxTokensField, Model};
use message::body_buffer::Edit;
use message::rejection::MeterError;

use super::object::{Member, Object, Spellings};

const POSITIVE: &str = "a positive integer";
const CHOICES_MAX: u64 = 128;
/// Anthropic rejects a smaller thinking budget.
const THINKING_TOKENS_MIN: u64 = 1_024;
/// The Responses API rejects a smaller maximum.
const ADDED_TOKENS_MIN: u64 = 16;
const GENERATION_CONFIG: Spellings = &["generationConfig", "generation_config"];

/// The most tokens of a prompt.
#[derive(Clone, Copy)]
pub struct InputBound {
    pub total: u64,
    /// The part for embedded files, whose size says little about their tokens.
    pub files: u64,
}

/// The fields that bound the output of a request.
#[derive(Debug)]
pub struct OutputFields {
    api: Api,
    /// `None`: the endpoint accepts no maximum.
    maximum: Option<Member<u64>>,
    /// The deprecated `max_tokens` of a chat completion.
    legacy_maximum: Option<Member<u64>>,
    /// The edits that remove these two fields from a chat completion.
    maximum_removal: Option<Edit>,
    legacy_removal: Option<Edit>,
    thinking_budget: Option<Member<i64>>,
    choices: u64,
}

impl OutputFields {
    pub fn read(api: Api, root: &Object<'_>, is_compaction: bool) -> Result<Self, MeterError> {
        let mut fields = Self {
            api,
            maximum: None,
            legacy_maximum: None,
            maximum_removal: None,
            legacy_removal: None,
            thinking_budget: None,
            choices: 1,
        };
        let maximum = |names: Spellings| positive(root.member(names, POSITIVE)?, names);

        match api {
            Api::OpenaiChat => {
                fields.maximum = Some(maximum(&["max_completion_tokens"])?);
                fields.legacy_maximum = Some(maximum(&["max_tokens"])?);
                fields.maximum_removal = root.removal("max_completion_tokens");
                fields.legacy_removal = root.removal("max_tokens");
                fields.choices = choices(root, &["n"])?;
            }
            Api::OpenaiResponses if !is_compaction => fields.maximum = Some(maximum(&["max_output_tokens"])?),
            Api::OpenaiResponses => {}
            // Embeddings have no output tokens.
            Api::OpenaiEmbeddings => fields.choices = 0,
            Api::Anthropic => {
                // Anthropic accepts a maximum of 0, which only fills the prompt cache.
                fields.maximum = Some(root.member(&["max_tokens"], POSITIVE)?);
                fields.thinking_budget = Some(root.member_of(&["thinking"], &["budget_tokens"], POSITIVE)?);
            }
            Api::Gemini => {
                let names = &["maxOutputTokens", "max_output_tokens"];
                fields.maximum = Some(positive(root.member_of(GENERATION_CONFIG, names, POSITIVE)?, names)?);

                if let Some(config) = root.child(GENERATION_CONFIG)? {
                    fields.choices = choices(&config, &["candidateCount", "candidate_count"])?;
                    let thinking = &["thinkingConfig", "thinking_config"];
                    let budget = &["thinkingBudget", "thinking_budget"];
                    fields.thinking_budget = config.member_of(thinking, budget, "an integer").ok();
                }
            }
        }
        Ok(fields)
    }

    /// Lowers or adds the maximum, and returns the most output tokens of all choices.
    pub fn limit(&self, model: &Model, input: InputBound, edits: &mut Vec<Edit>) -> Result<u64, MeterError> {
        let Some(maximum) = &self.maximum else { return Ok(model.max_output_tokens * self.choices) };

        let legacy = self.legacy_maximum.as_ref();
        let requested = maximum.value.max(legacy.and_then(|member| member.value));
        let limit = requested.unwrap_or_else(|| self.output_room(model, input)).min(model.max_output_tokens);

        if model.rename_max_tokens
            && let Some(legacy) = legacy
        {
            let (kept, removal) = match model.max_tokens_field {
                MaxTokensField::MaxCompletionTokens => (maximum, &self.legacy_removal),
                MaxTokensField::MaxTokens => (legacy, &self.maximum_removal),
            };
            if let Some(removal) = removal {
                edits.extend([removal.clone(), kept.set(limit)]);
                return Ok(limit * self.choices);
            }
        }

        // Lower each maximum that the client has set too high.
        for member in legacy.into_iter().chain([maximum]) {
            if member.value > Some(limit) {
                edits.push(member.set(limit));
            }
        }

        // Add a maximum if the request has none that the model's server reads.
        if model.max_tokens_field == MaxTokensField::MaxTokens
            && let Some(legacy) = legacy
        {
            if legacy.value.is_none() {
                edits.push(legacy.set(limit));
            }
        } else if requested.is_none() {
            edits.push(maximum.set(limit));
        }

        // The thinking budget must stay below a maximum that was lowered or added.
        if requested != Some(limit) {
            edits.extend(self.fit_thinking_budget(limit)?);
        }
        Ok(limit * self.choices)
    }

    /// The output that fits beside the prompt. Servers such as vLLM reject a maximum that does not.
    fn output_room(&self, model: &Model, input: InputBound) -> u64 {
        if self.api == Api::Gemini {
            return model.max_output_tokens;
        }

        let window = model.max_input_tokens;
        let certain_room = window.saturating_sub(input.total);

        // Text typically has four bytes per token. Half of the room is kept as a margin for denser text.
        let likely_prompt = input.total.saturating_sub(input.files) / 4;
        let likely_room = window.saturating_sub(likely_prompt) / 2;

        let minimum = (window / 32).max(ADDED_TOKENS_MIN);
        certain_room.max(likely_room).max(minimum)
    }

    /// Thinking counts as output, so its budget must leave room for the response.
    fn fit_thinking_budget(&self, limit: u64) -> Result<Option<Edit>, MeterError> {
        let Some(budget) = &self.thinking_budget else { return Ok(None) };
        let leaves_room = budget.value < i64::try_from(limit).ok();
        if leaves_room {
            return Ok(None);
        }

        if limit > THINKING_TOKENS_MIN {
            let lowered = (limit / 2).max(THINKING_TOKENS_MIN);
            return Ok(Some(budget.set(lowered)));
        }
        if self.api == Api::Anthropic {
            return Err(MeterError::NoRoomToThink { output_max: limit });
        }
        Ok(None)
    }
}

/// Some servers read a maximum of 0 as "unlimited".
fn positive(member: Member<u64>, names: Spellings) -> Result<Member<u64>, MeterError> {
    if member.value == Some(0) {
        return Err(MeterError::InvalidField { field: names[0], expected: POSITIVE });
    }
    Ok(member)
}

fn choices(object: &Object<'_>, field: Spellings) -> Result<u64, MeterError> {
    let expected = "an integer from 1 to 128";
    let choices = object.get(field, expected)?.unwrap_or(1);
    if !(1..=CHOICES_MAX).contains(&choices) {
        return Err(MeterError::InvalidField { field: field[0], expected });
    }
    Ok(choices)
}
