//! `contract.tolerate`: deviations from the document that a route accepts.
//!
//! All routes share one validator, whose keywords take no context. The tolerances of the running validation
//! are therefore thread-local.

use std::borrow::Cow;
use std::cell::Cell;
use std::sync::{Arc, LazyLock};

use config::contract::Tolerance;
use jsonschema::{Keyword, Retrieve, ValidationError, ValidationOptions, Validator};
use message::rejection::InputError;
use serde_json::{Value, json};

use super::instance::{Instance, Instances};

type Options<'o> = ValidationOptions<'o, Arc<dyn Retrieve>, Instances>;

thread_local! {
    /// One bit for each [`Tolerance`].
    static ALLOWED: Cell<u8> = const { Cell::new(0) };
    /// The deviations that the running validation has found.
    static FOUND: Cell<u8> = const { Cell::new(0) };
}

fn bit(tolerance: Tolerance) -> u8 {
    1 << tolerance as u8
}

/// Records that the input has this deviation, and returns whether it is accepted.
pub(super) fn accepts(tolerance: Tolerance) -> bool {
    FOUND.set(FOUND.get() | bit(tolerance));
    ALLOWED.get() & bit(tolerance) != 0
}

/// The errors of `validate` with these tolerances. If further tolerances would accept the input, the first
/// error names them.
pub(super) fn errors(tolerated: &[Tolerance], validate: impl Fn() -> Vec<InputError>) -> Vec<InputError> {
    let run = |allowed| {
        ALLOWED.set(allowed);
        FOUND.set(0);
        (validate(), FOUND.get())
    };
    let allowed = tolerated.iter().fold(0, |all, it| all | bit(*it));
    let (mut errors, found) = run(allowed);
    // A tolerance can make a second branch of `oneOf` match, which must not reject a valid input.
    if errors.is_empty() || (found & allowed != 0 && run(0).0.is_empty()) {
        return Vec::new();
    }
    if found & !allowed != 0
        && let (remaining, found) = run(u8::MAX)
        && remaining.is_empty()
    {
        let missing = Tolerance::ALL.iter().filter(|(_, it)| found & !allowed & bit(*it) != 0);
        errors[0].suggest(&missing.map(|(name, _)| *name).collect::<Vec<_>>());
    }
    errors
}

/// Adds the keywords and formats that depend on tolerances.
pub(super) fn configure(options: Options<'_>) -> Options<'_> {
    options
        .with_keyword("readOnly", |_, _, _| Ok(Box::new(ReadOnly)))
        .with_format("date-time", |text| DATE_TIME.accepts(text))
        .with_format("time", |text| TIME.accepts(text))
        .with_format("duration", |text| DURATION.accepts(text))
}

struct ReadOnly;

impl<'i> Keyword<'i, Instances> for ReadOnly {
    fn validate(&self, instance: &'i Instance<'i>) -> Result<(), ValidationError<'i>> {
        if self.is_valid(instance) {
            Ok(())
        } else {
            Err(ValidationError::custom("is not allowed in a request"))
        }
    }

    fn is_valid(&self, _: &'i Instance<'i>) -> bool {
        accepts(Tolerance::ReadOnly)
    }
}

/// The seconds and the zone are optional, and so are the colon and the minutes of the zone.
const ISO_TIME: &str =
    "([01][0-9]|2[0-3]):[0-5][0-9](:[0-5][0-9]([.,][0-9]+)?)?([Zz]|[+-]([01][0-9]|2[0-3])(:?[0-5][0-9])?)?";
/// Any units, with fractions and a sign. `#` stands for a number.
const ISO_DURATION: &str = "^[+-]?P(#Y)?(#M)?(#W)?(#D)?(T(#H)?(#M)?(#S)?)?$";

static DATE: LazyLock<StringSchema> = LazyLock::new(|| StringSchema::new(&json!({"format": "date"})));
static TIME: LazyLock<Format> = LazyLock::new(|| Format::new("time", &format!("^{ISO_TIME}$"), |_| true));
static DATE_TIME: LazyLock<Format> = LazyLock::new(|| {
    Format::new("date-time", &format!("^[0-9-]{{10}}[Tt ]{ISO_TIME}$"), |text| DATE.matches(&text[..10]))
});
static DURATION: LazyLock<Format> = LazyLock::new(|| {
    Format::new("duration", &ISO_DURATION.replace('#', "-?[0-9]+([.,][0-9]+)?"), |text| {
        !text.ends_with(['P', 'T'])
    })
});

/// A format of RFC 3339, and its wider form in ISO 8601.
struct Format {
    strict: StringSchema,
    wider: StringSchema,
    /// Checks what the pattern of `wider` cannot.
    is_meaningful: fn(&str) -> bool,
}

impl Format {
    fn new(name: &str, pattern: &str, is_meaningful: fn(&str) -> bool) -> Self {
        let strict = StringSchema::new(&json!({"format": name}));
        Self { strict, wider: StringSchema::new(&json!({"pattern": pattern})), is_meaningful }
    }

    fn accepts(&self, text: &str) -> bool {
        self.strict.matches(text)
            || (self.wider.matches(text) && (self.is_meaningful)(text) && accepts(Tolerance::Iso8601))
    }
}

struct StringSchema(Validator<Instances>);

impl StringSchema {
    fn new(schema: &Value) -> Self {
        let options = jsonschema::options_for::<Instances>().should_validate_formats(true);
        Self(options.build(schema).expect("a constant schema is valid"))
    }

    fn matches(&self, text: &str) -> bool {
        self.0.is_valid(&Instance::String(Cow::Borrowed(text)))
    }
}
