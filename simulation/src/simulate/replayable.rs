//! The configuration that a simulated cluster gets for logged traffic.
//!
//! Simulated clients do not send the logged paths, so expressions cannot be evaluated there. The whole log has
//! already decided which requests they reject. The cluster must not reject others, so a charge with
//! expressions has the lowest cost of any logged request, or is left out. So is one whose key the
//! simulated clients do not have, such as a header, and one in which an API key has its own limit.

use std::collections::BTreeSet;

use config::amount::Amount;
use config::cost::Cost;
use config::gateway::GatewayConfiguration;
use config::route::{Charge, Route};

use super::whole_log::Usage;
use crate::error::InvalidFile;
use crate::revision::Revision;

/// No run spends this much, in any unit.
const AMPLE_CREDIT: Amount = Amount::whole(100_000_000);

pub struct Replayable {
    pub revision: Revision,
    /// The quotas that some requests are charged less than in reality.
    pub undercharged: BTreeSet<String>,
}

impl Replayable {
    /// # Errors
    /// If the result is not a valid configuration.
    pub fn new(revision: &Revision, usage: &Usage) -> Result<Self, InvalidFile> {
        let written = &*revision.written;
        let mut configuration = written.clone();
        let mut undercharged = BTreeSet::new();
        for route in &mut configuration.routes {
            route.require.clear();
            for charge in std::mem::take(&mut route.charges) {
                let [real, simulated] = [written, &revision.document]
                    .map(|it| it.quota(charge.quota.as_str()).map(|quota| &quota.key));
                if real != simulated || usage.own_limits.contains(charge.quota.as_str()) {
                    undercharged.insert(charge.quota.to_string());
                    continue;
                }

                let fixed = fixed_charge(written, route, &charge, usage);
                let costs = usage.costs.get(&(route.name.to_string(), charge.quota.to_string()));
                if costs.is_some_and(|it| fixed.is_none() || it.start() != it.end()) {
                    undercharged.insert(charge.quota.to_string());
                }
                route.charges.extend(fixed);
            }
        }
        for quota in configuration.quotas.iter_mut().filter(|it| usage.credits.contains(it.name.as_str())) {
            quota.limit = AMPLE_CREDIT.into();
            quota.overflow_after = None;
        }
        let of_plans = configuration.plans.iter_mut().map(|plan| &mut plan.limits);
        for limits in of_plans.chain(configuration.tenants.iter_mut().map(|tenant| &mut tenant.limits)) {
            limits.retain(|name, _| !usage.credits.contains(name.as_str()));
        }
        if configuration == *written {
            return Ok(Self { revision: revision.clone(), undercharged });
        }

        // The routes have their effective settings already, and must not inherit their rules again.
        configuration.route_defaults = None;
        for route in &mut configuration.routes {
            route.ignore_defaults.clear();
            let used = BTreeSet::from_iter(
                route.template_values().union(&route.forward_auth_values()).map(|it| it.to_string()),
            );
            route.values.retain(|name, _| used.contains(name));
        }
        let text = config::export::to_yaml(&configuration);
        Ok(Self { revision: Revision::parse("the configuration without expressions", &text)?, undercharged })
    }
}

/// The charge without its expressions. `None` if it is left out.
fn fixed_charge(
    configuration: &GatewayConfiguration,
    route: &Route,
    charge: &Charge,
    usage: &Usage,
) -> Option<Charge> {
    if charge.when.is_none() && configuration.values_of(charge).next().is_none() {
        return Some(charge.clone());
    }

    let quota = configuration.quota(charge.quota.as_str())?;
    let lowest = *usage.costs.get(&(route.name.to_string(), charge.quota.to_string()))?.start();
    if lowest == 0 || quota.key.iter().any(|part| part.value_name().is_some()) {
        return None;
    }
    let cost = match &charge.cost {
        Cost::Computed(_) => Cost::Fixed(quota.unit.unscale(lowest)),
        other => other.clone(),
    };
    Some(Charge::new(charge.quota.clone(), cost))
}
