//! The admin client's methods for inspecting and aborting transactions.

use pyo3::prelude::*;
use strandline_python_names as names;
use strandline_python_runtime::arg;
use strandline_python_runtime::call::{Call, faces};

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::{all, list, transaction};

faces! {
    AdminState
    waits {
        /// List transactional IDs.
        ///
        /// Parameters
        /// ----------
        /// states : str or list of str, optional
        ///     Include only these states, such as `"Ongoing"` (an open transaction), `"Empty"` or
        ///     `"CompleteCommit"`.
        ///
        /// Returns
        /// -------
        /// list of TransactionListing
        ///     Each transactional ID with its state and producer ID.
        #[pyo3(signature = (states=None))]
        fn list_transactions(&self, py, #[pyo3(from_py_with = arg::states)] states: Option<Vec<String>>) -> Call {
            let admin = self.source()?.owned_admin()?;
            let asking = async move { admin.list_transactions(&states.unwrap_or_default(), &[]).await };
            Ok(Call::new(asking, |py, found| {
                list(py, &found, |one| names::types::TransactionListing.call(py, (&one.id, &one.state, one.producer_id)))
            }))
        }

        /// Describe the most recent transaction for each transactional ID.
        ///
        /// Parameters
        /// ----------
        /// ids : str or list of str
        ///     Transactional IDs to describe.
        ///
        /// Returns
        /// -------
        /// list of TransactionDescription
        ///     Each transaction's state, producer and partitions.
        ///
        /// Raises
        /// ------
        /// TransactionalIdNotFoundError
        ///     If an ID does not exist.
        fn describe_transactions(&self, py, #[pyo3(from_py_with = arg::ids)] ids: Vec<String>) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { all(admin.describe_transactions(&ids).await) }, |py, found| {
                list(py, &found, |(_, one)| transaction(py, one))
            }))
        }

        /// Abort an open transaction and fence its producer.
        ///
        /// Parameters
        /// ----------
        /// id : str
        ///     Transactional ID of the producer.
        ///
        /// Returns
        /// -------
        /// bool
        ///     Whether a transaction was open.
        ///
        /// Raises
        /// ------
        /// TransactionalIdNotFoundError
        ///     If the ID does not exist.
        fn abort_transaction(&self, py, id: String) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.abort_transaction(&id).await }, |py, was_open| {
                Ok(was_open.into_pyobject(py)?.to_owned().into_any().unbind())
            }))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}
