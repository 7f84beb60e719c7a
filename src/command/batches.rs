//! Splits an import into requests that a node accepts.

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
