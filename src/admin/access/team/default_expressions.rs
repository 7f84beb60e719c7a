//! Keeps a team from dropping the rules of `route_defaults`, and from choosing its values or their inputs.

use config::expressions::MissingGrant;
use config::route::Route;

use super::protections::predecessor;
use super::references::identity_headers;
use super::{Scope, Split, Violation};

/// Checks the new and modified routes of a team.
pub fn check(scope: &Scope, before: &Split, changed: &[&Route]) -> Result<(), Violation> {
    let foreign = &before.foreign;
    let grants = Some(&scope.grants);
    for &new in changed {
        let old = predecessor(&before.routes, new);
        let route = new.name.clone();
        if let Some(MissingGrant { section, name }) =
            foreign.redefined_default(&new.require, &new.values, old, grants)
        {
            return Err(Violation::RedefinesDefault { team: scope.team(), route, section, name });
        }
        if let Some(MissingGrant { section, name }) = foreign.blinded_default(new, old, grants) {
            return Err(Violation::HidesDefaultInput { team: scope.team(), route, section, name });
        }

        // The route may fill a header from the source that its predecessor or a foreign route uses.
        for header in identity_headers(new) {
            if let Some(MissingGrant { section, name }) = foreign.default_reading(header.0, grants)
                && foreign.routes.iter().chain(old).flat_map(identity_headers).all(|known| known != header)
            {
                let header = header.0.to_owned();
                return Err(Violation::SuppliesDefaultInput {
                    team: scope.team(),
                    route,
                    header,
                    section,
                    name,
                });
            }
        }
    }
    Ok(())
}
