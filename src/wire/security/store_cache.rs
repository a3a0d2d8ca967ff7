//! Caches decrypted keystores, because key derivation is deliberately slow and every client reads its stores.
//!
//! An entry is identified by a digest of the store's bytes and passwords, never by its path. A rotated file or a wrong
//! password therefore misses the cache. Failures are not cached.

use parking_lot::Mutex;
use ring::digest::{Context, SHA256};

const CAPACITY: usize = 16;

/// Digests and their values, least recently used first.
pub(crate) struct KeystoreCache<T>(Mutex<Vec<(Vec<u8>, T)>>);

impl<T: Clone> KeystoreCache<T> {
    pub(crate) const fn new() -> KeystoreCache<T> {
        KeystoreCache(Mutex::new(Vec::new()))
    }

    /// Returns the result of `decrypt`, which must depend only on `inputs`.
    ///
    /// This never waits for the lock: in a forked child, the thread that holds it may not exist.
    pub(crate) fn get<E>(&self, inputs: &[Option<&[u8]>], decrypt: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
        let key = digest(inputs);
        if let Some(mut entries) = self.0.try_lock()
            && let Some(index) = entries.iter().position(|(known, _)| *known == key)
        {
            let value = entries[index].1.clone();
            // Move the entry to the end, so that the least recently used entry is evicted first.
            entries[index..].rotate_left(1);
            return Ok(value);
        }

        let value = decrypt()?;
        if let Some(mut entries) = self.0.try_lock() {
            if entries.len() == CAPACITY {
                entries.remove(0);
            }
            entries.push((key, value.clone()));
        }
        Ok(value)
    }
}

fn digest(inputs: &[Option<&[u8]>]) -> Vec<u8> {
    let mut context = Context::new(&SHA256);
    for input in inputs {
        context.update(&input.map_or(usize::MAX, <[u8]>::len).to_le_bytes());
        context.update(input.unwrap_or_default());
    }
    context.finish().as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_cached(cache: &KeystoreCache<()>, store: &str, password: Option<&str>) -> bool {
        let mut is_hit = true;
        let decrypt = || {
            is_hit = false;
            Ok::<(), ()>(())
        };
        cache.get(&[Some(store.as_bytes()), password.map(str::as_bytes)], decrypt).unwrap();
        is_hit
    }

    #[test]
    fn only_the_same_bytes_and_password_hit_the_cache() {
        let cache = KeystoreCache::new();
        for (store, password) in [("ab", Some("c")), ("a", Some("bc")), ("ab", Some("")), ("ab", None), ("x", None)] {
            assert!(!is_cached(&cache, store, password));
            assert!(is_cached(&cache, store, password));
        }
    }

    #[test]
    fn the_least_recently_used_store_is_evicted() {
        let cache = KeystoreCache::new();
        is_cached(&cache, "in use", None);
        for number in 0..CAPACITY {
            is_cached(&cache, &number.to_string(), None);
            assert!(is_cached(&cache, "in use", None));
        }
        assert!(!is_cached(&cache, "0", None));
    }

    #[test]
    fn concurrent_readers_of_a_full_cache_get_correct_values() {
        let cache = &KeystoreCache::<usize>::new();
        let read = move |number: usize| {
            let store = number.to_string();
            assert_eq!(cache.get(&[Some(store.as_bytes())], || Ok::<usize, ()>(number)), Ok(number));
        };
        (0..CAPACITY).for_each(read);
        std::thread::scope(|scope| {
            for reader in 0..4 {
                scope.spawn(move || {
                    (reader..4 * CAPACITY).for_each(read);
                });
            }
        });

        assert_eq!(cache.0.lock().len(), CAPACITY);
    }
}
