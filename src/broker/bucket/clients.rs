//! The object store clients of a data directory, one per known set of credentials.
//!
//! A broker keeps its credentials for as long as they work, and tries the others only after a rejection. So neither a
//! mistyped update nor expired credentials in the stored configs can stop a healthy broker.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use strandline_store::{ObjectStoreOptions, OpenStoreError, Store};

const MAX_CLIENTS: usize = 4;

/// A rotating queue of clients with different credentials.
#[derive(Debug)]
pub(crate) struct ObjectStoreClients {
    /// Never empty. The first client is the active one.
    queue: Mutex<VecDeque<Arc<Store>>>,
    last_offer: Mutex<Option<ObjectStoreOptions>>,
}

impl ObjectStoreClients {
    pub(crate) fn new(store: Store) -> ObjectStoreClients {
        ObjectStoreClients { queue: Mutex::new([Arc::new(store)].into()), last_offer: Mutex::default() }
    }

    pub(crate) fn current(&self) -> Arc<Store> {
        self.queue.lock()[0].clone()
    }

    /// Makes the credentials in `options` the next ones to try.
    pub(crate) fn offer_credentials(&self, options: ObjectStoreOptions) -> Result<(), OpenStoreError> {
        let mut last_offer = self.last_offer.lock();
        if last_offer.as_ref() != Some(&options) {
            let store = self.current().with_credentials(&options)?;
            let mut queue = self.queue.lock();
            queue.insert(1, Arc::new(store));
            queue.truncate(MAX_CLIENTS);
            *last_offer = Some(options);
        }
        Ok(())
    }

    /// Switches to the next client, unless a concurrent request has already done so.
    pub(crate) fn switch_after_rejection(&self, store: &Arc<Store>) {
        let mut queue = self.queue.lock();
        if Arc::ptr_eq(&queue[0], store) {
            queue.rotate_left(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_offers_beyond_limit_keep_the_active_client() {
        let store = Store::open("memory://bucket/data", &ObjectStoreOptions::default()).unwrap();
        let clients = &ObjectStoreClients::new(store);
        let in_use = clients.current();
        std::thread::scope(|scope| {
            for number in 0..2 * MAX_CLIENTS {
                scope.spawn(move || {
                    let options =
                        ObjectStoreOptions::from_iter([("access_key_id".to_owned(), format!("key-{number}"))]);
                    clients.offer_credentials(options).unwrap();
                });
            }
        });

        assert_eq!(clients.queue.lock().len(), MAX_CLIENTS);
        assert!(Arc::ptr_eq(&clients.current(), &in_use));
    }
}
