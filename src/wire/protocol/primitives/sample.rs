//! Seeded random sampling of values, for round-trip tests, fuzzing corpora and benchmarks.

/// A source of pseudorandom numbers.
pub trait RandomSource {
    /// Returns the next number.
    fn next(&mut self) -> u64;

    /// Returns the next number below `limit`, which must not be 0.
    fn below(&mut self, limit: u64) -> u64 {
        self.next() % limit
    }
}

/// A SplitMix64 generator. The same seed always produces the same sequence.
#[derive(Debug, Clone)]
pub struct SeededRng(pub u64);

impl RandomSource for SeededRng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}
