//! Finds the route of a URL before the client has sent a request to it, for the route's OAuth metadata.

use super::{Table, prefer};
use crate::matching::entry::Candidate;
use crate::matching::match_input::MatchInput;

impl<T> Table<T> {
    /// The best route that satisfies `is_wanted`, and that this client can reach at the request's host and
    /// path with some method, headers and token. `None` also if another route takes all those requests.
    pub fn find_resource(&self, request: &MatchInput<'_>, is_wanted: impl Fn(&T) -> bool) -> Option<&T> {
        let scope = self.scope(request.listener, request.host);
        let mut best = None;
        self.walk(scope.root, request.path, &mut |bucket| {
            for (fit, indexes) in bucket.of_host(request.host).filter(|(fit, _)| scope.admits(*fit)) {
                for entry in indexes.iter().map(|index| &self.entries[*index]) {
                    let is_reachable = entry.fits_path(request.path)
                        && entry.fits_labels(fit, request.host)
                        && entry.unmet_by_connection(request).is_none();
                    let matches = entry.matches();
                    let takes_all = matches.methods.is_empty()
                        && matches.headers.is_empty()
                        && matches.query.is_empty()
                        && matches.cookies.is_empty()
                        && matches.claims.is_empty();

                    if is_reachable && (takes_all || is_wanted(&entry.value)) {
                        prefer(&mut best, Candidate::new(entry, fit, "GET"));
                    }
                }
            }
        });

        best.map(|best| &best.entry.value).filter(|value| is_wanted(value))
    }
}
