//! Validates each quota's settings against its kind, and the limits that plans and tenants set for it.

use std::collections::BTreeMap;

use super::names::Names;
use crate::amount::{Amount, Unit};
use crate::configuration::PartialConfiguration;
use crate::diagnostic::Expected;
use crate::findings::{Findings, ValuePath};
use crate::ids::QuotaName;
use crate::period::PeriodKind;
use crate::quota::{KeyPart, LimitValue, Quota, QuotaKind};
use crate::section::Partial;
use crate::yaml::quote;

/// `None` if the quota's limit, period or unit is invalid.
pub(super) fn kind_of(quota: &Partial<Quota>) -> Option<QuotaKind> {
    Some(QuotaKind::of(quota.limit?, quota.period.flatten()))
}

pub(super) fn check(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let quotas = ValuePath::section("quotas");
    for quota in &configuration.quotas {
        let (Some(name), Some(limit), Some(kind)) = (&quota.name, quota.limit, kind_of(quota)) else {
            continue;
        };
        let path = quotas.key(name.as_str());
        let unit = quota.unit.unwrap_or_default();

        match kind {
            QuotaKind::Calendar(period) => check_calendar(quota, period, &path, findings),
            QuotaKind::Rate | QuotaKind::Concurrency => check_without_period(quota, kind, &path, findings),
        }

        if quota.exclude_cached == Some(true) && (kind, unit) != (QuotaKind::Rate, Unit::Tokens) {
            let expected = "a rate limit of tokens, such as {unit: tokens, limit: 500000/min}";
            findings.key_error(
                &path.key("exclude_cached"),
                "`exclude_cached` in another kind of quota",
                expected,
            );
        }

        if let LimitValue::Amount(amount) = limit {
            let key = if kind == QuotaKind::Concurrency { "concurrent" } else { "limit" };
            check_amount(amount, quota, &path.key(key), findings);
        }
    }

    check_renames(configuration, findings);
}

/// Two quotas with the same original name, key, kind and unit would count in the same buckets or accounts.
fn check_renames(configuration: &PartialConfiguration, findings: &mut Findings<'_>) {
    let quotas = ValuePath::section("quotas");
    let mut identities = BTreeMap::new();
    for quota in &configuration.quotas {
        let (Some(name), Some(kind)) = (&quota.name, kind_of(quota)) else { continue };
        let old = quota.renamed_from.as_ref().and_then(Option::as_ref);
        let original = old.unwrap_or(name);
        let unit = quota.unit.unwrap_or_default();
        let identity = (original, &quota.key, kind == QuotaKind::Rate, quota.period.flatten(), unit);
        if old == Some(name) {
            let path = quotas.key(name.as_str());
            findings.error(&path.key("renamed_from"), "the quota's own name", "its previous name");
        } else if let Some(other) = identities.insert(identity, name).filter(|other| *other != name) {
            let path = quotas.key(if old.is_some() { name } else { other }.as_str());
            let found = format!("`{other}` and `{name}`, which would share the usage of `{original}`");
            findings.error(&path.key("renamed_from"), found, "only one of them").help =
                Some("a renamed quota replaces the old one; give an additional quota a new name".into());
        }
    }
}

fn check_calendar(
    quota: &Partial<Quota>,
    period: PeriodKind,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if is_fixed_window(quota) {
        check_fixed_window(quota, period, path, findings);
    }

    if quota.time_zone.is_some() && !period.uses_time_zone() {
        findings.key_warning(
            &path.key("time_zone"),
            format!("`time_zone` has no effect with `period: {period}`."),
        );
    }
    if quota.keep_periods.is_some() && period == PeriodKind::Never {
        findings.key_warning(
            &path.key("keep_periods"),
            "`keep_periods` has no effect with `period: never`.".into(),
        );
    }
    if quota.notify_final == Some(true) && period == PeriodKind::Never {
        findings.key_warning(
            &path.key("notify_final"),
            "`notify_final` has no effect with `period: never`.".into(),
        );
    }
}

fn is_fixed_window(quota: &Partial<Quota>) -> bool {
    quota.period.flatten().is_some() && quota.key.iter().flatten().any(KeyPart::is_client_controlled)
}

const FIXED_WINDOW: &str = "a quota that counts by a value, an address or a header";

/// Rejects the settings that need recorded usage.
fn check_fixed_window(
    quota: &Partial<Quota>,
    period: PeriodKind,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    if period == PeriodKind::Never {
        let found = format!("`period: never` in {FIXED_WINDOW}");
        findings.error(&path.key("period"), found, "a period that ends, such as `day`").help =
            Some("a client can invent such keys, and they would be stored forever".into());
    }

    let usage_keys = [
        ("keep_periods", quota.keep_periods.is_some()),
        ("notify_at", quota.notify_at.is_some()),
        ("notify_final", quota.notify_final == Some(true)),
        ("overflow", matches!(quota.overflow, Some(Some(_)))),
    ];
    for (key, _) in usage_keys.into_iter().filter(|(_, is_set)| *is_set) {
        let expected = "a key whose usage is recorded: `tenant`, `client`, `route`, a claim or `all`";
        findings.key_error(&path.key(key), format!("`{key}` in {FIXED_WINDOW}"), expected);
    }
}

fn check_without_period(
    quota: &Partial<Quota>,
    kind: QuotaKind,
    path: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let kind_name = if kind == QuotaKind::Rate { "a rate limit" } else { "a concurrency limit" };

    let calendar_keys = [
        ("period", quota.period.flatten().is_some()),
        ("time_zone", quota.time_zone.is_some()),
        ("on_crash", quota.on_crash.is_some()),
        ("overdraft", quota.overdraft.is_some()),
        ("keep_periods", quota.keep_periods.is_some()),
        ("notify_at", quota.notify_at.is_some()),
        ("notify_final", quota.notify_final == Some(true)),
        ("overflow", matches!(quota.overflow, Some(Some(_)))),
    ];
    for (key, _) in calendar_keys.into_iter().filter(|(_, is_set)| *is_set) {
        findings.key_error(&path.key(key), format!("`{key}` in {kind_name}"), CALENDAR_QUOTA);
    }

    if quota.wait.flatten() > Some(Quota::SHORT_WAIT_MAX) {
        findings.error(
            &path.key("wait"),
            format!("a long wait in {kind_name}"),
            "at most 10s, unless the quota has a `period`",
        );
    }

    match quota.unit.unwrap_or_default() {
        Unit::Requests => {}
        Unit::Tokens if kind == QuotaKind::Rate => {}
        unit if kind == QuotaKind::Rate => {
            findings
                .error(&path.key("unit"), format!("{unit} in {kind_name}"), "`requests` or `tokens`")
                .help =
                Some(format!("money needs a period, as in {{unit: {unit}, limit: 500, period: month}}"));
        }
        unit => drop(findings.error(&path.key("unit"), format!("{unit} in {kind_name}"), "`requests`")),
    }
}

const CALENDAR_QUOTA: &str = "a calendar quota, such as {limit: 10000, period: month}";

fn check_amount(amount: Amount, quota: &Partial<Quota>, path: &ValuePath<'_>, findings: &mut Findings<'_>) {
    let unit = quota.unit.unwrap_or_default();
    if kind_of(quota) == Some(QuotaKind::Concurrency) && amount.included().is_some() {
        findings.error(path, "a soft limit in a concurrency limit", "a number such as 20, or `unlimited`");
    } else if is_fixed_window(quota) && amount.included().is_some() {
        findings.error(
            path,
            format!("a soft limit in {FIXED_WINDOW}"),
            "a number, because its usage is not billed",
        );
    } else if let Err(bad) = amount.check_in(unit) {
        findings.error(path, format!("{amount} {unit}"), Expected::from(bad).expected);
    }
}

/// Validates one entry of the `limits` of a plan or a tenant.
pub(super) fn check_override(
    names: &Names<'_>,
    name: &QuotaName,
    limit: LimitValue,
    limits: &ValuePath<'_>,
    findings: &mut Findings<'_>,
) {
    let path = limits.key(name.as_str());
    let Some(quota) = names.quotas.get(name.as_str()) else {
        findings.unknown_key(&path, name.as_str(), "a quota", names.quotas.keys().copied());
        return;
    };
    if quota.key.as_ref().is_some_and(|key| !key.contains(&KeyPart::Tenant)) {
        findings.key_error(&path, quote(name.as_str()), "a quota whose key includes `tenant`");
        return;
    }

    let expected = match (kind_of(quota), limit) {
        (None, _) | (Some(QuotaKind::Rate), LimitValue::Rate(_) | LimitValue::Amount(Amount::Unlimited)) => {
            return;
        }
        (Some(QuotaKind::Rate), LimitValue::Amount(_)) => {
            format!("a rate such as 100/s, or `unlimited`, because `{name}` is a rate limit")
        }
        (Some(_), LimitValue::Amount(amount)) => {
            return check_amount(amount, quota, &path, findings);
        }
        (Some(QuotaKind::Calendar(period)), LimitValue::Rate(_)) => {
            format!("an amount such as 10000, or `unlimited`, because `{name}` has `period: {period}`")
        }
        (Some(QuotaKind::Concurrency), LimitValue::Rate(_)) => {
            format!("a number such as 20, or `unlimited`, because `{name}` is a concurrency limit")
        }
    };
    findings.error(&path, limit.to_string(), expected);
}
