//! Validates a request body, and detects input whose token count its size does not bound.
//!
//! One pass visits every value without building a tree, which could take many times the memory of the body.

use std::borrow::Cow;
use std::fmt;

use config::meter::Api;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::meter::error::{MeterError, excerpt};

const DEPTH_MAX: usize = 100;
const MEMBERS_MAX: usize = 10_000;

/// Top-level keys that add content which the provider stores or fetches.
const STORED_CONTEXT: [&str; 10] = [
    "cachedContent",
    "cached_content",
    "container",
    "conversation",
    "mcp_servers",
    "previous_response_id",
    "prompt",
    "resumption",
    "thread",
    "web_search_options",
];

/// Keys of content parts that refer to media or embed it. A compressed image or document can have more tokens than bytes.
const MEDIA: [&str; 12] = [
    "audio_url",
    "fileData",
    "file_data",
    "file_id",
    "file_url",
    "image_url",
    "inlineData",
    "inline_data",
    "input_audio",
    "source",
    "video_url",
    "file",
];

/// Keys whose values are the application's own JSON, in which any key is just text.
const USER_DATA: [&str; 12] = [
    "args",
    "functions",
    "generationConfig",
    "generation_config",
    "input",
    "metadata",
    "output_config",
    "output_format",
    "response",
    "response_format",
    "text",
    "tool_choice",
];

/// An item with an `id` and none of these keys refers to an item that the provider stores.
const ITEM_CONTENT: [&str; 6] = ["arguments", "content", "custom", "function", "name", "output"];

/// Returns whether the request has input beyond its own text: media, stored content, or tools that the provider runs.
///
/// # Errors
/// If the body is not JSON, repeats a key at any depth, or exceeds the limits on nesting and members.
pub fn has_external_input(api: Api, body: &[u8]) -> Result<bool, MeterError> {
    let mut findings = Findings { api, has_external_input: false, error: None };
    let mut parser = serde_json::Deserializer::from_slice(body);
    let root = Inspector { findings: &mut findings, place: Place::Root, depth: 0 };
    match root.deserialize(&mut parser).and_then(|_| parser.end()) {
        Ok(()) => Ok(findings.has_external_input),
        Err(error) => Err(findings
            .error
            .unwrap_or(MeterError::InvalidJson { line: error.line(), column: error.column() })),
    }
}

struct Findings {
    api: Api,
    has_external_input: bool,
    /// The reason why the visitor stopped the parser.
    error: Option<MeterError>,
}

/// The part of the request that a value belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Root,
    Tool,
    Content,
    UserData,
}

/// What an object needs to know about the value of a member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Value {
    Null,
    /// The `type` of a tool that the client runs.
    ClientToolType,
    Other,
}

/// An object key, borrowed unless it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key<'b>(#[serde(borrow)] pub Cow<'b, str>);

struct Inspector<'f> {
    findings: &'f mut Findings,
    place: Place,
    depth: usize,
}

impl Inspector<'_> {
    fn child(&mut self, place: Place) -> Inspector<'_> {
        Inspector { findings: self.findings, place, depth: self.depth + 1 }
    }

    fn fail<E: Error>(&mut self, error: MeterError) -> E {
        self.findings.error = Some(error);
        E::custom("rejected")
    }

    fn check_depth<E: Error>(&mut self) -> Result<(), E> {
        if self.depth >= DEPTH_MAX {
            return Err(self.fail(MeterError::TooDeep { depth_max: DEPTH_MAX }));
        }
        Ok(())
    }

    fn place_of(&self, key: &str) -> Place {
        match (self.place, key) {
            (Place::Tool | Place::UserData, _) => Place::UserData,
            (_, "tools") => Place::Tool,
            (Place::Root, "input") => Place::Content,
            _ if USER_DATA.contains(&key) => Place::UserData,
            _ => Place::Content,
        }
    }

    fn is_external(&self, key: &str, value: Value) -> bool {
        match self.place {
            _ if value == Value::Null => false,
            Place::Root => STORED_CONTEXT.contains(&key),
            Place::Tool if self.findings.api == Api::Gemini => {
                !matches!(key, "functionDeclarations" | "function_declarations")
            }
            Place::Tool => key == "type" && value != Value::ClientToolType,
            Place::Content => MEDIA.contains(&key),
            Place::UserData => false,
        }
    }
}

impl<'b> DeserializeSeed<'b> for Inspector<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'b>>(self, from: D) -> Result<Value, D::Error> {
        from.deserialize_any(self)
    }
}

impl<'b> Visitor<'b> for Inspector<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("any JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E: Error>(self, _: bool) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_i64<E: Error>(self, _: i64) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_u64<E: Error>(self, _: u64) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_f64<E: Error>(self, _: f64) -> Result<Value, E> {
        Ok(Value::Other)
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Value, E> {
        Ok(if matches!(text, "function" | "custom") { Value::ClientToolType } else { Value::Other })
    }

    fn visit_seq<A: SeqAccess<'b>>(mut self, mut items: A) -> Result<Value, A::Error> {
        self.check_depth()?;
        let place = self.place;
        while items.next_element_seed(self.child(place))?.is_some() {}
        Ok(Value::Other)
    }

    fn visit_map<A: MapAccess<'b>>(mut self, mut members: A) -> Result<Value, A::Error> {
        self.check_depth()?;
        let mut keys = Vec::new();
        while let Some(Key(key)) = members.next_key()? {
            if keys.len() == MEMBERS_MAX {
                return Err(self.fail(MeterError::TooManyMembers { members_max: MEMBERS_MAX }));
            }
            let place = self.place_of(&key);
            let value = members.next_value_seed(self.child(place))?;
            self.findings.has_external_input |= self.is_external(&key, value);
            keys.push(key);
        }
        keys.sort_unstable();
        if let Some(pair) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(self.fail(MeterError::DuplicateKey { key: excerpt(&pair[0]) }));
        }
        let has = |name: &str| keys.iter().any(|key| key == name);
        self.findings.has_external_input |=
            self.place == Place::Content && has("id") && !ITEM_CONTENT.into_iter().any(has);
        Ok(Value::Other)
    }
}
