//! The writeback policy: decides which appended bytes to write to disk, and when.
//!
//! Rules:
//! - The end of a file is never written, because the next append and follower fetches need those pages, and the kernel
//!   locks pages under writeback for as long as the disk is busy. See [`writable_range`].
//! - Nothing is written while the other appended bytes, in all files together, are within [`BUDGET_BYTES`].
//! - Beyond the budget, the oldest ranges are written, in steps of about [`STEP_BYTES`]. Writeback therefore follows
//!   the rate of the appends and needs no timer.
//! - A file's appends are merged into ranges of up to one step, so that many slow files still get large writes.
//!
//! The policy is not told about fsyncs, deletions or the kernel's own writeback. It overestimates the dirty bytes until
//! those ranges reach the front of the queue, where writing them does nothing.

use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::ops::Range;

/// The number of appended bytes that may wait for writeback.
pub(super) const BUDGET_BYTES: u64 = 16 << 20;
/// The number of bytes that one step writes, and the maximum size of a range.
const STEP_BYTES: u64 = 2 << 20;
/// The capacity of the queue. If the disk falls this far behind, the oldest ranges are left to the kernel.
const MAX_RANGES: usize = 16_384;

/// Returns the bytes that become eligible for writeback after an append. A file's last complete block and the partial
/// block after it are not eligible, so the range is empty unless the append completed a block.
pub(super) fn writable_range(appended: Range<u64>, block_bytes: u64) -> Range<u64> {
    debug_assert!(block_bytes.is_power_of_two());
    let writable_end = |len: u64| (len & !(block_bytes - 1)).saturating_sub(block_bytes);
    writable_end(appended.start)..writable_end(appended.end)
}

/// A range of the file `F` that has not been submitted for writeback.
#[derive(Debug)]
pub(super) struct DirtyRange<F> {
    pub(super) file: F,
    pub(super) bytes: Range<u64>,
}

impl<F> DirtyRange<F> {
    pub(super) fn size(&self) -> u64 {
        self.bytes.end - self.bytes.start
    }
}

/// The dirty ranges of one broker's files. Performs no I/O.
#[derive(Debug)]
pub(super) struct DirtyBudget<F> {
    /// Ordered by the age of their first byte, oldest first.
    queue: VecDeque<DirtyRange<F>>,
    /// The sequence number of the first range in `queue`.
    first_sequence: u64,
    /// The sequence number of each file's newest range in `queue`.
    newest: HashMap<F, u64>,
    dirty_bytes: u64,
}

impl<F: Clone + Eq + Hash> DirtyBudget<F> {
    pub(super) fn new() -> DirtyBudget<F> {
        DirtyBudget { queue: VecDeque::new(), first_sequence: 0, newest: HashMap::new(), dirty_bytes: 0 }
    }

    /// Adds a range that [`writable_range`] returned.
    pub(super) fn add(&mut self, file: &F, mut bytes: Range<u64>) {
        self.dirty_bytes += bytes.end - bytes.start;

        // Extend the file's newest range if the new bytes follow it directly, and queue the rest in steps.
        if let Some(sequence) = self.newest.get(file) {
            let newest = &mut self.queue[(sequence - self.first_sequence) as usize].bytes;
            if newest.end == bytes.start {
                newest.end = bytes.end.min(newest.start + STEP_BYTES);
                bytes.start = newest.end;
            }
        }

        while !bytes.is_empty() {
            if self.queue.len() == MAX_RANGES {
                self.pop_oldest();
            }
            let end = bytes.end.min(bytes.start + STEP_BYTES);
            self.newest.insert(file.clone(), self.first_sequence + self.queue.len() as u64);
            self.queue.push_back(DirtyRange { file: file.clone(), bytes: bytes.start..end });
            bytes.start = end;
        }
    }

    /// Returns whether a step is due.
    pub(super) fn is_exceeded(&self) -> bool {
        self.dirty_bytes > BUDGET_BYTES
    }

    /// Removes and returns the ranges to write next. Returns none if the budget is not exceeded.
    pub(super) fn take_step(&mut self) -> Vec<DirtyRange<F>> {
        let mut step = Vec::new();
        if !self.is_exceeded() {
            return step;
        }

        let target_bytes = self.dirty_bytes - STEP_BYTES;
        while self.dirty_bytes > target_bytes {
            step.extend(self.pop_oldest());
        }
        step
    }

    fn pop_oldest(&mut self) -> Option<DirtyRange<F>> {
        let oldest = self.queue.pop_front()?;
        if self.newest.get(&oldest.file) == Some(&self.first_sequence) {
            self.newest.remove(&oldest.file);
        }

        self.first_sequence += 1;
        self.dirty_bytes -= oldest.size();
        Some(oldest)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use strandline_common::soak::seed_range;

    use super::super::{BLOCK_BYTES, TEMPORARY_BLOCK_BYTES};
    use super::*;

    const MAX_APPEND_BYTES: u64 = 5 << 20;

    /// Files that share a budget. Checks every step against the age of each block.
    struct Model {
        budget: DirtyBudget<usize>,
        block_bytes: u64,
        lengths: Vec<u64>,
        /// For each file, how many bytes were written back.
        written: Vec<u64>,
        /// For each file and eligible block, the number of the append that made it eligible.
        block_ages: Vec<Vec<u64>>,
        /// The age, file and index of each eligible block that was not written back.
        waiting: BTreeSet<(u64, usize, u64)>,
        append_count: u64,
        write_count: u64,
    }

    impl Model {
        fn new(files: usize, block_bytes: u64) -> Model {
            Model {
                budget: DirtyBudget::new(),
                block_bytes,
                lengths: vec![0; files],
                written: vec![0; files],
                block_ages: vec![Vec::new(); files],
                waiting: BTreeSet::new(),
                append_count: 0,
                write_count: 0,
            }
        }

        fn append(&mut self, file: usize, size: u64) {
            let start = self.lengths[file];
            self.lengths[file] += size;
            self.append_count += 1;
            self.budget.add(&file, writable_range(start..start + size, self.block_bytes));

            let ages = &mut self.block_ages[file];
            while (ages.len() as u64 + 2) * self.block_bytes <= start + size {
                self.waiting.insert((self.append_count, file, ages.len() as u64));
                ages.push(self.append_count);
            }
        }

        fn waiting_bytes(&self) -> u64 {
            self.waiting.len() as u64 * self.block_bytes
        }

        /// Runs steps until none is due.
        fn write_back(&mut self) {
            while self.budget.is_exceeded() {
                assert!(self.waiting_bytes() > BUDGET_BYTES, "nothing is written within the budget");
                let step = self.budget.take_step();
                let step_bytes: u64 = step.iter().map(DirtyRange::size).sum();
                assert!((STEP_BYTES..2 * STEP_BYTES).contains(&step_bytes), "a step has {step_bytes} bytes");
                step.into_iter().for_each(|range| self.write(range));
            }
            assert!(self.budget.take_step().is_empty());
        }

        fn write(&mut self, DirtyRange { file, bytes }: DirtyRange<usize>) {
            let (_, oldest_file, _) = *self.waiting.first().unwrap();
            assert_eq!(file, oldest_file, "the oldest data is written first");
            assert_eq!(bytes.start, self.written[file], "each byte is written once, in order");
            assert!(bytes.end + self.block_bytes <= self.lengths[file], "the end of a file is not written");

            for block in bytes.start / self.block_bytes..bytes.end / self.block_bytes {
                assert!(self.waiting.remove(&(self.block_ages[file][block as usize], file, block)));
            }
            self.written[file] = bytes.end;
            self.write_count += 1;
        }
    }

    #[test]
    fn random_appends_are_written_oldest_first_in_even_steps() {
        for files in [1, 100, 5_000] {
            for seed in seed_range("STRANDLINE_SEEDS", 3) {
                println!("{files} files, seed {seed}");
                let mut random = StdRng::seed_from_u64(seed);
                let mut model = Model::new(files, BLOCK_BYTES);

                for _ in 0..15_000 {
                    // A few files receive half of the appends.
                    let file_count = if random.random() { files.min(3) } else { files };
                    let max_size = if random.random_ratio(1, 500) { MAX_APPEND_BYTES } else { 100_000 };
                    model.append(random.random_range(0..file_count), random.random_range(1..=max_size));

                    // The writeback thread does not always run before the next append.
                    if random.random_ratio(1, 4) {
                        model.write_back();
                        assert!(model.waiting_bytes() <= BUDGET_BYTES);
                    }
                }

                model.write_back();
                let dirty_bytes = model.lengths.iter().sum::<u64>() - model.written.iter().sum::<u64>();
                assert!(dirty_bytes <= BUDGET_BYTES + files as u64 * 2 * BLOCK_BYTES);
                assert!(model.budget.newest.len() <= model.budget.queue.len());
            }
        }
    }

    #[test]
    fn small_appends_to_many_files_are_merged_into_large_writes() {
        let mut model = Model::new(100, BLOCK_BYTES);
        for file in (0..100).cycle().take(20_000) {
            model.append(file, 10_000);
            model.write_back();
        }

        let average_bytes = model.written.iter().sum::<u64>() / model.write_count;
        assert!(average_bytes >= BUDGET_BYTES / 100, "{average_bytes}");
    }

    #[test]
    fn temporary_files_are_not_written_before_they_reach_8_mib() {
        let mut model = Model::new(100, TEMPORARY_BLOCK_BYTES);
        for file in 0..100 {
            model.append(file, (8 << 20) - 1);
        }
        assert!(!model.budget.is_exceeded());

        for file in 0..100 {
            model.append(file, 1);
        }
        assert!(model.budget.is_exceeded());
    }

    #[test]
    fn append_after_a_truncation_starts_a_new_range() {
        let mut budget = DirtyBudget::new();
        budget.add(&0, 0..3 * BLOCK_BYTES);
        budget.add(&0, BLOCK_BYTES..2 * BLOCK_BYTES);

        let ranges: Vec<_> = budget.queue.iter().map(|range| range.bytes.clone()).collect();
        assert_eq!(ranges, [0..3 * BLOCK_BYTES, BLOCK_BYTES..2 * BLOCK_BYTES]);
    }

    #[test]
    fn ranges_beyond_the_limit_evict_the_oldest() {
        let mut budget = DirtyBudget::new();
        for file in 0..MAX_RANGES + 10 {
            budget.add(&file, 0..BLOCK_BYTES);
        }

        assert_eq!(budget.newest.len(), MAX_RANGES);
        assert_eq!(budget.dirty_bytes, MAX_RANGES as u64 * BLOCK_BYTES);
        assert_eq!(budget.take_step()[0].file, 10);
    }
}
