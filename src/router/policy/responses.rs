//! How a route's responses are presented, compiled: compression, rate limit headers and custom error bodies.

use std::sync::Arc;

use config::gateway::GatewayConfiguration;
use config::response::{Compression, ErrorResponse, RateLimitHeaders, TemplatePart, template_parts};
use config::route::Route;
use http::HeaderValue;
use message::rejection::ProblemType;

use crate::error::RouteError;

/// The top-level settings, or those of a route with the top-level ones filled in.
#[derive(Clone, Debug, Default)]
pub struct ResponseRules {
    /// `None`: responses are not compressed.
    pub compression: Option<Arc<Compression>>,
    pub rate_limit_headers: RateLimitHeaders,
    /// The route's, then the top-level ones.
    error_bodies: Vec<Arc<ErrorBody>>,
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
        self.overridden(route.compression.as_deref(), route.rate_limit_headers, &route.error_responses)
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
        })
    }

    /// The first custom body that applies to an error.
    pub fn error_body(&self, problem: ProblemType) -> Option<&ErrorBody> {
        self.error_bodies.iter().map(Arc::as_ref).find(|body| body.problems.contains(&problem))
    }
}

/// A custom error body.
#[derive(Debug)]
pub struct ErrorBody {
    problems: Vec<ProblemType>,
    pub content_type: HeaderValue,
    pub parts: Vec<TemplatePart>,
}

impl ErrorBody {
    fn compile(error: &ErrorResponse) -> Result<Self, RouteError> {
        let named = |name: &String| {
            let slug = name.strip_prefix("urn:quorumgate:problem:").unwrap_or(name);
            let problem = ProblemType::ALL.iter().copied().find(|problem| problem.slug() == slug);
            problem.ok_or_else(|| RouteError::invalid("problem type", name))
        };
        let mut problems = match error.types.as_slice() {
            [] => ProblemType::ALL.to_vec(),
            names => names.iter().map(named).collect::<Result<_, _>>()?,
        };
        problems.retain(|problem| {
            error.statuses.is_empty() || error.statuses.contains(&problem.status().as_u16())
        });
        Ok(Self {
            problems,
            content_type: HeaderValue::from_str(&error.content_type)
                .map_err(|_| RouteError::invalid("content type", &error.content_type))?,
            parts: template_parts(&error.body).map_err(|name| RouteError::invalid("placeholder", name))?,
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
        let chosen = |problem| rules.error_body(problem).and_then(|body| body.content_type.to_str().ok());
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
