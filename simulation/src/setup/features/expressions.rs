//! Routes with [expressions](crate::revision::expressions), and clients whose inputs reach each result.

use std::sync::Arc;

use config::amount::Decimal;
use config::cost::{ComputedCost, Cost};
use config::expressions::{ExpressionSource, Rule};
use config::ids::QuotaName;
use config::route::{Charge, QuotaChoice, Route};

use super::draft::{Draft, charge};
use crate::machine::random::Random;
use crate::revision::Revision;
use crate::revision::expressions::input;
use crate::setup::client::{ClientPlan, Input, every};

/// A copy of a route computes the costs that the original has fixed. In half of the plans, one of its quotas
/// also has a `when`.
pub fn add_computed_costs(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "import";

    let has_fixed_cost =
        |_: &Revision, route: &Route| route.charges.iter().any(|it| matches!(it.cost, Cost::Fixed(_)));
    let client = draft.copy_client_of(random, has_fixed_cost)?;
    let function = *random.pick(&["int", "double", "double"]);
    let conditional = random.one_in(2).then(|| usize::from(random.one_in(2)));

    // The highest cost must fit into the smallest burst.
    let max = [*random.pick(&[3, 5, 10]), 1].into_iter().find(|max| {
        let copied = draft.copy_route(&client.route, NAME, "", |route| {
            route.values.insert("rows".to_owned(), source(&format!("{function}({})", input("rows"))));
            let cost = ComputedCost { value: "rows".to_owned(), max: Decimal::whole(*max) };
            for charge in route.charges.iter_mut().filter(|charge| matches!(charge.cost, Cost::Fixed(_))) {
                charge.cost = Cost::Computed(cost.clone());
            }

            if let Some(index) = conditional {
                let index = index % route.charges.len();
                route.charges[index].when = Some(source(&format!("{} == 'live'", input("mode"))));
            }
        });
        copied.is_some()
    })?;

    let valid =
        ["0".to_owned(), "0.25".to_owned(), "1".to_owned(), format!("{}.5", max - 1), max.to_string()];
    let invalid =
        [format!("{max}.25"), (max + 1).to_string(), "-1".to_owned(), "many".to_owned(), String::new()];
    let rows = Input { name: "rows".to_owned(), values: [&valid[..], &valid, &valid, &invalid].concat() };
    let inputs = vec![rows, choice("mode", &["live", "live", "live", "live", "test", "test", ""])];
    let rate = every(*random.pick(&[110, 230]));
    draft.add_client(ClientPlan { route: NAME.to_owned(), rate, inputs, ..client });
    Some(())
}

/// A copy of a route has a rule, and a rate limit for each project that a client names.
pub fn add_rules_and_keys(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "projects";

    let client = draft.copy_client_of(random, |_, route| route.expressions().next().is_none())?;
    let limit = *random.pick(&["{rate: 1/s, burst: 2}", "{rate: 10/min, burst: 10}", "100/s"]);
    let quota = format!("quotas: {{per-project: {{key: [tenant, {{value: project}}], limit: {limit}}}}}");
    let rule = format!("{} {}", input("role"), random.pick(&["== 'writer'", "!= 'reader'"]));
    draft.copy_route(&client.route, NAME, &quota, |route| {
        route.require.insert("writers".to_owned(), Rule::Plain(source(&rule)));
        route.values.insert("project".to_owned(), source(&input("project")));
        route.charges.push(charge("per-project", Cost::ONE));
    })?;

    let inputs = vec![
        choice("role", &["writer", "writer", "writer", "writer", "writer", "reader", ""]),
        choice("project", &["red", "red", "red", "red", "green", "green", "blue", ""]),
    ];
    draft.add_client(ClientPlan { route: NAME.to_owned(), rate: every(190), inputs, ..client });
    Some(())
}

/// A copy of a route chooses one of three quotas by the class that a client names. In half of the plans, an
/// unlisted class is rejected.
pub fn add_classes(draft: &mut Draft, random: &mut Random) -> Option<()> {
    const NAME: &str = "classes";
    const QUOTAS: &str = "quotas: {
        class-bots: {key: tenant, limit: {rate: 10/min, burst: 10}},
        class-editors: {key: tenant, limit: {rate: 1/s, burst: 2}},
        class-others: {key: tenant, limit: 100/s}}";

    let client = draft.copy_client_of(random, |_, route| route.expressions().next().is_none())?;
    let name = |quota: &str| QuotaName::parse(quota).expect("a valid name");
    let classes = [("bot", "class-bots"), ("editor", "class-editors"), ("reader", "class-others")];
    let by_class = Arc::new(QuotaChoice {
        value: "class".to_owned(),
        quotas: classes.map(|(class, quota)| (class.to_owned(), name(quota))).into(),
        default: random.one_in(2).then(|| name("class-others")),
    });
    draft.copy_route(&client.route, NAME, QUOTAS, |route| {
        route.values.insert("class".to_owned(), source(&input("class")));
        for (_, quota) in classes {
            route.charges.push(Charge { choice: Some(Arc::clone(&by_class)), ..charge(quota, Cost::ONE) });
        }
    })?;

    let inputs = vec![choice("class", &["editor", "editor", "editor", "bot", "bot", "reader", "guest", ""])];
    draft.add_client(ClientPlan { route: NAME.to_owned(), rate: every(170), inputs, ..client });
    Some(())
}

fn source(text: &str) -> ExpressionSource {
    ExpressionSource::parse(text).expect("a short expression")
}

fn choice(name: &str, values: &[&str]) -> Input {
    Input { name: name.to_owned(), values: values.iter().map(|value| (*value).to_owned()).collect() }
}
