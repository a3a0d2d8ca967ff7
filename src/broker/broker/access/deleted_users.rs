//! Tracks which users were deleted, so that logins from before a deletion end.
//!
//! Deletions are numbered. A connection notes the current number when it opens, and its login is revoked once its user
//! has a later one. This also covers a login that was in progress during the deletion, and a user who is recreated.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use strandline_common::principal::Principal;
use strandline_metadata::{MetadataImage, MetadataRecord};
use tokio::sync::Notify;

/// The users whose SCRAM credentials were deleted since this node started.
#[derive(Debug, Default)]
pub struct DeletedUsers {
    /// The number of the latest deletion. It lets most requests skip the lock.
    count: AtomicU64,
    state: Mutex<UserHistory>,
    deleted: Notify,
}

#[derive(Debug, Default)]
struct UserHistory {
    /// Each user's name and mechanism code, to find the deletions in a metadata snapshot.
    credentials: HashSet<(String, i8)>,
    latest_deletions: HashMap<Principal, u64>,
}

impl DeletedUsers {
    /// Returns the number of deletions so far.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Returns whether `user` was deleted after [`DeletedUsers::count`] returned `count`.
    pub fn is_deleted_since(&self, user: &Principal, count: u64) -> bool {
        self.count() > count && self.state.lock().latest_deletions.get(user).is_some_and(|number| *number > count)
    }

    /// Waits until `is_revoked` returns true. It is called again after each deletion.
    pub(crate) async fn wait_until(&self, is_revoked: impl Fn() -> bool) {
        loop {
            // Created before the check, so that a deletion in between is not missed.
            let deleted = self.deleted.notified();
            if is_revoked() {
                return;
            }
            deleted.await;
        }
    }

    /// Notes the changes to users in these records.
    pub(crate) fn apply(&self, records: &[MetadataRecord]) {
        for record in records {
            match record {
                MetadataRecord::UserScram(user) => {
                    self.state.lock().credentials.insert((user.name.to_string(), user.mechanism));
                }
                MetadataRecord::RemoveUserScram(user) => self.delete(user.name.to_string(), user.mechanism),
                _ => {}
            }
        }
    }

    /// Notes the changes to users after a snapshot has replaced the image.
    pub(crate) fn apply_image(&self, image: &MetadataImage) {
        let current: HashSet<_> = image.scram_users().map(|user| (user.name.to_owned(), user.mechanism)).collect();
        let previous = std::mem::replace(&mut self.state.lock().credentials, current.clone());
        for (name, mechanism) in previous.difference(&current) {
            self.delete(name.clone(), *mechanism);
        }
    }

    fn delete(&self, name: String, mechanism: i8) {
        let mut state = self.state.lock();
        let number = self.count.fetch_add(1, Ordering::AcqRel) + 1;
        state.latest_deletions.insert(Principal::user(name.as_str()), number);
        state.credentials.remove(&(name, mechanism));
        self.deleted.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use strandline_metadata::records::{RemoveUserScramCredentialRecord, UserScramCredentialRecord};

    use super::*;

    fn created(name: &str) -> MetadataRecord {
        MetadataRecord::UserScram(UserScramCredentialRecord { name: name.into(), mechanism: 1, ..Default::default() })
    }

    #[test]
    fn a_recreated_user_keeps_only_later_logins() {
        let users = DeletedUsers::default();
        let before = users.count();
        let removal = RemoveUserScramCredentialRecord { name: "ann".into(), mechanism: 1 };
        users.apply(&[created("ann"), created("bob"), MetadataRecord::RemoveUserScram(removal), created("ann")]);

        assert!(users.is_deleted_since(&Principal::user("ann"), before));
        assert!(!users.is_deleted_since(&Principal::user("ann"), users.count()));
        assert!(!users.is_deleted_since(&Principal::user("bob"), before));
    }

    #[test]
    fn a_user_that_a_snapshot_lacks_was_deleted() {
        let users = DeletedUsers::default();
        users.apply(&[created("ann"), created("bob")]);
        let mut image = MetadataImage::default();
        image.apply(&created("bob")).unwrap();
        users.apply_image(&image);

        assert!(users.is_deleted_since(&Principal::user("ann"), 0));
        assert!(!users.is_deleted_since(&Principal::user("bob"), 0));
    }
}
