use super::*;
use crate::State;
use crate::command::{Command, Outcome};
use crate::tests::fixture::{Cluster, through_snapshot};

/// A change of numbered sets to a number of endpoints each.
fn change(state: &State, sets: impl IntoIterator<Item = (usize, Option<usize>)>) -> EndpointSetsChange {
    let endpoint =
        |port| StoredEndpoint { address: ([10, 0, 0, 1], port).into(), zone: None, is_terminating: false };
    let sets = sets.into_iter().map(|(number, size)| {
        let name = EndpointSetName::parse(&number.to_string()).expect("a name");
        (name, size.map(|size| (1..u16::MAX).take(size).map(endpoint).collect()))
    });
    EndpointSetsChange { sets: sets.collect(), based_on: state.endpoint_sets().changed_at() }
}

fn apply(state: &mut State, change: EndpointSetsChange) -> Result<u64, EndpointSetsError> {
    match state.apply(state.endpoint_sets().changed_at() + 10, 1, &Command::EndpointSets(change)) {
        Outcome::EndpointSets(result) => result,
        other => panic!("{other:?}"),
    }
}

fn write(
    state: &mut State,
    sets: impl IntoIterator<Item = (usize, Option<usize>)>,
) -> Result<u64, EndpointSetsError> {
    let change = change(state, sets);
    apply(state, change)
}

#[test]
fn sets_survive_a_snapshot_in_parts_of_bounded_size() {
    let mut state = Cluster::bootstrapped().state;
    assert_eq!(state.endpoint_sets().parts().count(), 0);
    write(&mut state, (0..4).map(|number| (number, Some(SET_ENDPOINTS_MAX)))).expect("they fit");
    let digest = state.digest();
    write(&mut state, [(0, None), (1, Some(0))]).expect("they fit");
    assert_ne!(state.digest(), digest);
    assert_eq!(state.endpoint_sets().parts().count(), 4);
    let restored = through_snapshot(&state);
    assert_eq!(restored.endpoint_sets(), state.endpoint_sets());
    assert_eq!(restored.digest(), state.digest());
    assert_eq!(restored.endpoint_sets().set_count(), 3);
}

#[test]
fn a_delayed_change_cannot_undo_a_later_write_or_removal() {
    for later in [Some(2), None] {
        let mut state = Cluster::bootstrapped().state;
        write(&mut state, [(0, Some(1)), (1, Some(1))]).expect("they fit");
        let delayed = change(&state, [(0, Some(3))]);
        let unrelated = change(&state, [(1, Some(3))]);
        write(&mut state, [(0, later)]).expect("it fits");
        assert_eq!(apply(&mut state, delayed), Err(EndpointSetsError::Stale));
        apply(&mut state, unrelated).expect("its set has not changed");
    }
}

#[test]
fn a_full_store_rejects_growth_as_a_whole_and_accepts_replacements() {
    for (count, size) in [(SETS_MAX, 1), (ENDPOINTS_MAX / SET_ENDPOINTS_MAX, SET_ENDPOINTS_MAX)] {
        let mut state = Cluster::bootstrapped().state;
        write(&mut state, (0..count).map(|number| (number, Some(size)))).expect("they fit");
        let digest = state.digest();
        assert_eq!(write(&mut state, [(0, Some(size - 1)), (count, Some(2))]), Err(EndpointSetsError::Full));
        assert_eq!(state.digest(), digest);
        write(&mut state, [(9, None), (count, Some(size))]).expect("it takes the place of another");
    }
}
