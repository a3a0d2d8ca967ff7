//! Field attributes that a model declares in addition to the type. `python/strandline/_schemas/columns.py` stores them
//! in the Arrow field metadata of the scan's schema.
//!
//! | key | value |
//! |---|---|
//! | `strandline.names` | a JSON list of the field's accepted names, in priority order |
//! | `strandline.default` | the JSON value to use if a record omits the field |
//! | `strandline.required` | empty; marks a field that every record should contain |
//! | `strandline.choices` | a JSON list of the field's allowed values, as strings |

use std::collections::{BTreeMap, BTreeSet, HashSet};

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef};
use arrow_schema::{DataType, Field, Schema};
use strandline_json::raw;

use crate::types::{children, laid_out};
use crate::{Binary, JsonBuilder, SchemaOrigin};

const NAMES: &str = "strandline.names";
const DEFAULT: &str = "strandline.default";
const REQUIRED: &str = "strandline.required";
const CHOICES: &str = "strandline.choices";

fn string_list(field: &Field, key: &str) -> Option<Vec<String>> {
    let items = raw::items(field.metadata().get(key)?.as_bytes())?;
    Some(items.into_iter().filter_map(raw::string).map(String::from).collect())
}

/// Returns the names that a field may have in a record, in priority order, or `None` if the field has no aliases.
pub fn names(field: &Field) -> Option<Vec<String>> {
    string_list(field, NAMES)
}

/// Returns a field's default value as JSON.
pub(crate) fn default_json(field: &Field) -> Option<&str> {
    field.metadata().get(DEFAULT).map(String::as_str)
}

/// Returns whether a field that no record contains is null without notice: it is not required, and has no other default.
pub fn is_null_if_absent(field: &Field) -> bool {
    !field.metadata().contains_key(REQUIRED) && matches!(default_json(field), None | Some("null"))
}

/// Returns a field's default as a one-element array, with 32-bit offsets for strings and binary data.
pub fn default_cell(field: &Field) -> Option<ArrayRef> {
    default_json(field)?;
    let small_field = field.clone().with_data_type(laid_out(field.data_type(), Binary::Small));
    let mut builder = JsonBuilder::new(&Schema::new(vec![small_field]), SchemaOrigin::No);
    builder.push(Some(b"{}"));
    builder.finish().ok()?.columns.pop()
}

/// The results of validating decoded columns against a model's required fields and allowed values.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModelFindings {
    /// Whether any record had a value for each required field, keyed by path. A field is added only once its parent
    /// object has been seen.
    required: BTreeMap<String, bool>,
    /// The paths of the fields that contained a value outside their allowed choices.
    unlisted: BTreeSet<String>,
}

impl ModelFindings {
    /// Validates a field's cells, including nested fields. At least one of the enclosing objects must be non-null.
    pub fn see(&mut self, field: &Field, path: &str, cells: &ArrayRef) {
        if field.metadata().is_empty() && !field.data_type().is_nested() {
            return;
        }

        let has_value = cells.logical_null_count() < cells.len();
        if field.metadata().contains_key(REQUIRED) {
            *self.required.entry(path.to_owned()).or_default() |= has_value;
        }
        if !has_value {
            return;
        }

        if let Some(choices) = string_list(field, CHOICES)
            && let Ok(strings) = arrow_cast::cast(cells, &DataType::LargeUtf8)
        {
            let choices: HashSet<&str> = choices.iter().map(String::as_str).collect();
            if strings.as_string::<i64>().iter().flatten().any(|text| !choices.contains(text)) {
                self.unlisted.insert(path.to_owned());
            }
        }

        let parts = children(field.data_type());
        if let Some(structs) = cells.as_struct_opt() {
            for (part, cells) in parts.iter().zip(structs.columns()) {
                self.see(part, &format!("{path}.{}", part.name()), cells);
            }
        } else if let (Some(lists), [item]) = (cells.as_list_opt::<i32>(), &parts[..]) {
            self.see(item, path, lists.values());
        }
    }

    /// Merges in the findings from other rows.
    pub fn add(&mut self, other: ModelFindings) {
        for (path, has_value) in other.required {
            *self.required.entry(path).or_default() |= has_value;
        }
        self.unlisted.extend(other.unlisted);
    }

    /// Returns the warnings about all rows so far.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = Vec::new();
        for (path, _) in self.required.iter().filter(|(_, has_value)| !**has_value) {
            warnings.push(format!(
                "the model requires the field {path}, but no record that was read has it, so its column is null: \
                 check its name and its alias, or make it optional"
            ));
        }
        for path in &self.unlisted {
            warnings.push(format!(
                "field {path} contains a value outside its enum or literal type, which is read unchanged: add the \
                 value to the model"
            ));
        }
        warnings
    }
}
