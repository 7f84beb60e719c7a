//! Selects the plugins of a route, and converts those that map to one key.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde_json::json;

use super::access::allow_and_deny;
use super::entities::Scope;
use super::limits::Identification;
use super::{Converter, Draft};
use crate::output::{self, distinct, non_empty};
use crate::source::{Item, Result, is_among};

/// Whether a plugin only observes or caches, so that a route is as protected without it.
pub(super) fn is_harmless(plugin: &str) -> bool {
    is_among(
        plugin,
        "correlation-id datadog file-log http-log loggly opentelemetry prometheus proxy-cache statsd syslog \
         tcp-log udp-log zipkin",
    )
}

impl<'a> Converter<'a> {
    pub(super) fn add_plugins(&mut self, route: usize, protocols: &[&str], draft: &mut Draft) -> Result<()> {
        // Of several plugins with the same name and consumer, only the most specific applies.
        let mut plugins = self.entities.plugins_of(route);
        let mut seen = BTreeSet::new();
        plugins.retain(|plugin| plugin.scope.has_group || seen.insert((plugin.name, plugin.scope.consumer)));

        let is_general = |scope: Scope| scope.consumer.is_none() && !scope.has_group;
        let config_of = |name: &str| {
            plugins
                .iter()
                .find(|plugin| plugin.name == name && is_general(plugin.scope))
                .map(|plugin| plugin.item.get("config"))
        };
        let anonymous = self.add_access(route, config_of, draft)?;
        let is_public = draft.route["access"].is_string();

        // A public route identifies no consumer, so only its general plugins apply.
        let mut limits = Vec::new();
        let mut has_unconverted_plugin = false;
        for plugin in plugins.iter().copied().filter(|plugin| !is_public || is_general(plugin.scope)) {
            let item = &plugin.item;
            if is_harmless(plugin.name) {
                self.warn(
                    item,
                    format!("The plugin {} is left out. It does not restrict access.", plugin.name),
                );
                continue;
            }
            if plugin.scope.consumer.is_some() && plugin.name != "rate-limiting" {
                // The consumer's credentials are left out instead.
                continue;
            }

            draft.block_others(
                item,
                "name instance_name config enabled protocols run_on route service consumer consumer_group",
            )?;
            let covered = item.get("protocols").texts_or(protocols)?;
            if !protocols.iter().all(|protocol| covered.contains(protocol)) {
                draft.block(&item.get("protocols"), "A plugin must apply to all protocols of its route.");
            }

            let config = item.get("config");
            match plugin.name {
                _ if plugin.scope.has_group => {
                    draft.block(item, "Plugins of consumer groups are not converted. Use plans.")
                }
                // `add_access` has converted these.
                "key-auth" | "jwt" | "acl" => {}
                "rate-limiting" => limits.push(plugin),
                "cors" => self.add_cors(&config, draft)?,
                "grpc-web" => add_grpc_web(&config, draft)?,
                "ip-restriction" => self.add_ip_restriction(&config, draft)?,
                "request-size-limiting" => add_size_limit(&config, draft)?,
                "request-termination" => add_termination(&config, draft)?,
                "request-transformer" => self.add_transformer("request", &config, draft)?,
                "response-transformer" => self.add_transformer("response", &config, draft)?,
                name => {
                    has_unconverted_plugin = true;
                    draft.block(item, format!("The plugin {name} is not converted."));
                }
            }
        }

        let consumers = match (is_public, has_unconverted_plugin) {
            (false, _) => Identification::Converted,
            (true, true) => Identification::Possible,
            (true, false) => Identification::Absent,
        };
        if consumers == Identification::Possible {
            let of_consumers = plugins.iter().copied().filter(|plugin| plugin.scope.consumer.is_some());
            limits.extend(of_consumers.filter(|plugin| plugin.name == "rate-limiting"));
        }

        if let Some(consumer) = anonymous {
            self.add_anonymous_limits(consumer, &limits, draft)?;
            if self.consumers[consumer].tenants.is_empty() {
                limits.retain(|plugin| plugin.scope.consumer != anonymous);
            }
        }
        self.add_limits(route, &limits, consumers, draft)
    }

    /// Whether `strip_path` has an effect. With the grpc-web plugin, it needs `pass_stripped_path`.
    pub(super) fn passes_stripped_path(&self, route: usize) -> Result<bool> {
        let plugins = self.entities.plugins_of(route);
        let Some(plugin) = plugins.iter().find(|plugin| plugin.name == "grpc-web") else { return Ok(true) };
        plugin.item.get("config").get("pass_stripped_path").flag_or(false)
    }

    fn add_cors(&mut self, config: &Item<'a>, draft: &mut Draft) -> Result<()> {
        let known = "origins methods headers exposed_headers credentials max_age allow_origin_absent";
        draft.block_others(config, &format!("{known} private_network"))?;
        if config.get("private_network").is_set() {
            self.warn(&config.get("private_network"), "Preflights do not allow private network access.");
        }

        let origins = self.cors_origins(config)?;
        let mut credentials = config.get("credentials").flag_or(false)?;
        if credentials && origins.contains(&"*") {
            self.warn(
                &config.get("credentials"),
                "This is left out, because it needs an explicit list of origins.",
            );
            credentials = false;
        }

        let names = |key: &str| -> Result<_> {
            let lists = config.get(key).texts()?;
            Ok(non_empty(distinct(
                lists.iter().flat_map(|list| list.split(',')).map(|name| name.trim().to_ascii_lowercase()),
            )))
        };
        let methods = config.get("methods").texts()?;
        let headers = names("headers")?;
        let exposed_headers = names("exposed_headers")?;
        let max_age_s = config.get("max_age").number()?;

        draft.route["cors"] = json!({
            "origins": distinct(origins),
            "credentials": credentials.then_some(true),
            "methods": non_empty(distinct(methods)),
            "headers": headers,
            "expose": exposed_headers,
            "max_age": max_age_s.map(|seconds| format!("{}s", seconds.clamp(0.0, 86_400.0))),
        });
        Ok(())
    }

    fn cors_origins(&mut self, config: &Item<'a>) -> Result<Vec<&'a str>> {
        let listed = config.get("origins").items()?;
        if listed.is_empty() {
            return Ok(vec!["*"]);
        }

        let mut origins = Vec::new();
        for item in &listed {
            let origin = item.required_text()?;
            // To Kong, any other `*` is part of a regular expression.
            if origin == "*"
                || (!origin.contains('*')
                    && output::validate(item, json!({"cors": {"origins": origin}})).is_ok())
            {
                origins.push(origin);
            } else {
                self.warn(
                    item,
                    "This origin is left out. Add it in the form https://app.example or \
                     https://*.example.com.",
                );
            }
        }
        Ok(origins)
    }

    fn add_ip_restriction(&mut self, config: &Item<'a>, draft: &mut Draft) -> Result<()> {
        draft.block_others(config, "allow deny whitelist blacklist status message")?;
        if config.get("status").is_set() || config.get("message").is_set() {
            self.warn(
                config,
                "A denial is a 403 with a problem document. `error_responses` can change its body.",
            );
        }
        // An invalid network stays as it is, and closes the route when that is validated.
        let normalize = |text: &str| {
            let network =
                config::host::parse_cidr(text).or_else(|| text.parse::<IpAddr>().ok().map(IpNet::from));
            network.map_or_else(|| text.to_owned(), |network| network.trunc().to_string())
        };
        let networks = |list: Vec<&str>| {
            non_empty(Vec::from_iter(list.into_iter().map(normalize).collect::<BTreeSet<_>>()))
        };
        let (allow, deny) = allow_and_deny(config, draft)?;
        draft.route["ip_restriction"] = json!({"allow": networks(allow), "deny": networks(deny)});
        Ok(())
    }
}

fn add_grpc_web(config: &Item<'_>, draft: &mut Draft) -> Result<()> {
    // `proto` closes the route: with it, the plugin also transcodes JSON.
    draft.block_others(config, "allow_origin_header pass_stripped_path")?;
    draft.route["grpc_web"] = json!(true);

    // The plugin responds to preflights itself, unless the cors plugin has done so.
    if draft.route["cors"].is_null() {
        draft.route["cors"] = json!({
            "origins": [config.get("allow_origin_header").text()?.unwrap_or("*")],
            "methods": ["POST"],
            "headers": ["content-type", "x-grpc-web", "x-user-agent"],
        });
    }
    Ok(())
}

fn add_size_limit(config: &Item<'_>, draft: &mut Draft) -> Result<()> {
    draft.block_others(config, "allowed_payload_size size_unit")?;
    let unit = match config.get("size_unit").text()? {
        None | Some("megabytes") => "MiB",
        Some("kilobytes") => "KiB",
        Some("bytes") => "B",
        Some(_) => return Err(config.get("size_unit").expected("megabytes, kilobytes or bytes")),
    };
    let size = config.get("allowed_payload_size").count()?.unwrap_or(128);
    draft.route["body_bytes_max"] = json!(format!("{size}{unit}"));
    Ok(())
}

fn add_termination(config: &Item<'_>, draft: &mut Draft) -> Result<()> {
    draft.block_others(config, "status_code message body content_type")?;
    let status = config.get("status_code").count()?.unwrap_or(503);
    // Kong's default, which also makes the 503 a maintenance page.
    let message = config.get("message").text()?.or((status == 503).then_some("Service unavailable"));
    let message = message.map(|message| json!({"message": message}).to_string());
    let body = config.get("body").text()?.or(message.as_deref());
    let body = if matches!(status, 204 | 205 | 304) { None } else { body };
    let content_type = config.get("content_type").text()?.unwrap_or("application/json; charset=utf-8");

    draft.route["respond"] =
        json!({"status": status, "body": body, "content_type": body.and(Some(content_type))});
    Ok(())
}
