//! The expressions of a route's quotas, compiled: conditions, classes, keys and costs.

use std::sync::Arc;

use config::amount::{Decimal, Unit};
use config::cost::Cost;
use config::expressions::ExpressionKey;
use config::gateway::GatewayConfiguration;
use config::ids::QuotaName;
use config::quota::{KeyPart, Quota};
use config::route::{Charge, Route};
use expression::Expression;
use message::header_effect::is_same_header;

use super::choice::Choice;
use super::{NamedProgram, Programs, reads_address, value_of};
use crate::charging::phases::counts_by_address;
use crate::error::RouteError;

#[derive(Debug)]
pub(super) struct QuotaExpressions {
    pub(super) quota: QuotaName,
    pub(super) when: Option<Arc<Expression>>,
    /// Shared by all quotas of the choice.
    pub(super) choice: Option<Arc<Choice>>,
    /// In the order of the quota's key.
    pub(super) key: Vec<NamedProgram>,
    pub(super) cost: Option<CostExpression>,
    /// Whether the quota counts by a header that the route fills from a value.
    pub(super) counts_templated_header: bool,
    /// Whether its key may have the client's address, and needs no credential.
    pub(super) may_count_visitors: bool,
}

#[derive(Debug)]
pub(super) struct CostExpression {
    pub(super) value: NamedProgram,
    pub(super) unit: Unit,
    pub(super) max: Decimal,
}

impl QuotaExpressions {
    /// Only the quotas of `route` that depend on an expression.
    pub(super) fn of_route(
        document: &GatewayConfiguration,
        route: &Route,
        programs: &Programs,
    ) -> Result<Vec<Self>, RouteError> {
        let mut all = Vec::new();
        for (index, entry) in Charge::entries(&route.charges).enumerate() {
            let Charge { when, choice, .. } = &entry[0];
            let when = when.as_ref().map(|it| programs.get(ExpressionKey::When(index), it)).transpose()?;
            let choice = match choice {
                Some(it) => Some(Choice::compile(document, it, entry, value_of(route, &it.value, programs)?)),
                None => None,
            };

            for charge in entry {
                let Some(quota) = document.quota(charge.quota.as_str()) else { continue };
                let own = Self::compile(route, quota, &charge.cost, programs)?;
                let compiled = Self { when: when.clone(), choice: choice.clone(), ..own };
                if compiled.counts_templated_header || compiled.programs().next().is_some() {
                    all.push(compiled);
                }
            }
        }
        Ok(all)
    }

    /// The key and the cost alone.
    fn compile(route: &Route, quota: &Quota, cost: &Cost, programs: &Programs) -> Result<Self, RouteError> {
        let key =
            quota.key.iter().filter_map(KeyPart::value_name).map(|name| value_of(route, name, programs));
        let key: Vec<NamedProgram> = key.collect::<Result<_, _>>()?;
        let may_have_address =
            counts_by_address(quota) || key.iter().any(|value| reads_address(value.program.reads()));
        let cost = match cost {
            Cost::Computed(cost) => {
                let value = value_of(route, &cost.value, programs)?;
                Some(CostExpression { value, unit: quota.unit, max: cost.max })
            }
            _ => None,
        };
        let is_templated =
            |part: &KeyPart| matches!(part, KeyPart::Header(name) if fills_from_value(route, name));

        Ok(Self {
            quota: quota.name.clone(),
            when: None,
            choice: None,
            key,
            cost,
            counts_templated_header: quota.key.iter().any(is_templated),
            may_count_visitors: may_have_address && quota.is_pre_auth(),
        })
    }

    pub(super) fn programs(&self) -> impl Iterator<Item = &Expression> {
        let cost = self.cost.iter().map(|cost| &cost.value);
        let class = self.choice.iter().map(|choice| &choice.value);
        self.key.iter().chain(cost).chain(class).map(|value| &*value.program).chain(self.when.as_deref())
    }
}

fn fills_from_value(route: &Route, header: &str) -> bool {
    let edits = &route.headers.request;
    let edited = edits.set.iter().chain(&edits.add).filter(|(name, _)| is_same_header(name, header));
    let mut names = edited.filter_map(|(_, value)| value.template()).flat_map(|template| template.names());
    names.any(|name| route.values.contains_key(name))
}
