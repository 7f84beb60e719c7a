//! How a route's responses are presented, compiled: compression, rate limit headers and custom error bodies.

use std::collections::BTreeMap;
use std::sync::Arc;

use config::expressions::RuleWithResponse;
use config::gateway::GatewayConfiguration;
use config::response::{Compression, ErrorResponse, RateLimitHeaders, TemplatePart, template_parts};
use config::route::Route;
use http::{HeaderValue, StatusCode};
use message::rejection::{ProblemType, Rejection};

use crate::error::RouteError;

/// The top-level settings, or those of a route with the top-level ones filled in.
#[derive(Clone, Debug, Default)]
pub struct ResponseRules {
    /// `None`: responses are not compressed.
    pub compression: Option<Arc<Compression>>,
    pub rate_limit_headers: RateLimitHeaders,
    /// The route's, then the top-level ones.
    error_bodies: Vec<Arc<ErrorBody>>,
    /// The bodies of the route's `require`, by the name of their rule.
    rule_bodies: BTreeMap<String, Arc<ErrorBody>>,
}

impl ResponseRules {
    /// # Errors
    /// An error body is invalid.
    pub fn top_level(document: &GatewayConfiguration) -> Result<Self, RouteError> {
        Self::default().overridden(
            document.compression.as_ref(),
            document.rate_limit_headers,
            &document.error_responses,
        )
    }

    /// The rules of `route`, given the top-level ones.
    ///
    /// # Errors
    /// An error body is invalid.
    pub fn for_route(&self, route: &Route) -> Result<Self, RouteError> {
        let mut rules =
            self.overridden(route.compression.as_deref(), route.rate_limit_headers, &route.error_responses)?;
        for (name, rule) in &route.require {
            if let Some(RuleWithResponse { body: Some(body), content_type, .. }) = rule.response() {
                rules.rule_bodies.insert(name.clone(), Arc::new(ErrorBody::new(body, content_type)?));
            }
        }
        Ok(rules)
    }

    fn overridden(
        &self,
        compression: Option<&Compression>,
        rate_limit_headers: Option<RateLimitHeaders>,
        errors: &[ErrorResponse],
    ) -> Result<Self, RouteError> {
        let own = errors.iter().map(|error| ErrorBody::compile(error).map(Arc::new));
        Ok(Self {
            compression: match compression {
                Some(own) => own.enabled.then(|| Arc::new(own.clone())),
                None => self.compression.clone(),
            },
            rate_limit_headers: rate_limit_headers.unwrap_or(self.rate_limit_headers),
            error_bodies: own.chain(self.error_bodies.iter().cloned().map(Ok)).collect::<Result<_, _>>()?,
            rule_bodies: BTreeMap::new(),
        })
    }

    /// The body of the rule that has rejected a request, or else the first custom body that applies.
    pub fn error_body(&self, rejection: &Rejection) -> Option<&ErrorBody> {
        match rejection.rule_response().and_then(|(name, _)| self.rule_bodies.get(name)) {
            Some(own) => Some(own),
            None => self.first_match(rejection.problem_type(), rejection.status()),
        }
    }

    fn first_match(&self, problem: ProblemType, status: StatusCode) -> Option<&ErrorBody> {
        self.error_bodies.iter().map(Arc::as_ref).find(|body| {
            (body.problems.is_empty() || body.problems.contains(&problem))
                && (body.statuses.is_empty() || body.statuses.contains(&status.as_u16()))
        })
    }
}

/// A custom error body.
#[derive(Debug)]
pub struct ErrorBody {
    /// What it applies to. An empty list stands for all.
    problems: Vec<ProblemType>,
    statuses: Vec<u16>,
    pub content_type: HeaderValue,
    pub parts: Vec<TemplatePart>,
}

impl ErrorBody {
    fn compile(error: &ErrorResponse) -> Result<Self, RouteError> {
        let named = |name: &String| {
            let slug = name.trim_prefix("urn:quorumgate:problem:");
            let problem = ProblemType::ALL.iter().copied().find(|problem| problem.slug() == slug);
            problem.ok_or_else(|| RouteError::invalid("problem type", name))
        };
        Ok(Self {
            problems: error.types.iter().map(named).collect::<Result<_, _>>()?,
            statuses: error.statuses.clone(),
            ..Self::new(&error.body, &error.content_type)?
        })
    }

    fn new(body: &str, content_type: &str) -> Result<Self, RouteError> {
        Ok(Self {
            problems: Vec::new(),
            statuses: Vec::new(),
            content_type: HeaderValue::from_bytes(content_type.as_bytes())
                .map_err(|_| RouteError::invalid("content type", content_type))?,
            parts: template_parts(body).map_err(|name| RouteError::invalid("placeholder", name))?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The rules of a route with the keys `own`, in a configuration with the keys `top`.
    fn rules(top: &str, own: &str) -> Result<ResponseRules, RouteError> {
        let route = "name: r, match: {path: /}, access: public, respond: {status: 200}";
        let text = format!("{{upstreams: {{}}, routes: [{{{route}, {own}}}], {top}}}");
        let document = config::gateway::parse(&text).expect("valid").value;
        ResponseRules::top_level(&document)?.for_route(&document.routes[0])
    }

    #[test]
    fn a_route_inherits_the_settings_that_it_does_not_override() {
        let top = "compression: {level: 5}, rate_limit_headers: {x_ratelimit: true}";
        let uncompressed = rules(top, "compression: {enabled: false}").expect("valid");
        assert!(uncompressed.compression.is_none() && uncompressed.rate_limit_headers.x_ratelimit);
        let standard = rules(top, "rate_limit_headers: {}").expect("valid");
        assert!(!standard.rate_limit_headers.x_ratelimit);
        assert_eq!(standard.compression.map(|compression| compression.level), Some(5));
    }

    #[test]
    fn the_first_matching_error_body_applies_and_those_of_the_route_come_first() {
        let top = "error_responses: [{statuses: [429, 404], body: x, content_type: a/top}]";
        let own = "error_responses: [{types: over-quota, body: x, content_type: a/own}]";
        let rules = rules(top, own).expect("valid");
        let chosen = |problem: ProblemType| {
            rules.first_match(problem, problem.status()).and_then(|body| body.content_type.to_str().ok())
        };
        assert_eq!(chosen(ProblemType::OverQuota), Some("a/own"));
        assert_eq!(chosen(ProblemType::TooManyKeys), Some("a/top"));
        assert_eq!(chosen(ProblemType::UpstreamSlow), None);
    }

    #[test]
    fn an_unknown_problem_type_is_an_error() {
        let own = "error_responses: [{types: over-qota, body: x, content_type: a/b}]";
        let error = rules("compression: {}", own).expect_err("a misspelled type");
        assert!(error.to_string().contains("over-qota"), "{error}");
    }
}
