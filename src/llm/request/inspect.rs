//! Applies the rule of each field of a request, and collects what affects the cost.

use std::collections::{BTreeMap, BTreeSet};

use config::meter::{Api, UnknownFields};
use message::rejection::{MeterError, excerpt};

use super::json;
use super::object::{Member, Object};
use super::rules::{self, Place, Rule};
use crate::price::{ServerTool, TokenKind};

/// Each level of the API's own structure scans its part of the body again. Opaque values may be nested
/// deeper.
const DEPTH_MAX: usize = 16;

/// Reserved for the definition of a tool such as `bash` or `computer`.
const BUILTIN_TOOL_TOKENS: u64 = 8_192;

/// An item with only these keys refers to an item that the provider stores.
const REFERENCE_KEYS: [&str; 4] = ["id", "status", "summary", "type"];

/// Anthropic's advisor tool.
#[derive(Debug)]
pub struct Advisor {
    pub model: Member<String>,
    pub output_max: Option<u64>,
    pub calls_max: Option<u32>,
}

/// What a request has besides text at the standard price.
#[derive(Debug, Default)]
pub struct Features {
    /// The characters of the prompt's text, other than whitespace.
    pub characters: u64,
    pub images: u64,
    /// The part of the body that encodes or links to images.
    pub image_bytes: u64,
    /// The part of the body that encodes documents and audio.
    pub file_bytes: u64,
    /// The most tokens of the tool definitions that the provider adds.
    pub builtin_tokens: u64,
    pub prediction_bytes: u64,
    pub token_kinds: BTreeSet<TokenKind>,
    /// Each with its `max_uses`.
    pub tools: BTreeMap<ServerTool, Option<u32>>,
    /// The tool that the model must call. The others are only offered.
    pub required_tool: Option<ServerTool>,
    pub advisor: Option<Advisor>,
    pub has_stored_input: bool,
    /// It has the ID of something in the provider account, such as a file, or content encrypted for that
    /// account.
    pub has_provider_id: bool,
    pub has_hosted_tool: bool,
    pub may_be_shortened: bool,
    pub may_be_compacted: bool,
}

/// # Errors
/// If a field cannot be priced, or is unknown and `unknown_fields` rejects it.
pub fn features(api: Api, root: &Object<'_>, unknown_fields: UnknownFields) -> Result<Features, MeterError> {
    let mut inspector = Inspector { api, unknown_fields, depth: 0, found: Features::default() };
    inspector.object(root, Place::Root)?;
    Ok(Features { required_tool: required_tool(api, root), ..inspector.found })
}

/// The provider's tool that `tool_choice` names. With `web_search_options`, a chat model always searches.
fn required_tool(api: Api, root: &Object<'_>) -> Option<ServerTool> {
    if root.members.iter().any(|(key, value)| key == "web_search_options" && !is_unset(value)) {
        return Some(ServerTool::WebSearch);
    }

    let choice = root.child(&["tool_choice"]).ok()??;
    let name = choice.raw(if api == Api::Anthropic { &["name"] } else { &["type"] }).ok()??;
    match rules::of_value(api, Place::Tool, "type", &json::string(name)?)? {
        Rule::WebSearch => Some(ServerTool::WebSearch),
        Rule::FileSearch => Some(ServerTool::FileSearch),
        Rule::CodeExecution => Some(ServerTool::CodeExecution),
        Rule::ImageGeneration => Some(ServerTool::ImageGeneration),
        _ => None,
    }
}

struct Inspector {
    api: Api,
    unknown_fields: UnknownFields,
    depth: usize,
    found: Features,
}

/// A member of an object, with the JSON text of its value.
#[derive(Clone, Copy)]
struct Field<'f, 'b> {
    object: &'f Object<'b>,
    place: Place,
    key: &'f str,
    value: &'b str,
}

impl Inspector {
    fn object(&mut self, object: &Object<'_>, place: Place) -> Result<(), MeterError> {
        let is_image = place == Place::Content && self.is_image(object);
        self.found.images += u64::from(is_image);

        for (key, value) in object.members.iter().filter(|(_, value)| !is_unset(value)) {
            let field = Field { object, place, key, value };
            self.found.has_provider_id |= key == "file_id";
            match rules::of_key(self.api, place, key) {
                Some(Rule::Link | Rule::Payload) if is_image => self.found.image_bytes += value.len() as u64,
                Some(rule) => self.apply(rule, field)?,
                // Gemini selects a tool by its key, and the other APIs by its `type`.
                None => self.unknown(key, place == Place::Tool && self.api == Api::Gemini)?,
            }
        }
        Ok(())
    }

    fn is_image(&self, object: &Object<'_>) -> bool {
        object.members.iter().any(|(key, value)| match rules::of_key(self.api, Place::Content, key) {
            Some(Rule::MediaType) => media_class(value) == "image",
            Some(Rule::Choice) => json::string(value).is_some_and(|value| {
                rules::of_value(self.api, Place::Content, key, &value) == Some(Rule::Image)
            }),
            _ => false,
        })
    }

    /// Inspects the value of `field`, which belongs to `place`.
    fn descend(&mut self, field: Field<'_, '_>, place: Place) -> Result<(), MeterError> {
        if self.depth == DEPTH_MAX {
            return Err(MeterError::TooDeep { depth_max: DEPTH_MAX });
        }

        self.depth += 1;
        if let Some(object) = field.object.nested(field.value) {
            self.object(&object, place)?;
        } else if field.value.starts_with('[') {
            for value in json::children(field.value) {
                self.descend(Field { value, ..field }, place)?;
            }
        } else if place == Place::Content && field.value.starts_with('"') {
            self.found.characters += json::visible_characters(field.value);
        }
        self.depth -= 1;
        Ok(())
    }

    /// Records what one field means for the cost, and inspects its children if the rule requires that.
    fn apply(&mut self, rule: Rule, field: Field<'_, '_>) -> Result<(), MeterError> {
        let Field { object, place, key, value } = field;
        let found = &mut self.found;

        match rule {
            Rule::Opaque | Rule::Image => {}
            Rule::Payload if value.starts_with('"') => found.file_bytes += value.len() as u64,
            Rule::Plain | Rule::Read if place == Place::Root => self.descend(field, Place::Options)?,
            Rule::Plain | Rule::Read | Rule::Payload => self.descend(field, place)?,
            Rule::Content => self.descend(field, Place::Content)?,
            Rule::Tools => self.descend(field, Place::Tool)?,
            Rule::Rejected => return Err(MeterError::unsupported(key)),
            Rule::Choice | Rule::PriceChoice if value.starts_with('[') => {
                for value in json::children(value) {
                    self.apply_value_rule(rule, Field { value, ..field })?;
                }
            }
            Rule::Choice | Rule::PriceChoice => self.apply_value_rule(rule, field)?,

            // Media, and input that the body only refers to. A `data:` URL is part of the body.
            Rule::Link if value.starts_with("\"data:") => {}
            Rule::Link => found.has_stored_input = true,
            Rule::Encrypted => found.has_provider_id = true,
            Rule::Id if !is_reference(object) => {}
            Rule::Stored | Rule::Id => {
                found.has_stored_input = true;
                found.has_provider_id = true;
            }
            Rule::MediaType => match media_class(value).as_str() {
                "image" | "text" => {}
                "audio" | "video" => found.token_kinds.extend([TokenKind::AudioInput]),
                _ => self.apply(Rule::Document, field)?,
            },
            // Providers also render a document's pages as images.
            Rule::Document => {
                found.images += 1;
                found.file_bytes += value.len() as u64;
            }

            Rule::Shortened => found.may_be_shortened = true,
            Rule::Compaction => found.may_be_compacted = true,
            Rule::Prediction => found.prediction_bytes += value.len() as u64,

            // Tools.
            Rule::Builtin => found.builtin_tokens += BUILTIN_TOOL_TOKENS,
            Rule::Advisor => self.advisor(object)?,
            Rule::Hosted => found.has_hosted_tool |= object.raw(&["execution"])? != Some("\"client\""),
            Rule::WebSearch => self.add_server_tool(ServerTool::WebSearch, object)?,
            Rule::FileSearch => self.add_server_tool(ServerTool::FileSearch, object)?,
            Rule::Maps => self.add_server_tool(ServerTool::Maps, object)?,
            Rule::CodeExecution => self.add_server_tool(ServerTool::CodeExecution, object)?,
            Rule::ImageGeneration => self.add_server_tool(ServerTool::ImageGeneration, object)?,

            // Tokens with a price of their own.
            Rule::CacheOneHour => found.token_kinds.extend([TokenKind::CacheWrite1h]),
            Rule::CacheTwelveHours => found.token_kinds.extend([TokenKind::CacheWrite12h]),
            Rule::AudioOutput => found.token_kinds.extend([TokenKind::AudioOutput]),
            Rule::ImageOutput => found.token_kinds.extend([TokenKind::ImageOutput]),
            Rule::AudioInput => {
                found.token_kinds.insert(TokenKind::AudioInput);
                self.descend(field, place)?;
            }
        }
        Ok(())
    }

    /// Applies the rule of a field's value, such as `type: web_search`.
    fn apply_value_rule(&mut self, rule: Rule, field: Field<'_, '_>) -> Result<(), MeterError> {
        let value = json::string(field.value).unwrap_or(field.value.into());
        let name = || format!("{}: {}", field.key, excerpt(&value));

        match rules::of_value(self.api, field.place, field.key, &value) {
            Some(Rule::Plain) => Ok(()),
            None if rule == Rule::Choice => self.unknown(&name(), field.place == Place::Tool),
            None | Some(Rule::Rejected) => Err(MeterError::unsupported(&name())),
            Some(rule) => self.apply(rule, field),
        }
    }

    /// Handles a field or value without a rule. An unknown tool is assumed to run at the provider.
    fn unknown(&mut self, name: &str, is_tool: bool) -> Result<(), MeterError> {
        self.found.has_hosted_tool |= is_tool;
        match self.unknown_fields {
            UnknownFields::Forward => Ok(()),
            UnknownFields::Reject => Err(MeterError::UnknownField { field: excerpt(name) }),
        }
    }

    fn add_server_tool(&mut self, tool: ServerTool, definition: &Object<'_>) -> Result<(), MeterError> {
        self.found.has_hosted_tool = true;
        let calls_max = definition.get(&["max_uses"], "a positive integer")?;
        self.found.tools.insert(tool, if self.api == Api::Anthropic { calls_max } else { None });
        Ok(())
    }

    fn advisor(&mut self, definition: &Object<'_>) -> Result<(), MeterError> {
        let advisor = Advisor {
            model: definition.member(&["model"], "the name of a model")?,
            output_max: definition.get(&["max_tokens"], "a positive integer")?,
            calls_max: definition.get(&["max_uses"], "a positive integer")?,
        };

        match self.found.advisor.replace(advisor) {
            Some(_) => {
                Err(MeterError::InvalidField { field: "tools", expected: "a list with at most one advisor" })
            }
            None => Ok(()),
        }
    }
}

fn is_reference(object: &Object<'_>) -> bool {
    object.members.iter().all(|(key, value)| is_unset(value) || REFERENCE_KEYS.contains(&&**key))
}

fn is_unset(value: &str) -> bool {
    matches!(value, "null" | "false" | "[]")
}

/// `image` for the JSON string `"image/png"`.
fn media_class(value: &str) -> String {
    json::string(value).unwrap_or_default().split('/').next().unwrap_or_default().to_ascii_lowercase()
}
