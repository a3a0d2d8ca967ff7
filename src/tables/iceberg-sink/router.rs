//! Routes each value in a JSON object to a column that matches its type, regardless of what other records contain.
//!
//! Each object is rewritten with column ids as its field names, and then passed to the JSON decoder. If a value has no
//! column yet, one is added first:
//!
//! | the value | its column |
//! |---|---|
//! | is the first value of its field | is named after the field; integers and floats in the same batch share a double column |
//! | does not match the types of the field's columns | is a new sibling column at the same depth: `delay_string` |
//! | has no usable type: a mixed list, an object without values, or nested too deeply | stores it as JSON: `tags_json` |
//! | is in an object with too many distinct keys (a map) | is `other_fields`, which stores all such fields as one JSON object |

use std::collections::{HashMap, HashSet};
use std::io::Write;

use arrow_schema::{Field as ArrowField, Fields};
use strandline_iceberg::fields::{ColumnAnnotations, ColumnRole, FieldColumns, short_name};
use strandline_iceberg::schema::{FIELD_ID, Field, FieldIdAllocator};
use strandline_json::raw::{self, Member};

use super::classes::{Class, JSON, Leaf, MAX_DEPTH, list_depth_limit};
use super::fill::Columns;

/// How many distinct fields always get columns, at the top level and in a nested object. Beyond that, a new field gets
/// a column only if its object contains at least a quarter of all the field names seen, which excludes objects used as
/// maps.
const FREE_NAMES: [usize; 2] = [256, 128];
/// Maximum number of columns in a table, including nested columns.
const MAX_COLUMNS: usize = 10_000;
/// Maximum number of cells in one record's lists. Each list item takes one cell per column of its struct.
const MAX_CELLS: usize = 1 << 22;
const OTHERS: &str = "other_fields";

/// Why an object cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RouteError {
    InvalidJson,
    NoColumn,
}

/// The columns for the fields of an object.
#[derive(Debug, Default)]
struct Object {
    slots: Vec<Slot>,
    by_name: HashMap<String, usize>,
    /// The id of the `other_fields` column, which collects the fields that have no column of their own.
    other_fields_id: Option<i32>,
    /// The number of cells that one object occupies.
    cell_count: usize,
}

/// Whether an object's fields are the table's columns or the members of a struct.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Nesting {
    TopLevel,
    Nested,
}

/// The columns of one JSON field, one per type, oldest first.
#[derive(Debug)]
struct Slot {
    name: String,
    columns: Vec<Column>,
    /// The sequence number of the last object that contained this field, used to detect duplicate keys.
    last_object_number: u64,
}

#[derive(Debug)]
struct Column {
    id: i32,
    /// The column id formatted as a JSON key: `"12":`.
    key: Vec<u8>,
    class: Class,
    object: Object,
}

impl Column {
    fn new(id: i32, class: Class, object: Object) -> Column {
        Column { id, key: format!("\"{id}\":").into_bytes(), class, object }
    }
}

/// State shared across all nesting levels.
#[derive(Debug)]
struct State {
    ids: FieldIdAllocator,
    /// The first column id that is not yet in the table. The types of these new columns may still change.
    first_new_id: i32,
    column_count: usize,
    object_number: u64,
    cells: usize,
    /// The remaining list nesting depth available to a new column at the current level.
    lists_left: usize,
}

/// Maps JSON values to a table's columns. See the module docs.
#[derive(Debug)]
pub(super) struct Router {
    root: Object,
    state: State,
}

impl Router {
    /// Creates a router for a table's existing columns.
    pub(super) fn new(columns: &Columns) -> Router {
        let FieldColumns { top_level_ids, annotations: notes } = &columns.fields;
        let names: HashMap<i32, &str> =
            top_level_ids.iter().flat_map(|(name, ids)| ids.iter().map(|id| (*id, name.as_str()))).collect();

        let ids = FieldIdAllocator { last: columns.last_column_id };
        let first_new = columns.last_column_id + 1;
        let lists_left = list_depth_limit(&columns.schema.fields);
        let mut state = State { ids, first_new_id: first_new, column_count: 0, object_number: 0, cells: 0, lists_left };

        let mut root = Object::from_fields(&columns.schema.fields, notes, Some(&names), &mut state.column_count);
        root.finish(first_new);
        Router { root, state }
    }

    /// Appends `json` to `out`, rewritten with column ids as keys, and returns its cell count. If `is_final_pass` (the
    /// final pass), a value with no matching column falls back to a JSON column.
    pub(super) fn write(&mut self, json: &[u8], is_final_pass: bool, out: &mut Vec<u8>) -> Result<usize, RouteError> {
        let start = out.len();
        self.state.cells = self.root.cell_count;
        let written = self.root.write(json, 0, is_final_pass, &mut self.state, out);
        written.inspect_err(|_| out.truncate(start)).map(|()| self.state.cells)
    }

    /// Adds the columns that these objects need.
    pub(super) fn grow<'a>(&mut self, objects: impl Iterator<Item = &'a [u8]>) {
        objects.for_each(|json| self.root.grow(json, 0, &mut self.state));
        self.root.finish(self.state.first_new_id);
    }

    /// Returns the Arrow fields that the JSON decoder should produce.
    pub(super) fn fields(&self) -> Fields {
        self.root.fields()
    }

    /// Adds the new columns to the table's schema.
    pub(super) fn store(mut self, columns: &mut Columns) {
        self.root.store(&mut columns.schema.fields, &mut columns.fields, Nesting::TopLevel, &mut self.state.ids);
        columns.fields.annotations.settle_names(&mut columns.schema, self.state.first_new_id);
        columns.last_column_id = self.state.ids.last;
    }
}

impl Object {
    /// Builds the routing state for a struct's fields. For the top level, `top_level_names` maps each value column's id
    /// to its JSON field name, and other columns are skipped.
    fn from_fields(
        fields: &[Field],
        annotations: &ColumnAnnotations,
        top_level_names: Option<&HashMap<i32, &str>>,
        column_count: &mut usize,
    ) -> Object {
        let mut object = Object::default();
        for field in fields {
            let (class, inner) = Class::of_column(&field.kind);
            let class = match annotations.roles.get(&field.id) {
                Some(ColumnRole::Others) => {
                    object.other_fields_id = Some(field.id);
                    continue;
                }
                Some(ColumnRole::Replaced) => continue,
                Some(ColumnRole::Json) => JSON,
                Some(ColumnRole::Empty) => Class { leaf: Leaf::Unknown, ..class },
                None => class,
            };

            let Some(name) =
                top_level_names.map_or(Some(annotations.source(field)), |names| names.get(&field.id).copied())
            else {
                continue;
            };

            *column_count += 1;
            let slot = object.slot_index(name);
            let inner = Object::from_fields(inner, annotations, None, column_count);
            object.slots[slot].columns.push(Column::new(field.id, class, inner));
        }
        object
    }

    fn slot_index(&mut self, name: &str) -> usize {
        let index = *self.by_name.entry(name.to_owned()).or_insert(self.slots.len());
        if index == self.slots.len() {
            self.slots.push(Slot { name: name.to_owned(), columns: Vec::new(), last_object_number: 0 });
        }
        index
    }

    /// Returns the slot index of a field, trying `guess` first.
    #[inline]
    fn find(&self, name: &str, guess: usize) -> Option<usize> {
        if self.slots.get(guess).is_some_and(|slot| slot.name == name) {
            Some(guess)
        } else {
            self.by_name.get(name).copied()
        }
    }

    fn write(
        &mut self,
        json: &[u8],
        depth: usize,
        is_final_pass: bool,
        state: &mut State,
        out: &mut Vec<u8>,
    ) -> Result<(), RouteError> {
        self.write_members(raw::members(json).ok_or(RouteError::InvalidJson)?, depth, is_final_pass, state, out)
    }

    /// Writes an object's members to `out` as JSON keyed by column ID. A member without a column is an error, except on
    /// the final pass (`is_final_pass`), which collects such members in the column for other fields.
    fn write_members(
        &mut self,
        members: Vec<Member<'_>>,
        depth: usize,
        is_final_pass: bool,
        state: &mut State,
        out: &mut Vec<u8>,
    ) -> Result<(), RouteError> {
        state.object_number += 1;
        let start = out.len();
        let object_number = state.object_number;
        // Objects usually list their members in the same order, so try the slot after the previous match first.
        let mut expected_slot = 0;
        let mut unrouted_members = Vec::new();
        out.push(b'{');

        for (name, value) in &members {
            let slot = self.find(name, expected_slot);
            if let Some(slot) = slot {
                expected_slot = slot + 1;
                // A slot that already carries this object's number means a duplicate name. Start again without
                // duplicates.
                if std::mem::replace(&mut self.slots[slot].last_object_number, object_number) == object_number {
                    out.truncate(start);
                    return self.write_members(dedup_members(&members), depth, is_final_pass, state, out);
                }
            }

            if *value == b"null" {
                continue;
            }
            let class = Class::of_value(value, 0).ok_or(RouteError::InvalidJson)?;
            match slot.map_or(Err(RouteError::NoColumn), |slot| {
                self.slots[slot].write(value, class, depth, is_final_pass, state, out)
            }) {
                Err(RouteError::NoColumn) if is_final_pass => {
                    unrouted_members.extend(unrouted_members.is_empty().then_some(b'{'));
                    raw::put_name(&mut unrouted_members, name);
                    unrouted_members.extend_from_slice(value);
                }
                written => written.map(|()| out.push(b','))?,
            }
        }

        if !unrouted_members.is_empty() {
            let id = *self.other_fields_id.get_or_insert_with(|| state.ids.take());
            // Writing to a Vec cannot fail.
            let _ = write!(out, "\"{id}\":");
            out.extend(unrouted_members.into_iter().chain(*b"},"));
        }

        out.pop_if(|last| *last == b',');
        out.push(b'}');
        Ok(())
    }

    fn grow(&mut self, json: &[u8], depth: usize, state: &mut State) {
        let members = dedup_members(&raw::members(json).unwrap_or_default());
        let max_fields = FREE_NAMES[depth.min(1)].max(4 * members.len());
        for (name, value) in members.iter().filter(|(_, value)| *value != b"null") {
            let can_add_field = self.slots.len() < max_fields && state.column_count < MAX_COLUMNS;
            let slot = self.by_name.get(&**name).copied().or_else(|| can_add_field.then(|| self.slot_index(name)));
            if let (Some(slot), Some(class)) = (slot, Class::of_value(value, 0)) {
                self.slots[slot].grow(value, class, depth, state);
            }
        }
    }

    /// Removes new structs that have no fields, which Parquet does not support, and computes `cell_count`.
    fn finish(&mut self, first_new: i32) {
        self.cell_count = 1;
        for slot in &mut self.slots {
            slot.columns.retain_mut(|column| {
                column.object.finish(first_new);
                self.cell_count += if column.class.list_depth == 0 { column.object.cell_count } else { 1 };
                let is_empty = column.object.slots.iter().all(|slot| slot.columns.is_empty());
                !(column.class.leaf == Leaf::Object && column.id >= first_new && is_empty)
            });
        }
    }

    fn fields(&self) -> Fields {
        let columns =
            self.slots.iter().flat_map(|slot| &slot.columns).filter(|column| column.class.leaf != Leaf::Other);
        let columns = columns.map(|column| (column.id, column.class.to_arrow(column.object.fields())));
        let all = columns.chain(self.other_fields_id.map(|id| (id, JSON.to_arrow(Fields::empty()))));
        let id = |id: i32| HashMap::from([(FIELD_ID.to_owned(), id.to_string())]);
        all.map(|(own, kind)| ArrowField::new(own.to_string(), kind, true).with_metadata(id(own))).collect()
    }

    /// Adds this object's new columns to the Iceberg `fields`, recursively, and records in `known` each column's role
    /// and the JSON field that it stores.
    fn store(&self, fields: &mut Vec<Field>, known: &mut FieldColumns, nesting: Nesting, ids: &mut FieldIdAllocator) {
        let is_top = nesting == Nesting::TopLevel;
        let mut positions: HashMap<i32, usize> = fields.iter().map(|field| field.id).zip(0..).collect();
        for slot in &self.slots {
            // Whether one of the field's columns already uses the unsuffixed field name.
            let mut is_named = false;
            for Column { id, class, object, .. } in &slot.columns {
                if !positions.contains_key(id) {
                    let kind = class.new_column_type(ids);
                    let mut name = match (*class == JSON, is_named) {
                        (true, _) => format!("{}_json", slot.name),
                        (_, true) => format!("{}_{}", slot.name, short_name(&kind)),
                        _ => slot.name.clone(),
                    };

                    // The first typed list column takes over the name of the column created for empty lists.
                    let is_empty =
                        |column: &&Column| known.annotations.roles.get(&column.id) == Some(&ColumnRole::Empty);
                    let empty = if class.list_depth > 0 { slot.columns.iter().find(is_empty) } else { None };
                    if let Some(old) =
                        empty.and_then(|old| positions.get(&old.id)).map(|position| &mut fields[*position])
                    {
                        name = old.name.clone();
                        old.name.push_str("_empty");
                        known.annotations.roles.insert(old.id, ColumnRole::Replaced);
                        if !is_top {
                            known.annotations.sources.insert(old.id, slot.name.clone());
                        }
                    }

                    if is_top {
                        known.top_level_ids.entry(slot.name.clone()).or_default().push(*id);
                    } else if name != slot.name {
                        known.annotations.sources.insert(*id, slot.name.clone());
                    }
                    positions.insert(*id, fields.len());
                    fields.push(Field { id: *id, name, required: false, kind });
                }

                is_named |= *class != JSON;
                match class.leaf {
                    Leaf::Json => known.annotations.roles.insert(*id, ColumnRole::Json),
                    Leaf::Unknown => known.annotations.roles.insert(*id, ColumnRole::Empty),
                    _ => known.annotations.roles.remove(id),
                };

                if let Some(inner) = fields[positions[id]].kind.fields_mut()
                    && class.leaf == Leaf::Object
                {
                    object.store(inner, known, Nesting::Nested, ids);
                }
            }
        }

        if let Some(id) = self.other_fields_id.filter(|id| !positions.contains_key(id)) {
            fields.push(Field { id, name: OTHERS.to_owned(), required: false, kind: JSON.new_column_type(ids) });
            known.annotations.roles.insert(id, ColumnRole::Others);
        }
    }
}

impl Slot {
    /// Ranks how well a column type fits a value type, where 0 is best. Returns `None` if the column cannot hold the
    /// value.
    #[inline]
    fn rank(column: Class, class: Class) -> Option<usize> {
        match column.leaf {
            Leaf::Double | Leaf::Unsigned if column != class && column.join(class) == Some(column) => Some(1),
            Leaf::Unknown if column.join(class) == Some(column) => Some(1),
            _ if column.join(class) == Some(column) => Some(0),
            _ => None,
        }
    }

    #[inline]
    fn write(
        &mut self,
        value: &[u8],
        class: Class,
        depth: usize,
        is_final_pass: bool,
        state: &mut State,
        out: &mut Vec<u8>,
    ) -> Result<(), RouteError> {
        let start = out.len();
        // Older tables may have several struct columns for one field. Prefer a struct that has all the needed columns,
        // and fall back to the first struct only on the final pass.
        for (rank, is_final_pass) in [(0, false), (1, false)].into_iter().chain(is_final_pass.then_some((0, true))) {
            for column in &mut self.columns {
                if Slot::rank(column.class, class) != Some(rank) {
                    continue;
                }
                out.extend_from_slice(&column.key);
                let cells = state.cells;
                match column.write(value, column.class.list_depth, depth, is_final_pass, state, out) {
                    Err(RouteError::NoColumn) => {
                        out.truncate(start);
                        state.cells = cells;
                    }
                    written => return written,
                }
            }
        }

        // No typed column fits. The final pass stores the value as JSON text instead.
        if !is_final_pass {
            return Err(RouteError::NoColumn);
        }
        let column = self.column_for(JSON, state).ok_or(RouteError::NoColumn)?;
        out.extend_from_slice(&self.columns[column].key);
        out.extend_from_slice(value);
        Ok(())
    }

    /// Returns the index of the column of this type, adding the column if it is missing and the table has room.
    fn column_for(&mut self, class: Class, state: &mut State) -> Option<usize> {
        let known = self.columns.iter().position(|column| column.class == class);
        if known.is_none() && state.column_count < MAX_COLUMNS {
            state.column_count += 1;
            self.columns.push(Column::new(state.ids.take(), class, Object::default()));
            return Some(self.columns.len() - 1);
        }
        known
    }

    /// Widens or adds a column so that this field can store `value`, whose type is `class`.
    fn grow(&mut self, value: &[u8], class: Class, depth: usize, state: &mut State) {
        state.cells = 0;
        let is_final_pass = false;
        // A trial write shows whether the existing columns suffice.
        if self.write(value, class, depth, is_final_pass, state, &mut Vec::new()).is_ok() {
            return;
        }

        let first_new = state.first_new_id;
        let lists_left = state.lists_left;
        let wider = self.columns.iter_mut().enumerate().find_map(|(index, column)| {
            let wider = column.class.join(class)?;
            // A column created for empty lists is stored as a list of strings, so it can take strings without a schema
            // change.
            let is_same = wider == column.class || wider == Class { leaf: Leaf::Text, ..column.class };
            // A column that is not in the table's schema yet can still change its type.
            let is_new =
                column.id >= first_new && depth + wider.list_depth < MAX_DEPTH && wider.list_depth <= lists_left;
            (is_same || is_new).then(|| column.class = wider).map(|()| index)
        });

        // A value that exceeds the nesting limits is stored as JSON text.
        let is_deep = depth + class.list_depth + usize::from(class.leaf == Leaf::Object) > MAX_DEPTH;
        let class = if is_deep || class.list_depth > lists_left { JSON } else { class };
        if let Some(index) = wider.or_else(|| self.column_for(class, state)) {
            let column = &mut self.columns[index];
            state.lists_left = lists_left.saturating_sub(column.class.list_depth);
            column.grow(value, column.class.list_depth, depth, state);
            state.lists_left = lists_left;
        }
    }
}

impl Column {
    /// Writes a value that has `lists` more levels of list nesting.
    #[inline]
    fn write(
        &mut self,
        value: &[u8],
        lists: usize,
        depth: usize,
        is_final_pass: bool,
        state: &mut State,
        out: &mut Vec<u8>,
    ) -> Result<(), RouteError> {
        // Only objects need rewriting, because their member names become column IDs.
        if self.class.leaf != Leaf::Object || value == b"null" {
            out.extend_from_slice(value);
            return Ok(());
        }
        if lists == 0 {
            return self.object.write(value, depth + 1, is_final_pass, state, out);
        }

        let items = raw::items(value).ok_or(RouteError::InvalidJson)?;
        // Every item occupies a cell in each of the struct's columns, so limit the total to bound memory use.
        state.cells += items.len() * self.object.cell_count;
        if state.cells > MAX_CELLS {
            return Err(RouteError::NoColumn);
        }

        out.push(b'[');
        for (index, item) in items.into_iter().enumerate() {
            out.extend((index > 0).then_some(b','));
            self.write(item, lists - 1, depth + 1, is_final_pass, state, out)?;
        }
        out.push(b']');
        Ok(())
    }

    fn grow(&mut self, value: &[u8], lists: usize, depth: usize, state: &mut State) {
        match (self.class.leaf, lists) {
            (Leaf::Object, 0) => self.object.grow(value, depth + 1, state),
            (Leaf::Object, _) => {
                raw::items(value).into_iter().flatten().for_each(|item| self.grow(item, lists - 1, depth + 1, state))
            }
            _ => {}
        }
    }
}

/// Removes duplicate keys, keeping the last occurrence as most JSON parsers do.
fn dedup_members<'a>(members: &[Member<'a>]) -> Vec<Member<'a>> {
    let mut names = HashSet::new();
    let mut last: Vec<Member<'a>> = members.iter().rev().filter(|(name, _)| names.insert(name)).cloned().collect();
    last.reverse();
    last
}
