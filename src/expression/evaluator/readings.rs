//! Evaluates an expression for each way in which the upstream may read the request.
//!
//! A route for `/admin` also guards `/ADMIN` and `/admin%2Fusers`, and `!request.path.startsWith('/admin')`
//! must too. So a comparison that does not match the request as it was sent is tried on the other readings.
//! If one of them matches, the whole expression is evaluated again for each reading. Ordinary requests have
//! no such match, and are evaluated once.
//!
//! A comparison that matches the request as it was sent matches in every reading. A rule that lists what is
//! allowed, such as `request.path.matches('^/files/[^/]+$')`, therefore keeps admitting `/files/a%2Fb`.
//!
//! That must not apply to a [`Substitution`], which is another request and no other spelling of the same:
//! `request.method in ['GET', 'POST']` must reject a POST that is overridden with DELETE. So the whole
//! expression is evaluated again for each of those, with its own other readings.

use std::borrow::Cow;
use std::iter::once;

use super::comparisons::Comparison;
use super::{Evaluator, Scalar};
use crate::error::{EvaluationError, Failure, Reason};
use crate::tree::Node;
use crate::value::Value;
use crate::{Expression, Field, Inputs, Leniency, OtherPath, Reads};

/// What a value results in. `None` is an empty optional.
#[derive(Debug)]
pub struct ValueResults {
    pub as_sent: Option<Scalar>,
    /// The results for other readings of the request that differ from `as_sent`. Usually empty.
    pub others: Vec<Result<Option<Scalar>, EvaluationError>>,
    /// The results with a method override, or with the parameters of the path, that differ from `as_sent`.
    /// Usually empty.
    pub substituted: Vec<Result<Option<Scalar>, EvaluationError>>,
    /// Whether the request has several values for one input, and the upstream may use any of them: a repeated
    /// header, or a field in both of its spellings.
    pub has_conflict: bool,
}

/// Replaces the request as it was sent, in all comparisons.
#[derive(Clone, Copy, Default)]
struct Substitution<'a> {
    /// One of [`Inputs::method_overrides`].
    method: Option<&'a str>,
    /// The path with its parameters.
    path: Option<&'a OtherPath>,
}

/// What the attributes return instead of the request as it was sent, which is the default.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Variant {
    /// An index into [`Inputs::other_paths`].
    path: Option<usize>,
    /// An index into [`Inputs::header_ends`].
    header: Option<usize>,
    /// Frameworks serve HEAD from their handler for GET.
    is_head_as_get: bool,
    decodes_cookies: bool,
}

#[derive(Clone, Copy)]
struct Reading {
    variant: Variant,
    leniency: Leniency,
}

/// Counts the reads of attributes that have other readings. If a count grows while the operands of a
/// comparison are evaluated, the comparison depends on such an attribute.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Marks {
    /// The path and its captures.
    pub(super) path: u32,
    pub(super) other: u32,
}

/// The state of the expression that is being evaluated.
#[derive(Default)]
pub(super) struct Readings<'a> {
    reads: Option<&'a Reads>,
    pub(super) marks: Marks,
    substitution: Substitution<'a>,
    /// The reading that comparisons are tried on. `None`: they try all, but only to set `has_other_match`.
    assumed: Option<Reading>,
    /// Set while one comparison is evaluated again.
    active: Option<Variant>,
    /// Without the default. `None`: no comparison has needed them yet.
    variants: Option<Vec<Variant>>,
    has_other_match: bool,
    has_repeated_header: bool,
    /// Whether a name that was looked up occurs in its other protobuf spelling.
    pub(super) has_other_spelling: bool,
    pub(super) has_both_spellings: bool,
    pub(super) uses_other_spelling: bool,
}

impl<'a> Readings<'a> {
    pub(super) fn path(&mut self, inputs: &'a dyn Inputs) -> Option<Cow<'a, str>> {
        self.marks.path += 1;
        match self.other_path(inputs) {
            Some(other) => Some(other.path.as_str().into()),
            None => inputs.text(Field::Path),
        }
    }

    pub(super) fn param(&mut self, inputs: &'a dyn Inputs, name: &str) -> Option<Cow<'a, str>> {
        self.marks.path += 1;
        match self.other_path(inputs).and_then(|other| other.params.iter().find(|(own, _)| own == name)) {
            Some((_, text)) => Some(text.as_str().into()),
            None => inputs.param(name),
        }
    }

    fn other_path(&self, inputs: &'a dyn Inputs) -> Option<&'a OtherPath> {
        match self.active.and_then(|variant| variant.path) {
            Some(index) => inputs.other_paths().get(index),
            None => self.substitution.path,
        }
    }

    fn substituted_method(&self, inputs: &'a dyn Inputs) -> Option<Cow<'a, str>> {
        self.substitution.method.map(Cow::Borrowed).or_else(|| inputs.text(Field::Method))
    }

    pub(super) fn method(&mut self, inputs: &'a dyn Inputs) -> Option<Cow<'a, str>> {
        let method = self.substituted_method(inputs)?;
        if method != "HEAD" {
            return Some(method);
        }

        self.marks.other += 1;
        if self.active.is_some_and(|variant| variant.is_head_as_get) {
            Some("GET".into())
        } else {
            Some(method)
        }
    }

    pub(super) fn header(&mut self, inputs: &'a dyn Inputs, name: &str) -> Option<Cow<'a, [u8]>> {
        let joined = inputs.header(name)?;
        // Only joining needs a copy.
        if matches!(joined, Cow::Borrowed(_)) {
            return Some(joined);
        }
        let Some(ends) = inputs.header_ends(name) else { return Some(joined) };

        self.marks.other += 1;
        self.has_repeated_header = true;
        match self.active.and_then(|variant| variant.header) {
            Some(index) => Some(ends[index].into()),
            None => Some(joined),
        }
    }

    /// `decoded` is absent if it would equal `as_sent`.
    pub(super) fn cookies(&mut self, as_sent: Value<'a>, decoded: Value<'a>) -> Value<'a> {
        if decoded.is_absent() {
            return as_sent;
        }

        self.marks.other += 1;
        if self.active.is_some_and(|variant| variant.decodes_cookies) { decoded } else { as_sent }
    }

    fn reads_path(&self) -> bool {
        self.reads.is_some_and(|reads| reads.path || !reads.params.is_empty())
    }

    /// Every combination of the variants of the attributes that the expression reads.
    fn variants(&mut self, inputs: &'a dyn Inputs) -> &[Variant] {
        let Some(reads) = self.reads else { return &[] };
        let reads_path = self.reads_path();
        let is_head = reads.method && self.substituted_method(inputs).is_some_and(|method| method == "HEAD");

        self.variants.get_or_insert_with(|| {
            let paths = if reads_path { inputs.other_paths().len() } else { 0 };
            let is_repeated = reads.headers.iter().any(|name| inputs.header_ends(name).is_some());
            let headers = if is_repeated { 2 } else { 0 };
            let has_encoded_cookie = reads.cookies && inputs.decoded_cookies().is_some();
            let indexes = |count: usize| once(None).chain((0..count).map(Some));

            let mut variants = Vec::new();
            for path in indexes(paths) {
                for header in indexes(headers) {
                    for &is_head_as_get in choices(is_head) {
                        for &decodes_cookies in choices(has_encoded_cookie) {
                            variants.push(Variant { path, header, is_head_as_get, decodes_cookies });
                        }
                    }
                }
            }
            variants.retain(|variant| *variant != Variant::default());
            variants
        })
    }

    /// An upstream can be lenient in one respect and strict in another, so each combination is a reading.
    fn all(&mut self, inputs: &'a dyn Inputs) -> Vec<Reading> {
        let most = if self.reads_path() { inputs.leniency() } else { Leniency::default() };

        let mut readings = Vec::new();
        for &variant in [Variant::default()].iter().chain(self.variants(inputs)) {
            for &ignores_case in choices(most.ignores_case) {
                for &ignores_trailing_slash in choices(most.ignores_trailing_slash) {
                    readings.push(Reading {
                        variant,
                        leniency: Leniency { ignores_case, ignores_trailing_slash },
                    });
                }
            }
        }
        readings
    }
}

fn choices(is_possible: bool) -> &'static [bool] {
    if is_possible { &[false, true] } else { &[false] }
}

impl<'a> Evaluator<'a> {
    /// Whether a rule is true, however the upstream reads the request.
    ///
    /// # Errors
    /// As [`Evaluator::condition`], or if it is true only for some readings.
    pub fn holds(&mut self, expression: &'a Expression) -> Result<bool, EvaluationError> {
        if !self.condition(expression)? {
            return Ok(false);
        }

        for result in self.test_other_readings(expression) {
            if !result? {
                return Err(Failure::from(Reason::FalseInOtherReading).into());
            }
        }
        Ok(true)
    }

    /// Whether a condition is true for any reading of the request. It counts as true if it fails for another
    /// reading than the one that was sent.
    ///
    /// # Errors
    /// As [`Evaluator::condition`].
    pub fn may_hold(&mut self, expression: &'a Expression) -> Result<bool, EvaluationError> {
        if self.condition(expression)? {
            return Ok(true);
        }

        Ok(self.test_other_readings(expression).iter().any(|result| !matches!(result, Ok(false))))
    }

    #[inline]
    fn test_other_readings(&mut self, expression: &'a Expression) -> Vec<Result<bool, Failure<'a>>> {
        let mut results = self.in_other_readings(|this| this.test(&expression.root));
        self.in_substitutions(expression, |this| this.test(&expression.root), &mut results);
        results
    }

    /// [`Evaluator::value`] for all readings of the request.
    ///
    /// # Errors
    /// If it fails for the request as it was sent.
    pub fn values(&mut self, expression: &'a Expression) -> Result<ValueResults, EvaluationError> {
        let as_sent = self.value(expression)?;
        let mut others = self.in_other_readings(|this| this.scalar(expression));
        others.retain(|other| other.as_ref() != Ok(&as_sent));

        let Readings { has_repeated_header, has_both_spellings, .. } = self.readings;
        let has_conflict = has_repeated_header || (has_both_spellings && !others.is_empty());

        let mut substituted = Vec::new();
        self.in_substitutions(expression, |this| this.scalar(expression), &mut substituted);
        substituted.retain(|other| other.as_ref() != Ok(&as_sent));
        Ok(ValueResults { as_sent, others, substituted, has_conflict })
    }

    #[inline]
    pub(super) fn begin(&mut self, expression: &'a Expression) {
        self.iterations = 0;
        self.readings = Readings { reads: Some(&expression.reads), ..Readings::default() };
    }

    /// Repeats the evaluation that has just ended, if another reading can change its result.
    #[inline]
    fn in_other_readings<T>(&mut self, mut evaluate: impl FnMut(&mut Self) -> T) -> Vec<T> {
        let mut results = Vec::new();
        if self.readings.has_other_match {
            self.in_each_reading(&mut evaluate, &mut results);
        }

        if self.readings.has_other_spelling {
            self.readings.uses_other_spelling = true;
            self.iterations = 0;
            results.push(evaluate(self));
            if self.readings.has_other_match {
                self.in_each_reading(&mut evaluate, &mut results);
            }
        }
        results
    }

    /// Adds the results for every substitution of an attribute that `expression` reads.
    #[inline]
    fn in_substitutions<T>(
        &mut self,
        expression: &'a Expression,
        mut evaluate: impl FnMut(&mut Self) -> T,
        results: &mut Vec<T>,
    ) {
        let inputs = self.inputs;
        let methods = if expression.reads.method { inputs.method_overrides() } else { &[] };
        let other_paths = if self.readings.reads_path() { inputs.other_paths() } else { &[] };
        let with_parameters = other_paths.iter().find(|path| path.keeps_parameters);
        if methods.is_empty() && with_parameters.is_none() {
            return;
        }

        let methods = once(None).chain(methods.iter().map(|method| Some(method.as_str())));
        let all = methods.flat_map(|method| {
            once(None).chain(with_parameters.map(Some)).map(move |path| Substitution { method, path })
        });
        // The first is the request as it was sent.
        for substitution in all.skip(1) {
            self.begin(expression);
            self.readings.substitution = substitution;
            results.push(evaluate(self));
            results.extend(self.in_other_readings(&mut evaluate));
        }
    }

    #[cold]
    fn in_each_reading<T>(&mut self, evaluate: &mut impl FnMut(&mut Self) -> T, results: &mut Vec<T>) {
        for reading in self.readings.all(self.inputs) {
            self.readings.assumed = Some(reading);
            self.iterations = 0;
            results.push(evaluate(self));
        }
        self.readings.assumed = None;
    }

    /// The result of `node` in the assumed reading, given its `operands` and `result` as they were sent.
    /// `before` are the marks before the operands were evaluated.
    #[inline]
    pub(super) fn reconsider(
        &mut self,
        node: &'a Node,
        before: Marks,
        operands: &[Value<'a>],
        result: Value<'a>,
    ) -> Result<Value<'a>, Failure<'a>> {
        if self.readings.marks == before {
            return Ok(result);
        }
        let Some(comparison) = Comparison::of(node, operands) else { return Ok(result) };

        let is_of_path = self.readings.marks.path != before.path;
        let other = if comparison.is_match(&result) {
            Ok(None)
        } else {
            self.find_other_match(node, comparison, operands, is_of_path)
        };
        // The result has been reconsidered here, so the enclosing comparisons need not do that.
        self.readings.marks = before;

        match other? {
            Some(other) if self.readings.assumed.is_some() => Ok(other),
            other => {
                self.readings.has_other_match |= other.is_some();
                Ok(result)
            }
        }
    }

    fn find_other_match(
        &mut self,
        node: &'a Node,
        comparison: Comparison<'a>,
        operands: &[Value<'a>],
        is_of_path: bool,
    ) -> Result<Option<Value<'a>>, Failure<'a>> {
        let assumed = self.readings.assumed;
        let leniency = match assumed {
            _ if !is_of_path => Leniency::default(),
            Some(reading) => reading.leniency,
            None => self.inputs.leniency(),
        };
        let found = comparison.find_leniently(operands, leniency, &mut self.budget)?;
        if found.is_some() || self.readings.active.is_some() {
            return Ok(found);
        }

        match assumed {
            Some(Reading { variant, .. }) if variant == Variant::default() => Ok(None),
            Some(Reading { variant, .. }) => self.match_in_variant(node, comparison, variant),
            None => {
                for index in 0..self.readings.variants(self.inputs).len() {
                    let variant = self.readings.variants(self.inputs)[index];
                    if let Some(found) = self.match_in_variant(node, comparison, variant)? {
                        return Ok(Some(found));
                    }
                }
                Ok(None)
            }
        }
    }

    /// Evaluates a comparison again, with the attributes of `variant`.
    fn match_in_variant(
        &mut self,
        node: &'a Node,
        comparison: Comparison<'a>,
        variant: Variant,
    ) -> Result<Option<Value<'a>>, Failure<'a>> {
        let iterations = self.iterations;
        self.readings.active = Some(variant);
        let result = self.evaluate(node);
        self.readings.active = None;
        self.iterations = iterations;

        match result {
            Ok(result) if comparison.is_match(&result) => Ok(Some(result)),
            Err(failure) if failure.reason.is_fatal() => Err(failure),
            // For example, the other path lacks the segment that is compared.
            Ok(_) | Err(_) => Ok(None),
        }
    }
}
