//! Warnings for a grant, reset or void that succeeds, but may not do what the operator meant. Pure.

use api::usage::time_of;
use config::ids::TenantId;
use state::accounts::{AccountId, Accounts, GrantRow, Label, UsageRow};
use state::view::View;

fn tenant_of(label: &Label) -> Option<TenantId> {
    TenantId::parse(label.tenant()?).ok()
}

/// The ID belongs to a grant that can no longer be spent, and repeating it has not changed that.
pub fn used_id(accounts: &Accounts, account: AccountId, id: &str) -> Option<String> {
    let fate = match accounts.grant(account.key.limit, id).and_then(|grant| grant.voided) {
        Some((at, _)) => format!("was voided at {}", time_of(at)),
        None if accounts.has_ended(account) => {
            format!("expired with its period at {}", time_of(accounts.bounds(account).end()?))
        }
        None => return None,
    };
    Some(format!("The grant with ID {id} {fate}. To grant again, use a new ID."))
}

pub fn no_effect(view: &View, row: &UsageRow) -> Option<String> {
    if let Some(tenant) = tenant_of(&row.label).filter(|it| view.tenants.suspension(it).is_some()) {
        return Some(format!(
            "Tenant {tenant} is suspended, so its requests are rejected until you run `quorumgate tenant \
             resume`."
        ));
    }

    let is_unlimited = row.limit.is_none() && row.included.is_none();
    if !is_unlimited {
        return None;
    }
    Some("The key's limit is `unlimited`, so this changes neither what it can use nor its bill.".to_owned())
}

/// The key had used more than its limit and grants: as overage, or by an overrun or an overdraft.
pub fn spent_at_once(grant: &GrantRow, before: &UsageRow) -> Option<String> {
    let excess = before.used.saturating_add(before.overage).saturating_sub(before.covered());
    if excess == 0 || grant.is_reset {
        return None;
    }

    let unit = grant.quota.unit;
    let advice = match excess.saturating_sub(before.overage) {
        0 => "That reduces the overage. If the grant was a mistake, invoice that amount by hand.".to_owned(),
        rest => format!("{} {unit} of that usage exceeded a hard limit.", unit.unscale(rest)),
    };
    Some(format!(
        "The key had used {} {unit} more than its limit and grants, so {} of this grant are spent at once, \
         and cannot be voided. {advice}",
        unit.unscale(excess),
        unit.unscale(excess.min(grant.amount))
    ))
}

pub fn kept_after_void(grant: &GrantRow) -> Option<String> {
    if grant.left == 0 {
        return None;
    }

    let unit = grant.quota.unit;
    let left = unit.unscale(grant.left);
    Some(format!(
        "The key keeps {left} {unit} of the grant, which nodes had reserved for its requests. Repeating the \
         void does not remove that amount. To keep a tenant from spending it, run `quorumgate tenant \
         suspend`."
    ))
}

/// Credit pays before the overage of a soft limit only when a node reports the usage.
pub fn unreported_before_void(view: &View, accounts: &Accounts, grant: &GrantRow) -> Option<String> {
    let Some((_, 1..)) = grant.voided else { return None };

    let has_soft_limit = |limit| {
        let key = grant.label.key_in(limit, grant.account.key, &grant.quota, view.secret);
        key.and_then(|key| accounts.current_usage(key)).is_some_and(|row| row.included.is_some())
    };
    let (_, quota) = accounts.active_quotas().find(|&(limit, quota)| {
        quota.overflow.as_ref() == Some(&grant.quota.name)
            && quota.spends_credit_before_overage()
            && has_soft_limit(limit)
    })?;
    Some(format!(
        "Nodes report usage after about a second. Requests that were unreported at the void are not deducted \
         from the removed amount, and can become overage in quota {}. Check `quorumgate usage` before you \
         refund.",
        quota.name
    ))
}

#[cfg(test)]
mod tests {
    use control::testing::TestCluster;
    use state::accounts::{AccountCommand, Adjustment, AdjustmentKind};

    use super::*;

    fn grant(account: AccountId, tenant: &str) -> Adjustment {
        Adjustment {
            id: "order-1".into(),
            key: account.key,
            label: Label::of_tenant(tenant),
            kind: AdjustmentKind::Grant(10),
        }
    }

    #[test]
    fn a_grant_that_no_request_can_spend_gets_a_warning() {
        let mut cluster = TestCluster::new("quotas: {q: {key: tenant, limit: unlimited, period: month}}");
        let acme = cluster.spend("acme", 1, 0);
        let typo = cluster.spend("amce", 0, 0);
        cluster.send(AccountCommand::Adjust(grant(typo, "amce")));
        let row = cluster.accounts().usage_of(acme).expect("a row");
        assert!(no_effect(&cluster.view, &row).expect("a warning").contains("unlimited"));
        assert_eq!(no_effect(&cluster.view, &UsageRow { included: Some(5), ..row }), None);

        assert_eq!(used_id(cluster.accounts(), typo, "order-1"), None);
        cluster.advance("2026-02-01");
        assert!(used_id(cluster.accounts(), typo, "order-1").expect("a warning").contains("expired"));
    }

    #[test]
    fn a_grant_that_pays_for_earlier_usage_gets_a_warning() {
        for (limit, advice) in [
            ("{included: 5, up_to: 50}", Some("reduces the overage")),
            ("5", Some("3 requests of that")),
            ("8", None),
        ] {
            let mut cluster =
                TestCluster::new(&format!("quotas: {{q: {{key: tenant, limit: {limit}, period: month}}}}"));
            let account = cluster.spend("acme", 8, 0);
            let before = cluster.accounts().usage_of(account).expect("a row");
            cluster.send(AccountCommand::Adjust(grant(account, "acme")));
            let granted = cluster.accounts().grant(account.key.limit, "order-1").expect("a grant");
            let warning = spent_at_once(&granted, &before);
            assert_eq!(warning.is_some(), advice.is_some(), "{limit}");
            assert!(warning.unwrap_or_default().contains(advice.unwrap_or_default()), "{limit}");
        }
    }

    #[test]
    fn a_void_names_what_requests_in_progress_keep() {
        let mut cluster = TestCluster::new("quotas: {q: {key: tenant, limit: 0, period: never}}");
        let account = cluster.spend("acme", 0, 0);
        cluster.send(AccountCommand::Adjust(grant(account, "acme")));
        cluster.spend("acme", 0, 3);
        cluster.send(AccountCommand::Void(account.key.limit, "order-1".into()));
        let voided = cluster.accounts().grant(account.key.limit, "order-1").expect("a grant");
        assert!(kept_after_void(&voided).expect("a warning").contains("keeps 3 requests"));
    }

    #[test]
    fn a_void_of_credit_that_pays_before_overage_warns_of_unreported_requests() {
        let credit = "quotas:\n  credit: {key: tenant, limit: 0, period: never}\n";
        for (settings, warns) in [
            ("limit: {included: 5, up_to: 50}", true),
            ("limit: {included: 5, up_to: 50}, overflow_after: overage", false),
            ("limit: 5", false),
        ] {
            let mut cluster = TestCluster::new(credit);
            let account = cluster.spend("acme", 0, 0);
            cluster.send(AccountCommand::Adjust(grant(account, "acme")));
            cluster.send(AccountCommand::Void(account.key.limit, "order-1".into()));
            let voided = cluster.accounts().grant(account.key.limit, "order-1").expect("a grant");
            cluster.configure(&format!(
                "{credit}  monthly: {{key: tenant, period: month, overflow: credit, {settings}}}"
            ));

            let warning = unreported_before_void(&cluster.view, cluster.accounts(), &voided);
            assert_eq!(warning.is_some(), warns, "{settings}");
        }
    }
}
