//! Rejects headers and query parameters that select a model, change a price or hide the usage.

use http::HeaderMap;
use message::content_coding::is_encoded;
use message::rejection::MeterError;

/// Google's field mask, Vertex AI's service tier, and Azure's choice of a deployment.
const HEADERS: [&str; 4] = [
    "x-goog-fieldmask",
    "x-vertex-ai-llm-shared-request-type",
    "azureml-model-deployment",
    "x-ms-oai-image-generation-deployment",
];

/// Checks the head of a request that runs a model.
///
/// # Errors
/// If the meter could not read the body or the response, or would bill another price than the provider.
pub fn check_head(headers: &HeaderMap, query: Option<&str>) -> Result<(), MeterError> {
    if is_encoded(headers) {
        return Err(MeterError::EncodedBody);
    }
    if let Some(name) = HEADERS.into_iter().find(|name| headers.contains_key(*name)) {
        return Err(MeterError::unsupported(name));
    }

    for parameter in query.unwrap_or_default().split(['&', ';']) {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        // Google accepts its system parameters with and without `$`.
        let bare = name.trim_start_matches("%24").trim_start_matches('$').to_ascii_lowercase();
        // `model` selects another model. The others filter or reformat the response, which can hide its
        // usage.
        let is_rejected = match bare.as_str() {
            "callback" | "fields" | "model" => true,
            "alt" => !value.starts_with("json") && !value.starts_with("sse"),
            // An escape could spell any of these names. Only those of `[` and `]` are allowed.
            _ => bare.replace("%5b", "").replace("%5d", "").contains('%'),
        };
        if is_rejected {
            return Err(MeterError::unsupported(name));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use http::{HeaderName, HeaderValue};

    use super::*;

    #[test]
    fn a_field_mask_is_rejected_in_every_spelling() {
        for query in
            ["fields=a", "alt=sse&$fields=a", "%24Fields=a", "%66ields=a", "alt=proto", "model=large"]
        {
            assert!(check_head(&HeaderMap::new(), Some(query)).is_err(), "{query}");
        }
        for query in
            ["", "alt=sse", "%24alt=json%3Benum-encoding%3Dint", "beta=true&api-version=1", "a%5B%5D=1"]
        {
            assert_eq!(check_head(&HeaderMap::new(), Some(query)), Ok(()), "{query}");
        }
        let mask = (HeaderName::from_static("x-goog-fieldmask"), HeaderValue::from_static("candidates"));
        assert!(check_head(&HeaderMap::from_iter([mask]), None).is_err());
    }
}
