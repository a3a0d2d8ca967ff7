//! An index of a document's anchors, so that the cost of resolving a `$ref` does not grow with the number of
//! definitions.

use std::collections::HashMap;

use serde_json::Value;

use crate::sizes::MAX_NAME;

/// Maximum depth of nested definitions to search.
const MAX_DEPTH: usize = 10;

/// The subschemas that have an `$anchor`, or an `$id` of the form `#anchor`.
#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct Anchors {
    /// Maps each anchor to the index of the first definition that has it, or to `None` for the root.
    by_name: HashMap<String, Option<usize>>,
    definitions: Vec<DefinitionPath>,
}

/// Locates a definition relative to the schema that contains it.
#[derive(Debug, Clone, PartialEq)]
struct DefinitionPath {
    /// The index of the enclosing definition, or `None` for the root.
    parent: Option<usize>,
    keyword: &'static str,
    name: String,
}

impl Anchors {
    /// Collects the anchors of a document.
    pub(super) fn from_root(root: &Value) -> Anchors {
        let mut anchors = Anchors::default();
        anchors.add(root, None, 1);
        if anchors.by_name.is_empty() { Anchors::default() } else { anchors }
    }

    /// Indexes the anchors of `value` and of its nested definitions. `index` is the position of `value` in
    /// `definitions`, or `None` for the root.
    fn add(&mut self, value: &Value, index: Option<usize>, depth: usize) {
        for anchor in ["$anchor", "$id"].into_iter().filter_map(|keyword| value[keyword].as_str()) {
            self.by_name.entry(anchor.trim_start_matches('#').to_owned()).or_insert(index);
        }
        if depth >= MAX_DEPTH {
            return;
        }

        for keyword in ["$defs", "definitions"] {
            let definitions = value[keyword].as_object().into_iter().flatten();
            for (name, definition) in definitions.filter(|(name, _)| name.len() <= MAX_NAME) {
                self.definitions.push(DefinitionPath { parent: index, keyword, name: name.clone() });
                self.add(definition, Some(self.definitions.len() - 1), depth + 1);
            }
        }
    }

    /// Returns the subschema with this anchor.
    pub(super) fn find<'a>(&self, root: &'a Value, anchor: &str) -> Option<&'a Value> {
        self.part(root, *self.by_name.get(anchor)?)
    }

    fn part<'a>(&self, root: &'a Value, index: Option<usize>) -> Option<&'a Value> {
        let Some(index) = index else { return Some(root) };
        let DefinitionPath { parent, keyword, name } = self.definitions.get(index)?;
        self.part(root, *parent)?.get(*keyword)?.get(name)
    }
}
