//! A run-length encoded map from offsets to values.

use std::collections::BTreeMap;

use super::ids::Offset;

/// A map from offsets to values. Consecutive offsets with the same value are stored as a single run.
#[derive(Debug, Clone, PartialEq)]
pub struct OffsetRangeMap<T> {
    /// The runs, by first offset.
    runs: BTreeMap<Offset, StoredRun<T>>,
}

/// An [`OffsetRun`] without its first offset, which is its key in the map.
#[derive(Debug, Clone, PartialEq)]
struct StoredRun<T> {
    last: Offset,
    value: T,
}

/// A run of consecutive offsets with the same value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetRun<T> {
    /// The first offset.
    pub first: Offset,
    /// The last offset.
    pub last: Offset,
    /// The value.
    pub value: T,
}

impl<T> Default for OffsetRangeMap<T> {
    fn default() -> OffsetRangeMap<T> {
        OffsetRangeMap { runs: BTreeMap::new() }
    }
}

impl<T: Clone + PartialEq> OffsetRangeMap<T> {
    /// Returns whether no offset has a value.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Returns the number of runs.
    pub fn len(&self) -> usize {
        self.runs.len()
    }

    /// Returns the first run.
    pub fn first(&self) -> Option<OffsetRun<&T>> {
        self.runs.first_key_value().map(|(first, StoredRun { last, value })| OffsetRun {
            first: *first,
            last: *last,
            value,
        })
    }

    /// Returns the runs that end at or after `offset`, in offset order.
    pub fn from(&self, offset: Offset) -> impl Iterator<Item = OffsetRun<&T>> {
        let begins = self.runs.range(..=offset).next_back().filter(|(_, run)| run.last >= offset);
        let begin = begins.map_or(offset, |(first, _)| *first);
        self.runs.range(begin..).map(|(first, StoredRun { last, value })| OffsetRun {
            first: *first,
            last: *last,
            value,
        })
    }

    /// Returns the runs that overlap `first..=last`, clipped to that range.
    pub fn within(&self, first: Offset, last: Offset) -> impl Iterator<Item = OffsetRun<&T>> {
        self.from(first).take_while(move |run| run.first <= last).map(move |run| OffsetRun {
            first: run.first.max(first),
            last: run.last.min(last),
            value: run.value,
        })
    }

    /// Sets every offset in `first..=last` to `value`.
    pub fn set(&mut self, first: Offset, last: Offset, value: T) {
        self.split_at(first);
        self.split_at(last + 1);
        let covered: Vec<Offset> = self.runs.range(first..=last).map(|(first, _)| *first).collect();
        covered.iter().for_each(|run| drop(self.runs.remove(run)));
        self.runs.insert(first, StoredRun { last, value });
        self.join(first, last);
    }

    /// Calls `change` on each existing run within `first..=last`. Does nothing if the range is empty.
    pub fn change(&mut self, first: Offset, last: Offset, mut change: impl FnMut(OffsetRun<&mut T>)) {
        if first > last {
            return;
        }
        self.split_at(first);
        self.split_at(last + 1);
        for (first, StoredRun { last, value }) in self.runs.range_mut(first..=last) {
            change(OffsetRun { first: *first, last: *last, value });
        }
        self.join(first, last);
    }

    /// Removes the values in `first..=last`. Does nothing if the range is empty.
    pub fn remove(&mut self, first: Offset, last: Offset) {
        if first > last {
            return;
        }
        self.split_at(first);
        self.split_at(last + 1);
        while let Some((run, _)) = self.runs.range(first..=last).next() {
            let run = *run;
            self.runs.remove(&run);
        }
    }

    /// Removes the values before `offset`.
    pub fn remove_before(&mut self, offset: Offset) {
        self.split_at(offset);
        while self.runs.first_key_value().is_some_and(|(first, _)| *first < offset) {
            self.runs.pop_first();
        }
    }

    /// Splits the run that contains `offset`, so that a run starts there.
    fn split_at(&mut self, offset: Offset) {
        let Some((_, StoredRun { last, value })) = self.runs.range_mut(..offset).next_back() else { return };
        if *last >= offset {
            let rest = StoredRun { last: *last, value: value.clone() };
            *last = offset - 1;
            self.runs.insert(offset, rest);
        }
    }

    /// Merges adjacent runs with equal values, from the run before `first` to the run after `last`.
    fn join(&mut self, first: Offset, last: Offset) {
        let before = self.runs.range(..first).next_back();
        let Some(mut run_start) = before.or_else(|| self.runs.range(first..).next()).map(|(begin, _)| *begin) else {
            return;
        };

        while let (Some(run), Some((next_start, next_run))) =
            (self.runs.get(&run_start), self.runs.range(run_start + 1..).next())
        {
            let next_start = *next_start;
            let next_end = next_run.last;
            if next_start == run.last + 1 && next_run.value == run.value {
                self.runs.remove(&next_start);
                if let Some(run) = self.runs.get_mut(&run_start) {
                    run.last = next_end;
                }
            } else if next_start > last {
                return;
            } else {
                run_start = next_start;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn all(runs: &OffsetRangeMap<u8>) -> Vec<(Offset, Offset, u8)> {
        runs.from(0).map(|run| (run.first, run.last, *run.value)).collect()
    }

    #[test]
    fn adjacent_runs_with_equal_values_are_merged() {
        let mut runs = OffsetRangeMap::default();
        runs.set(0, 4, 1);
        runs.set(10, 14, 1);
        runs.set(5, 9, 1);
        assert_eq!(all(&runs), [(0, 14, 1)]);
        runs.set(3, 3, 2);
        assert_eq!(all(&runs), [(0, 2, 1), (3, 3, 2), (4, 14, 1)]);
        runs.change(0, 20, |run| *run.value = 3);
        assert_eq!(all(&runs), [(0, 14, 3)]);
        runs.change(8, 7, |run| *run.value = 4);
        runs.remove(8, 7);
        assert_eq!(all(&runs), [(0, 14, 3)]);
        runs.remove_before(7);
        assert_eq!(all(&runs), [(7, 14, 3)]);
        assert_eq!(runs.within(9, 10).map(|run| (run.first, run.last)).collect::<Vec<_>>(), [(9, 10)]);
    }

    proptest! {
        /// Runs behave as a map with one entry for each offset.
        #[test]
        fn range_map_matches_per_offset_model(
            steps in proptest::collection::vec((0..40_i64, 0..12_i64, 0..3_u8, 0..4_u8), 1..40),
        ) {
            let mut runs = OffsetRangeMap::default();
            let mut model = BTreeMap::new();
            for (first, length, value, kind) in steps {
                let last = first + length;
                match kind {
                    0 => {
                        runs.set(first, last, value);
                        model.extend((first..=last).map(|offset| (offset, value)));
                    }
                    1 => {
                        runs.change(first, last, |run| *run.value = (*run.value + value) % 3);
                        model.range_mut(first..=last).for_each(|(_, old)| *old = (*old + value) % 3);
                    }
                    2 => {
                        runs.remove(first, last);
                        model.retain(|offset, _| !(first..=last).contains(offset));
                    }
                    _ => {
                        runs.remove_before(first / 4);
                        model = model.split_off(&(first / 4));
                    }
                }
                let found: Vec<(i64, u8)> =
                    runs.from(0).flat_map(|run| (run.first..=run.last).map(|offset| (offset, *run.value))).collect();
                prop_assert_eq!(found, model.clone().into_iter().collect::<Vec<_>>());
                let whole: Vec<_> = runs.from(0).collect();
                prop_assert!(whole.windows(2).all(|two| two[0].last + 1 < two[1].first || two[0].value != two[1].value));
            }
        }
    }
}
