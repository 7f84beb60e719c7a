//! Explains where a metered route sends the requests for each model.

use config::gateway::GatewayConfiguration;
use config::meter::Model;
use config::model_routing::ModelMatch;
use config::route::Route;
use llm::endpoint::{self, Endpoint};
use message::paths;
use message::received::Received;

/// One line for each model that the request's endpoint can run, or one that says why it runs none.
pub(super) fn describe(
    configuration: &GatewayConfiguration,
    route: &Route,
    received: &Received,
) -> Vec<String> {
    let Some(meter) = route.meter.as_ref().filter(|meter| meter.is_llm()) else { return Vec::new() };
    let path = paths::for_upstream(route, received.path());
    let call = match endpoint::classify(&meter.api, received.method(), &path) {
        Ok(Endpoint::Model(call)) => call,
        Ok(Endpoint::ModelList { .. }) => return vec!["lists the models that the caller may use".to_owned()],
        Err(error) => return vec![format!("rejects the request with 404: {error}")],
    };

    let is_served = |model: &Model| meter.apis_of(model).any(|api| api == call.api);
    let line = |model: &Model| {
        let upstreams: Vec<&str> = match &model.upstream {
            Some(upstream) => vec![upstream.as_str()],
            None => route.upstreams().map(|name| name.as_str()).collect(),
        };
        let mut line = format!("sends {} to {}", model.name, upstreams.join(" or "));
        if let Some(name) = &model.provider_model {
            line += &format!(" as {name}");
        }

        for fallback in ModelMatch::of(model).fallbacks(&configuration.models) {
            if is_served(fallback.model) && !call.counts_tokens {
                line += &format!(", then tries {}", fallback.name());
            }
        }
        line
    };
    configuration.models.iter().filter(|model| is_served(model)).map(line).collect()
}
