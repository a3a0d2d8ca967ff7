//! Detects schemas that take exponential time to validate.
//!
//! Alternatives that share references multiply: forty levels of two would check one value 2^40 times.

use std::collections::HashMap;

use serde_json::Value;

use super::{JsonSchema, Node};
use crate::document::address;

/// The maximum number of subschemas that apply to one value, counting each repetition.
const MAX_APPLIED: u64 = 100_000;
/// The maximum nesting of those subschemas.
const MAX_DEPTH: usize = 150;

/// The keywords whose subschemas apply to the same value as their parent.
const IN_PLACE: [&str; 7] = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else"];

impl JsonSchema {
    /// Returns whether validating one value can exceed the limits.
    pub(super) fn is_too_complex(&self) -> bool {
        let mut counts = HashMap::new();
        let roots = self.documents.iter().enumerate();
        let mut pending: Vec<_> = roots.map(|(document, (_, tree))| Node { document, value: tree.root() }).collect();
        while let Some(node) = pending.pop() {
            if self.count_applied(node, 0, &mut counts) > MAX_APPLIED {
                return true;
            }
            let members = node.value.as_object().into_iter().flat_map(|members| members.values());
            let items = node.value.as_array().into_iter().flatten();
            pending.extend(members.chain(items).map(|value| Node { value, ..node }));
        }
        false
    }

    /// Counts the subschemas that `node` applies to its value. `counts` remembers the results by address.
    fn count_applied(&self, node: Node<'_>, depth: usize, counts: &mut HashMap<usize, u64>) -> u64 {
        if !node.value.is_object() {
            return 1;
        }
        if depth > MAX_DEPTH {
            return u64::MAX;
        }
        if let Some(count) = counts.get(&address(node.value)) {
            return *count;
        }
        // A cycle of references counts once.
        counts.insert(address(node.value), 1);

        let subschemas = IN_PLACE.iter().filter_map(|keyword| node.value.get(keyword)).flat_map(|value| match value {
            Value::Array(items) => items.as_slice(),
            single => std::slice::from_ref(single),
        });
        let target = node.value["$ref"].as_str().and_then(|reference| self.resolve(reference, node.document));
        let children = subschemas.map(|value| Node { value, ..node }).chain(target);
        let count = children.map(|child| self.count_applied(child, depth + 1, counts)).fold(1, u64::saturating_add);
        counts.insert(address(node.value), count);
        count
    }
}
