//! The work outside the log that grows with the state. A node does it on blocking threads, except for the
//! counts.

use control::memory::{ActiveKeys, StateSize};
use control::revisions::losses::Losses;
use state::accounts::AccountId;
use state::key::tenant_hash;
use state::view::View;

use super::large_state::{self, SECRET, tenant_id};
use super::{Bench, configuration_text, milliseconds, timed};

fn print<T>(name: &str, work: impl FnOnce() -> T) {
    println!("{name:<52} {:>10}", milliseconds(timed(work).1));
}

pub fn measure_all(bench: &Bench) {
    let state = &bench.large.state;
    let accounts = state.accounts();
    let active = &bench.configuration;
    let view = View { tenants: state.tenants().clone(), keyring: state.keyring().clone(), ..View::default() };

    print("counts for alerts and metrics", || {
        let size = StateSize::estimate(&view, accounts, active, &ActiveKeys::default());
        (size, view.keyring.key_usage(), accounts.account_capacity())
    });

    let is_current = |id: AccountId| !accounts.has_ended(id);
    let is_delayed = |id: AccountId| accounts.has_ended(id) && !accounts.is_final(id);
    print("usage sample: current rows", || accounts.open_usage_where(None, is_current).count());
    print("usage sample: delayed rows", || accounts.open_usage_where(None, is_delayed).count());
    print("tenant search: tenants of accounts", || accounts.labels().filter_map(|it| it.tenant()).count());
    let tenant = tenant_hash(&SECRET, tenant_id(0).as_str());
    print("usage of a tenant with composite keys", || accounts.usage_of_tenant(tenant, None).count());

    let text = configuration_text();
    for (name, before, after) in [
        ("plan: no limit changes", "routes: []", "routes: []"),
        ("plan: a lower limit for every key", "limit: 100000, period: month}", "limit: 9, period: month}"),
        ("plan: a quota of every key is replaced", "key-monthly", "renamed"),
    ] {
        assert!(text.contains(before), "the configuration has no `{before}`");
        let next = large_state::parse(&text.replace(before, after));
        print(name, || Losses::of(active, &next, &view.tenants, &view.keyring, accounts));
    }
}
