//! Limits the cost of decoding one value. A few bytes can expand to a huge number of cells, for example through nested
//! empty records or a list of null structs.

use std::cell::Cell;

use crate::decoded::Decoded;

/// The budget for a value is `BASE` bytes plus `PER_BYTE` for each encoded byte. It is capped at the larger of
/// `MAX_EXPANSION` and 16 times the encoded size.
const BASE: usize = 4 << 20;
const PER_BYTE: usize = 256;
const MAX_EXPANSION: usize = 256 << 20;
/// The cost in bytes charged for a field or item whose encoding may be empty.
pub(crate) const STEP: usize = 16;

/// The error for a value that needs a wider type than its column's.
pub(crate) const OVERFLOW: &str = "a number or time exceeds the range or precision of its column, or a binary column \
                                   contains text. The type was inferred from other records: use to_pyarrow, to_polars \
                                   or to_pandas, which widen it automatically";

/// The remaining budget of the value being decoded.
#[derive(Debug)]
pub(crate) struct Budget {
    remaining_bytes: Cell<usize>,
    /// Bytes added to the columns, beyond one cell per column.
    added_bytes: Cell<usize>,
    overflowed: Cell<bool>,
}

impl Budget {
    /// Creates the budget for decoding `data`.
    #[inline]
    pub(crate) fn for_value(data: &[u8]) -> Budget {
        let left = data
            .len()
            .saturating_mul(PER_BYTE)
            .saturating_add(BASE)
            .min(MAX_EXPANSION.max(data.len().saturating_mul(16)));
        Budget { remaining_bytes: Cell::new(left), added_bytes: Cell::new(0), overflowed: Cell::new(false) }
    }

    /// Charges for work that allocates no memory.
    #[inline]
    pub(crate) fn charge_work(&self, bytes: usize) -> Decoded {
        let left = self.remaining_bytes.get().checked_sub(bytes);
        self.remaining_bytes
            .set(left.ok_or("it would expand to more than 4 MiB and 256 times its size, or more than 256 MiB")?);
        Ok(())
    }

    /// Charges for bytes that are about to be added to a column.
    #[inline]
    pub(crate) fn charge_growth(&self, bytes: usize) -> Decoded {
        self.charge_work(bytes)?;
        self.added_bytes.set(self.added_bytes.get() + bytes);
        Ok(())
    }

    /// Records that a column overflowed. Decoding continues, so that one pass finds every overflowing column.
    pub(crate) fn mark_overflowed(&self) {
        self.overflowed.set(true);
    }

    /// Returns the number of bytes by which the value grew the columns.
    ///
    /// # Errors
    /// Returns [`OVERFLOW`] if a column overflowed.
    #[inline]
    pub(crate) fn end(&self) -> Decoded<usize> {
        if self.overflowed.get() { Err(OVERFLOW) } else { Ok(self.added_bytes.get()) }
    }
}
