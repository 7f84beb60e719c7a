//! Which revisions may be active at a given time. A helper for invariants.

use crate::history::event::Event;
use crate::machine::clock::TrueNs;

pub struct ActiveRevisions {
    all: Vec<Lifetime>,
    older_end_ns: TrueNs,
}

struct Lifetime {
    number: usize,
    from: TrueNs,
    /// When the cluster reported that a later revision is active.
    replaced: Option<TrueNs>,
}

/// When the ledger applied a revision: at some moment between these two.
pub struct Window {
    pub revision: usize,
    pub sent: TrueNs,
    /// `None` if the cluster has not responded.
    pub active: Option<TrueNs>,
}

impl ActiveRevisions {
    /// The first revision is active from the start.
    ///
    /// - `older_end_ns`: leases and views of a revision expire this long after a later one becomes active.
    pub fn new(older_end_ns: TrueNs) -> Self {
        Self { all: vec![Lifetime { number: 0, from: 0, replaced: None }], older_end_ns }
    }

    pub fn observe(&mut self, at: TrueNs, event: &Event) {
        match event {
            Event::RevisionSent { revision } if *revision > 0 => {
                self.all.push(Lifetime { number: *revision, from: at, replaced: None });
            }
            Event::RevisionActivated { revision, .. } => {
                for older in self.all.iter_mut().filter(|it| it.number < *revision && it.replaced.is_none()) {
                    older.replaced = Some(at);
                }
            }
            _ => {}
        }
    }

    /// Revisions that leases or views may follow at some time between these two, both included.
    pub fn between(&self, from: TrueNs, until: TrueNs) -> impl Iterator<Item = usize> {
        let ends =
            move |it: &Lifetime| it.replaced.is_none_or(|replaced| from < replaced + self.older_end_ns);
        self.all.iter().filter(move |it| it.from <= until && ends(it)).map(|it| it.number)
    }

    /// The windows of all revisions after the first. The operator applies them sequentially, so they do not
    /// overlap.
    pub fn windows(&self) -> impl Iterator<Item = Window> {
        let window = |pair: &[Lifetime]| Window {
            revision: pair[1].number,
            sent: pair[1].from,
            active: pair[0].replaced,
        };
        self.all.windows(2).map(window)
    }

    /// Revisions that the operator has sent by then.
    pub fn ordered(&self, until: TrueNs) -> impl Iterator<Item = usize> {
        self.all.iter().filter(move |it| it.from <= until).map(|it| it.number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_revision_may_be_active_until_its_leases_expire() {
        let mut revisions = ActiveRevisions::new(1_000);
        revisions.observe(100, &Event::RevisionSent { revision: 1 });
        revisions.observe(200, &Event::RevisionActivated { revision: 1, cluster_revision: 2 });
        let at = |at| revisions.between(at, at).collect::<Vec<_>>();
        assert_eq!((at(99), at(100), at(1_199)), (vec![0], vec![0, 1], vec![0, 1]));
        assert_eq!(at(1_200), [1]);
        let windows: Vec<_> = revisions.windows().map(|it| (it.revision, it.sent, it.active)).collect();
        assert_eq!(windows, [(1, 100, Some(200))]);
    }
}
