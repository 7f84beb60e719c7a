//! Collects the findings. Unsafe settings and warnings are kept and bounded separately, so a warning never
//! hides an unsafe setting.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use config::diagnostic::{DIAGNOSTICS_MAX, Diagnostic, Severity};

use super::subject::Subject;

pub(super) struct Report<'a> {
    is_suppressed: &'a dyn Fn(&Diagnostic) -> bool,
    /// The first of each route, by the route's index.
    unsafe_settings: RefCell<BTreeMap<usize, Diagnostic>>,
    warnings: RefCell<BTreeMap<usize, Diagnostic>>,
    /// Pairs of a route and another that takes its requests, with the operator's consent.
    accepted: RefCell<BTreeSet<(usize, usize)>>,
}

impl<'a> Report<'a> {
    pub fn new(is_suppressed: &'a dyn Fn(&Diagnostic) -> bool) -> Self {
        Self {
            is_suppressed,
            unsafe_settings: RefCell::default(),
            warnings: RefCell::default(),
            accepted: RefCell::default(),
        }
    }

    /// A suppressed finding is dropped, so it does not hide the route's next one.
    pub fn add(&self, subject: &Subject<'_>, finding: Diagnostic) {
        if self.wants(subject, finding.severity) && !(self.is_suppressed)(&finding) {
            self.of(finding.severity).borrow_mut().insert(subject.index, finding);
        }
    }

    /// Adds a finding that `subject` loses its requests to `winner` as a whole. If the finding is a suppressed
    /// unsafe setting, other checks do not report the same loss again.
    pub fn add_total_loss(&self, subject: &Subject<'_>, winner: &Subject<'_>, finding: Diagnostic) {
        if finding.severity == Severity::Unsafe && (self.is_suppressed)(&finding) {
            self.accepted.borrow_mut().insert((subject.index, winner.index));
        }
        self.add(subject, finding);
    }

    pub fn is_accepted(&self, subject: &Subject<'_>, winner: &Subject<'_>) -> bool {
        self.accepted.borrow().contains(&(subject.index, winner.index))
    }

    /// Whether another finding of this severity about the route would be kept.
    pub fn wants(&self, subject: &Subject<'_>, severity: Severity) -> bool {
        let kept = self.of(severity).borrow();
        kept.len() <= DIAGNOSTICS_MAX
            && !kept.contains_key(&subject.index)
            && !self.unsafe_settings.borrow().contains_key(&subject.index)
    }

    /// Whether there are more unsafe settings than can be shown.
    pub fn is_full(&self) -> bool {
        self.unsafe_settings.borrow().len() > DIAGNOSTICS_MAX
    }

    /// One finding per route: the unsafe settings, then the warnings.
    pub fn finish(self) -> Vec<Diagnostic> {
        let unsafe_settings = self.unsafe_settings.into_inner();
        let mut warnings = self.warnings.into_inner();
        warnings.retain(|index, _| !unsafe_settings.contains_key(index));
        unsafe_settings.into_values().chain(warnings.into_values()).collect()
    }

    fn of(&self, severity: Severity) -> &RefCell<BTreeMap<usize, Diagnostic>> {
        if severity == Severity::Warning { &self.warnings } else { &self.unsafe_settings }
    }
}
