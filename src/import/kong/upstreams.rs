//! A service becomes an upstream. If its host names a Kong upstream, the targets of that are its endpoints.

use http::Uri;
use serde_json::{Value, json};

use super::entities::METADATA;
use super::{Converter, Draft};
use crate::source::{Item, Result};

const WEIGHT_MAX: i64 = 1_000;
/// Kong's default, which is also the highest `retries_max`.
const RETRIES: i64 = 5;

impl<'a> Converter<'a> {
    /// Sets the route's upstream, and returns the service's path.
    pub(super) fn add_upstream(
        &mut self,
        index: usize,
        preserve_host: bool,
        draft: &mut Draft,
    ) -> Result<String> {
        let entities = self.entities;
        let service = &entities.services.items[index];
        let get = |key| entities.setting("service", service, key);

        let url = self.service_url(service)?.parse::<Uri>().unwrap_or_default();
        let scheme = match url.scheme_str() {
            Some("http" | "ws" | "grpc") => "http",
            Some("https" | "wss" | "grpcs") => "https",
            _ => {
                draft.block(&get("url"), "The service has no valid HTTP or gRPC URL.");
                return Ok(String::new());
            }
        };
        if scheme == "https" && !get("tls_verify").flag_or(false)? {
            self.warn(service, "The service's certificate is now verified. For a private CA, set `tls.ca`.");
        }

        let is_grpc = matches!(url.scheme_str(), Some("grpc" | "grpcs"));
        let milliseconds = |key| get(key).count().map(|ms| ms.unwrap_or(60_000));
        let read_ms = milliseconds("read_timeout")?;
        let mut upstream = json!({
            "endpoints": url.authority().map(|authority| format!("{scheme}://{authority}")),
            "protocol": is_grpc.then_some("http2"),
            "preserve_host": preserve_host,
            "retries_max": get("retries").count()?.unwrap_or(RETRIES).min(RETRIES),
            "connect_timeout": self.timeout(service, milliseconds("connect_timeout")?),
            "response_timeout": self.timeout(service, read_ms),
            "body_idle_timeout": self.timeout(service, read_ms.max(milliseconds("write_timeout")?)),
        });

        if let Some(&balancer) = url.host().and_then(|host| entities.upstreams.indexes.get(host)) {
            upstream["endpoints"] = self.endpoints(scheme, &entities.targets[balancer])?;
            let balancer = &entities.upstreams.items[balancer];
            self.add_balancing(balancer, &mut upstream)?;
            self.add_health_checks(balancer, &mut upstream)?;
            if let Some(host) = balancer.get("host_header").text()?
                && !preserve_host
                && draft.route["rewrite"].is_null()
            {
                draft.route["rewrite"] = json!({"host": host});
            }
        }

        let suffix = if preserve_host { "-preserve-host" } else { "" };
        let wanted = format!("{}{suffix}", entities.services.name(index)?.unwrap_or("service"));
        let name = draft.or_block(self.define("upstreams", index, &wanted, service, upstream));
        draft.route["upstream"] = json!(name);
        Ok(url.path().to_owned())
    }

    fn service_url(&self, service: &Item<'a>) -> Result<String> {
        let get = |key| self.entities.setting("service", service, key);
        if let Some(url) = get("url").text()? {
            return Ok(url.to_owned());
        }

        let protocol = get("protocol").text()?.unwrap_or("http");
        let host = get("host").required_text()?;
        let port = get("port").count()?.unwrap_or(80);
        let path = get("path").text()?.unwrap_or_default();
        Ok(format!("{protocol}://{host}:{port}{path}"))
    }

    fn timeout(&mut self, service: &Item<'_>, ms: i64) -> String {
        if ms > 3_600_000 {
            self.warn(service, "Timeouts are shortened to one hour.");
            return "1h".to_owned();
        }
        if ms % 1_000 == 0 { format!("{}s", ms / 1_000) } else { format!("{ms}ms") }
    }

    fn endpoints(&mut self, scheme: &str, targets: &[Item<'a>]) -> Result<Value> {
        let mut endpoints = Vec::new();
        for target in targets {
            self.warnings.extend(target.unconverted(&format!("target weight upstream failover {METADATA}"))?);
            let address = target.get("target").required_text()?;
            let port = if address.contains(':') && !address.ends_with(']') { "" } else { ":8000" };
            let weight =
                self.entities.setting("target", target, "weight").integer(0..=65_535)?.unwrap_or(100);
            if weight > 0 {
                endpoints.push((
                    format!("{scheme}://{address}{port}"),
                    weight,
                    target.get("failover").flag_or(false)?,
                ));
            }
        }

        let heaviest = endpoints.iter().map(|(_, weight, _)| *weight).fold(WEIGHT_MAX, i64::max);
        let endpoint = |(url, weight, is_backup): (String, i64, bool)| {
            let weight = (weight * WEIGHT_MAX / heaviest).max(1);
            json!({"url": url, "weight": weight, "backup": is_backup.then_some(true)})
        };
        Ok(endpoints.into_iter().map(endpoint).collect())
    }

    fn add_balancing(&mut self, balancer: &Item<'a>, upstream: &mut Value) -> Result<()> {
        let entities = self.entities;
        let get = |key| entities.setting("upstream", balancer, key);
        let known = "name targets algorithm slots host_header healthchecks hash_on hash_on_header \
            hash_on_cookie hash_on_cookie_path hash_fallback sticky_sessions_cookie_path";
        self.warnings.extend(balancer.unconverted(&format!("{known} {METADATA}"))?);
        if get("hash_fallback").text()?.is_some_and(|fallback| fallback != "none") {
            self.warn(&get("hash_fallback"), "A hash has no fallback.");
        }

        let algorithm = get("algorithm").text()?.unwrap_or("round-robin");
        let hash_on = get("hash_on").text()?.unwrap_or("none");
        upstream["balance"] = match (algorithm, hash_on) {
            ("least-connections", _) => Value::Null,
            ("latency", _) => json!("latency"),
            (_, "ip") => json!({"hash": "address"}),
            (_, "consumer") => json!({"hash": "client"}),
            (_, "header") => json!({"hash": {"header": get("hash_on_header").required_text()?}}),
            (_, "cookie") => {
                self.warn(
                    &get("hash_on"),
                    "The gateway does not create this cookie, so the service must set it.",
                );
                json!({"hash": {"cookie": get("hash_on_cookie").required_text()?}})
            }
            ("round-robin" | "consistent-hashing", "none") => json!("round-robin"),
            _ => {
                self.warn(balancer, "This kind of load balancing is replaced with round robin.");
                json!("round-robin")
            }
        };
        Ok(())
    }

    fn add_health_checks(&mut self, balancer: &Item<'a>, upstream: &mut Value) -> Result<()> {
        let checks = self.entities.setting("upstream", balancer, "healthchecks");
        let positive = |item: Item<'_>| item.number().map(|number| number.filter(|number| *number > 0.0));
        let threshold =
            |item: Item<'_>| positive(item).map(|count| count.map(|count| count.min(100.0) as u8));

        let active = checks.get("active");
        let healthy = active.get("healthy");
        let unhealthy = active.get("unhealthy");
        if let Some(interval) = positive(healthy.get("interval"))?.or(positive(unhealthy.get("interval"))?) {
            self.warn(
                &active,
                "An HTTP health check now sends no custom headers, and expects 2xx. \
                 Others only open a connection.",
            );
            let is_http = matches!(active.get("type").text()?, None | Some("http" | "https"));
            let failures = unhealthy.get(if is_http { "http_failures" } else { "tcp_failures" });
            upstream["health_check"] = json!({
                "path": is_http.then_some(active.get("http_path").text()?.unwrap_or("/")),
                "interval": format!("{}s", interval.clamp(1.0, 3_600.0)),
                "timeout": positive(active.get("timeout"))?.map(|seconds| format!("{seconds}s")),
                "healthy_after": threshold(healthy.get("successes"))?,
                "unhealthy_after": threshold(failures)?,
            });
        }

        let passive_failures = checks.get("passive").get("unhealthy").get("http_failures");
        upstream["eject_after"] = json!(threshold(passive_failures)?);
        Ok(())
    }
}
