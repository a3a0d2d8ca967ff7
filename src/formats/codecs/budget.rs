//! What one value may cost. A few bytes can mean very many cells: empty records within each other, or a list of null
//! structs.

use std::cell::Cell;

use crate::decoded::Decoded;

/// The bytes that each value may become, those for each of its own bytes, and the most.
const BASE: usize = 4 << 20;
const PER_BYTE: usize = 256;
const MAX_EXPANSION: usize = 256 << 20;
/// What a field or an item counts for that may take no bytes at all.
pub(crate) const STEP: usize = 16;

/// The reason for a value that needs a wider type than its column has.
pub(crate) const OVERFLOW: &str = "a number or time exceeds the range or precision of its column, or a binary column \
                                   contains text. The type was inferred from other records: use to_pyarrow, to_polars \
                                   or to_pandas, which widen it automatically";

/// The costs of the value that is being read.
#[derive(Debug)]
pub(crate) struct Budget {
    left: Cell<usize>,
    /// The bytes that were added to columns besides one cell of each.
    grown: Cell<usize>,
    overflowed: Cell<bool>,
}

impl Budget {
    /// Returns the budget of a value with these bytes.
    #[inline]
    pub(crate) fn of(data: &[u8]) -> Budget {
        let left = data
            .len()
            .saturating_mul(PER_BYTE)
            .saturating_add(BASE)
            .min(MAX_EXPANSION.max(data.len().saturating_mul(16)));
        Budget { left: Cell::new(left), grown: Cell::new(0), overflowed: Cell::new(false) }
    }

    /// Counts work that takes no memory.
    #[inline]
    pub(crate) fn work(&self, bytes: usize) -> Decoded {
        let left = self.left.get().checked_sub(bytes);
        self.left.set(left.ok_or("it would expand to more than 4 MiB and 256 times its size, or more than 256 MiB")?);
        Ok(())
    }

    /// Counts bytes that are about to be added to a column.
    #[inline]
    pub(crate) fn grow(&self, bytes: usize) -> Decoded {
        self.work(bytes)?;
        self.grown.set(self.grown.get() + bytes);
        Ok(())
    }

    /// Notes that a column has overflowed. Reading goes on, so that all such columns are found at once.
    pub(crate) fn overflow(&self) {
        self.overflowed.set(true);
    }

    /// Returns by how many bytes the value has grown its columns.
    ///
    /// # Errors
    /// [`OVERFLOW`]
    #[inline]
    pub(crate) fn end(&self) -> Decoded<usize> {
        if self.overflowed.get() { Err(OVERFLOW) } else { Ok(self.grown.get()) }
    }
}
