//! What a change of the configuration would do: its differences, and warnings about their effects.

use std::collections::BTreeSet;

use config::diff::{Difference, add_billing_differences, contract_differences, differences};
use config::export::to_yaml;
use config::gateway::GatewayConfiguration;
use config::generated::is_generated;
use config::identity::Issuer;
use config::period::TimeZone;
use config::quota::{Quota, QuotaKind};
use config::route::Route;
use control::revisions::renames::is_compatible;
use data_encoding::HEXLOWER;
use state::key::limit_id;
use state::view::View;
use world::UnixMs;

use super::source::VerifiedSource;

/// The routes or quotas that warnings of one kind name.
const NAMED_MAX: usize = 20;

/// How `document`, whose keys are resolved, differs from the active configuration.
pub fn changes(view: &View, document: &GatewayConfiguration, text: Option<&str>) -> Vec<Difference> {
    let active = VerifiedSource::active(view);
    let found = match (active.text(), text) {
        (_, Some(text)) if view.configuration.is_none() => differences("{}", text),
        (Some(before), Some(text)) => differences(before, text),
        _ => differences(&to_yaml(active.document()), &to_yaml(document)),
    };
    let mut changes = found.unwrap_or_default();
    add_billing_differences(active.document(), document, &mut changes);
    changes.extend(key_changes(active.document(), document));
    changes.extend(contract_differences(&active.document().contract_hashes(), &document.contract_hashes()));
    changes.extend(time_zone_changes(active.document(), document));
    changes
}

/// A zone's rule comes from the program's time zone database, so it can change while the YAML does not.
fn time_zone_changes(before: &GatewayConfiguration, after: &GatewayConfiguration) -> Vec<Difference> {
    let show = |zone: &TimeZone| Some(format!("{zone} with the rule {}", zone.rule()));
    let change = |quota: &Quota| {
        let old = &before.quota(quota.name.as_str())?.time_zone;
        (old.name() == quota.time_zone.name() && *old != quota.time_zone).then(|| Difference {
            path: format!("quotas.{}.time_zone", quota.name),
            before: show(old),
            after: show(&quota.time_zone),
        })
    };
    after.quotas.iter().filter_map(change).collect()
}

/// Keys come from files and identity providers, so they can change while the YAML does not.
fn key_changes(before: &GatewayConfiguration, after: &GatewayConfiguration) -> Vec<Difference> {
    let change = |issuer: &Issuer| {
        let old = before.issuers.iter().find(|old| old.name == issuer.name)?;
        (old.active_keys() != issuer.active_keys()).then(|| Difference {
            path: format!("issuers.{}.keys", issuer.name),
            before: Some(fingerprint(old)),
            after: Some(fingerprint(issuer)),
        })
    };
    after.issuers.iter().filter_map(change).collect()
}

fn fingerprint(issuer: &Issuer) -> String {
    let keys = serde_json::to_value(issuer.active_keys()).unwrap_or_default().to_string();
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, keys.as_bytes());
    let hex = HEXLOWER.encode(&digest.as_ref()[..8]);
    format!("key material {hex}")
}

/// Warns about effects that the differences do not reveal.
pub fn warnings(before: &GatewayConfiguration, after: &GatewayConfiguration) -> Vec<String> {
    let mut warnings = credential_warnings(before, after);
    warnings.extend(
        after.quotas.iter().filter_map(|quota| quota_warning(before.quota(quota.name.as_str())?, quota)),
    );
    warnings.extend(rename_warnings(before, after));
    warnings
}

/// Warns if a rate limit seems to be renamed without `renamed_from`. The losses of a change cover the quotas
/// that record usage.
fn rename_warnings(before: &GatewayConfiguration, after: &GatewayConfiguration) -> Vec<String> {
    fn only_in<'c>(one: &'c GatewayConfiguration, other: &GatewayConfiguration) -> Vec<&'c Quota> {
        let ids: BTreeSet<_> = other.quotas.iter().map(limit_id).collect();
        let quotas = one.quotas.iter().filter(|quota| !ids.contains(&limit_id(quota)));
        // Only the Kubernetes controller can name the quotas that it generates.
        quotas.filter(|quota| !is_generated(quota.name.as_str())).collect()
    }

    let added = only_in(after, before);
    let warning = |old: &Quota| {
        let new = added.iter().find(|new| new.name != old.name && is_compatible(old, new))?;
        Some(format!(
            "Quota \"{}\" is removed, and \"{}\" starts with its full limit for every client. If that is its \
             new name, add `renamed_from: {0}` to keep what clients have used.",
            old.name, new.name
        ))
    };
    let removed = only_in(before, after).into_iter();
    let refilled = removed.filter(|old| !old.records_usage() && old.kind() != QuotaKind::Concurrency);
    refilled.filter_map(warning).take(NAMED_MAX).collect()
}

/// Warns about routes that name a listener which this node lacks. `check` cannot know that, because it is in
/// the node file.
pub fn listener_warnings(document: &GatewayConfiguration, known: &[String]) -> Vec<String> {
    let warning = |route: &Route| {
        let unknown = route.matches.listeners.iter().find(|name| {
            document.listener(name.as_str()).is_none() && known.iter().all(|it| it != name.as_str())
        })?;
        Some(format!(
            "Route \"{}\" matches the listener \"{unknown}\", but this node has only: {}. Correct the name, \
             or add the listener to the node files.",
            route.name,
            known.join(", ")
        ))
    };
    document.all_routes().filter_map(|route| warning(&route)).take(NAMED_MAX).collect()
}

/// Warns about newly used time zones that depart from their yearly rule within a year.
pub fn time_zone_warnings(
    before: Option<&GatewayConfiguration>,
    after: &GatewayConfiguration,
    now: UnixMs,
) -> Vec<String> {
    let minute = u32::try_from(now.0 / 60_000).unwrap_or(u32::MAX);
    let used = before.iter().flat_map(|it| &it.quotas).map(|quota| &quota.time_zone);
    let mut seen: BTreeSet<_> = used.map(|zone| (zone.name(), zone.rule())).collect();
    let zones = after.quotas.iter().map(|quota| &quota.time_zone);
    let warning = |zone: &TimeZone| {
        Some(format!(
            "Periods in {zone} follow its yearly rule, but local time differs from that rule on {}. On such \
             days, periods do not start at local midnight. If they must match another system's periods, use \
             UTC in both.",
            zone.next_exception(minute)?
        ))
    };
    zones.filter(|zone| seen.insert((zone.name(), zone.rule()))).filter_map(warning).collect()
}

/// Warns if a rate limit or a concurrency limit changes its kind. The losses of a change cover calendar
/// quotas.
fn quota_warning(before: &Quota, after: &Quota) -> Option<String> {
    (before.period.is_none() && before.kind() != after.kind())
        .then(|| format!("Quota \"{}\" becomes another kind of quota. Its usage starts at 0.", after.name))
}

/// Warns about routes whose upstream would stop receiving the client's credential.
fn credential_warnings(before: &GatewayConfiguration, after: &GatewayConfiguration) -> Vec<String> {
    let forwards = |route: &Route| route.access.credentials().map(|access| access.forward_credential);
    let forwarding: BTreeSet<_> =
        before.routes.iter().filter(|route| forwards(route) == Some(true)).map(|route| &route.name).collect();
    let mut stopping = after
        .routes
        .iter()
        .filter(|route| forwards(route) == Some(false) && forwarding.contains(&route.name));
    let warning = |route: &Route| {
        format!(
            "Route \"{}\" stops forwarding the Authorization header to its upstream. Set \
             access.forward_credential: true to keep it.",
            route.name
        )
    };
    let mut warnings: Vec<String> = stopping.by_ref().take(NAMED_MAX).map(warning).collect();
    match stopping.count() {
        0 => {}
        more => warnings.push(format!("{more} more routes stop forwarding the Authorization header.")),
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_quota(keys: &str) -> GatewayConfiguration {
        let text = format!("{{upstreams: {{}}, routes: [], quotas: {{q: {{key: tenant, {keys}}}}}}}");
        config::gateway::parse(&text).expect("it is valid").value
    }

    #[test]
    fn a_change_that_restarts_usage_gets_a_warning() {
        let warned = |after| warnings(&with_quota("limit: 5/d"), &with_quota(after)).concat();
        assert_eq!(warned("limit: 9/d, mode: shadow"), "");
        assert!(warned("limit: 5, period: day").contains("Its usage starts at 0"));
    }

    #[test]
    fn a_renamed_rate_limit_gets_a_warning_unless_it_keeps_its_buckets() {
        let warned = |quota: &str| {
            let text = format!("{{upstreams: {{}}, routes: [], quotas: {{{quota}}}}}");
            warnings(&with_quota("limit: 5/d"), &config::gateway::parse(&text).expect("valid").value).concat()
        };
        assert!(warned("daily: {key: tenant, limit: 5/d}").contains("add `renamed_from: q`"));
        assert_eq!(warned("daily: {key: tenant, limit: 5/d, renamed_from: q}"), "");
        assert_eq!(warned("other: {key: all, limit: 5/d}"), "");
    }

    #[test]
    fn a_misspelled_listener_is_reported() {
        let text = "{upstreams: {}, routes: [{name: r, match: {path: /, listeners: [office]}, access: \
                    public, respond: {status: 200}}]}";
        let document = config::gateway::parse(text).expect("valid").value;
        assert_eq!(listener_warnings(&document, &["office".to_owned()]), [""; 0]);
        assert!(listener_warnings(&document, &["http".to_owned()])[0].contains("has only: http."));
    }

    #[test]
    fn a_zone_that_departs_from_its_rule_is_reported_when_it_is_first_used() {
        let start_of_2024 = UnixMs(1_704_067_200_000);
        let after = with_quota("limit: 5, period: day, time_zone: Asia/Almaty");
        assert!(time_zone_warnings(None, &after, start_of_2024)[0].contains("on 2024-01-01"));
        assert_eq!(time_zone_warnings(Some(&after), &after, start_of_2024), [""; 0]);
    }

    #[test]
    fn a_new_rule_of_the_same_time_zone_is_a_difference() {
        let after = with_quota("limit: 5, period: day, time_zone: Asia/Tokyo");
        let mut before = after.clone();
        assert_eq!(time_zone_changes(&before, &after), []);
        before.quotas[0].time_zone = TimeZone::with_rule("Asia/Tokyo", "JST-8").expect("a valid rule");
        let changes = time_zone_changes(&before, &after);
        assert_eq!(changes[0].after.as_deref(), Some("Asia/Tokyo with the rule JST-9"));
    }
}
