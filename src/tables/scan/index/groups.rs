//! The rows of each group. A group is identified by a hash that the caller computes.
//!
//! Each group is a singly linked list of rows. A removed row stays linked until the group is next read, so a removal
//! takes constant time however large the group is.

use std::collections::HashMap;

use ahash::RandomState;

use super::{NONE, RowId};

struct GroupByHashEntry {
    hash: u64,
    first_row: RowId,
    size: u32,
    is_touched: bool,
}

#[derive(Clone, Copy)]
struct GroupByRowListNode {
    /// The row's group, or `NONE` if it is unassigned or removed.
    group: u32,
    next_row: RowId,
}

#[derive(Default)]
pub(super) struct GroupByIndex {
    ids: HashMap<u64, u32, RandomState>,
    groups: Vec<GroupByHashEntry>,
    /// Indexed by row.
    links: Vec<GroupByRowListNode>,
    touched: Vec<u32>,
}

impl GroupByIndex {
    /// Returns whether a row belongs to a group.
    pub(super) fn contains(&self, row: RowId) -> bool {
        self.links.get(row as usize).is_some_and(|link| link.group != NONE)
    }

    /// Adds a row that has never been in a group.
    pub(super) fn insert(&mut self, row: RowId, hash: u64) {
        let id = *self.ids.entry(hash).or_insert_with(|| {
            self.groups.push(GroupByHashEntry { hash, first_row: NONE, size: 0, is_touched: false });
            self.groups.len() as u32 - 1
        });
        if self.links.len() <= row as usize {
            self.links.resize(row as usize + 1, GroupByRowListNode { group: NONE, next_row: NONE });
        }
        let group = &mut self.groups[id as usize];
        self.links[row as usize] = GroupByRowListNode { group: id, next_row: group.first_row };
        group.first_row = row;
        group.size += 1;
        self.touch(id);
    }

    /// Removes a row from its group, if it has one.
    pub(super) fn remove(&mut self, row: RowId) {
        if self.contains(row) {
            let id = std::mem::replace(&mut self.links[row as usize].group, NONE);
            self.groups[id as usize].size -= 1;
            self.touch(id);
        }
    }

    fn touch(&mut self, id: u32) {
        if !std::mem::replace(&mut self.groups[id as usize].is_touched, true) {
            self.touched.push(id);
        }
    }

    /// Returns the groups that have gained or lost a row since the last call.
    pub(super) fn take_touched(&mut self) -> Vec<u64> {
        let mut hashes = Vec::with_capacity(self.touched.len());
        for id in std::mem::take(&mut self.touched) {
            let group = &mut self.groups[id as usize];
            group.is_touched = false;
            hashes.push(group.hash);
        }
        hashes
    }

    /// Returns the number of rows in a group.
    pub(super) fn size(&self, hash: u64) -> usize {
        self.ids.get(&hash).map_or(0, |id| self.groups[*id as usize].size as usize)
    }

    /// Appends a group's rows to `rows`, and unlinks its removed rows.
    pub(super) fn collect_rows(&mut self, hash: u64, rows: &mut Vec<RowId>) {
        let Some(id) = self.ids.get(&hash) else { return };
        let group = &mut self.groups[*id as usize];

        // A removed row has no group, but stays in the linked list until it is unlinked here.
        let mut previous = NONE;
        let mut row = group.first_row;
        while row != NONE {
            let link = self.links[row as usize];
            if link.group != NONE {
                rows.push(row);
                previous = row;
            } else if previous == NONE {
                group.first_row = link.next_row;
            } else {
                self.links[previous as usize].next_row = link.next_row;
            }
            row = link.next_row;
        }
    }

    /// Renumbers the rows, drops empty groups, and forgets which groups were touched.
    pub(super) fn compact(&mut self, new_rows: &[RowId]) {
        let old = std::mem::take(self);
        for (link, row) in old.links.iter().zip(new_rows) {
            if link.group != NONE {
                self.insert(*row, old.groups[link.group as usize].hash);
            }
        }
        self.take_touched();
    }
}
