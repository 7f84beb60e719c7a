//! Splits an import into requests that a node accepts.

use std::collections::{BTreeMap, HashMap};

use config::folding::folded;
use serde::Serialize;
use serde_json::json;

/// Keeps the order of `items`. A batch has at most `items_max` items, whose JSON has at most `bytes_max`
/// bytes in total. A larger item gets its own batch.
pub(super) fn split<T: Serialize>(
    items: impl IntoIterator<Item = T>,
    items_max: usize,
    bytes_max: usize,
) -> Vec<Vec<T>> {
    let mut batches: Vec<Vec<T>> = Vec::new();
    let mut batch_bytes = 0;
    for item in items {
        let bytes = json!(item).to_string().len();
        match batches.last_mut() {
            Some(batch) if batch.len() < items_max && batch_bytes + bytes <= bytes_max => {
                batch.push(item);
                batch_bytes += bytes;
            }
            _ => {
                batches.push(vec![item]);
                batch_bytes = bytes;
            }
        }
    }
    batches
}

/// Moves one item of each tenant that has a lookalike in the file, such as `Acme` and `acme`, to the front.
///
/// A node accepts two new lookalikes in one batch. In different batches they would pass a dry run, and the
/// second would be rejected once the first is stored.
pub(super) fn lookalikes_first<T>(items: Vec<T>, tenant: impl Fn(&T) -> Option<&str>) -> Vec<T> {
    let mut first_spellings = HashMap::new();
    // The index of an item, by the first index of its group and by its spelling.
    let mut moved = BTreeMap::new();
    for (index, item) in items.iter().enumerate() {
        let Some(id) = tenant(item) else { continue };
        let (first, first_id) = *first_spellings.entry(folded(id)).or_insert((index, id));
        if id != first_id {
            moved.entry((first, first_id)).or_insert(first);
            moved.entry((first, id)).or_insert(index);
        }
    }
    if moved.is_empty() {
        return items;
    }

    let ranks: HashMap<usize, usize> = moved.into_values().zip(0..).collect();
    let mut indexed: Vec<_> = items.into_iter().enumerate().collect();
    indexed.sort_by_key(|(index, _)| ranks.get(index).copied().unwrap_or(usize::MAX));
    indexed.into_iter().map(|(_, item)| item).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookalikes_become_neighbours_and_the_other_items_keep_their_order() {
        let tenants = vec!["z", "acme", "acme", "B", "y", "Acme", "b", "Acme"];

        let sorted = lookalikes_first(tenants, |tenant| Some(*tenant));

        assert_eq!(sorted, ["Acme", "acme", "B", "b", "z", "acme", "y", "Acme"]);
    }
}
