//! Random numbers that are safe to use after `fork`.
//!
//! A forked process inherits the state of `rand`'s thread-local generator, so all children of one parent would draw the
//! same ids, salts and nonces. These functions keep no state: each call asks the operating system. For many numbers,
//! seed a generator with [`value`]. `clippy.toml` forbids the thread-local generator.

use rand::RngExt;
use rand::distr::uniform::{SampleRange, SampleUniform};
use rand::distr::{Distribution, StandardUniform};
use rand::rand_core::UnwrapErr;
use rand::rngs::SysRng;
use rand::seq::SliceRandom;

/// Returns a cryptographically secure random value. A float is in `0.0..1.0`.
pub fn value<T>() -> T
where
    StandardUniform: Distribution<T>,
{
    UnwrapErr(SysRng).random()
}

/// Returns a random value in `range`.
///
/// # Panics
/// If the range is empty.
pub fn in_range<T: SampleUniform>(range: impl SampleRange<T>) -> T {
    UnwrapErr(SysRng).random_range(range)
}

/// Returns cryptographically secure random bytes, with a single system call.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    UnwrapErr(SysRng).fill(&mut bytes[..]);
    bytes
}

/// Puts `items` in a random order.
pub fn shuffle<T>(items: &mut [T]) {
    items.shuffle(&mut UnwrapErr(SysRng));
}
