//! The admin client's methods for users and quotas, which return `User` and `Quota` named tuples from
//! `strandline.types`.

use std::num::NonZeroU32;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_admin::quotas::QuotaEntity;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::kinds::Config;
use strandline_python_runtime::{arg, errors, kinds, spelling};
use strandline_security::Secret;
use strandline_security::sasl::SaslMechanism;

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::{all, done, list};

faces! {
    AdminState
    waits {
        /// List users with SCRAM credentials.
        ///
        /// Parameters
        /// ----------
        /// names : str or list of str, optional
        ///     Users to describe. Defaults to all users.
        ///
        /// Returns
        /// -------
        /// list of User
        ///     Each user's name and SCRAM mechanisms.
        ///
        /// Raises
        /// ------
        /// ResourceNotFoundError
        ///     If a user does not exist.
        /// ClusterAuthorizationFailedError
        ///     If the current user lacks the `DESCRIBE` permission on the cluster.
        #[pyo3(signature = (names=None))]
        fn describe_users(&self, py, #[pyo3(from_py_with = arg::names)] names: Option<Vec<String>>) -> Call {
            let admin = self.source()?.owned_admin()?;
            let asking = async move { all(admin.describe_users(&names.unwrap_or_default()).await) };
            Ok(Call::new(asking, |py, found| {
                list(py, &found, |(name, mechanisms)| {
                    let names: Vec<&str> = mechanisms.iter().map(|(mechanism, _)| mechanism.name()).collect();
                    names::types::User.call(py, (name, names))
                })
            }))
        }

        /// Set a user's password, creating the user if necessary.
        ///
        /// The password is salted and hashed before it is sent to the brokers. Existing connections stay open.
        ///
        /// Parameters
        /// ----------
        /// user : str
        ///     Username.
        /// password : str
        ///     New password.
        /// mechanisms : str or list of str, optional
        ///     Mechanisms to set the password for: `"SCRAM-SHA-256"` or `"SCRAM-SHA-512"`. Defaults to both.
        /// iterations : int, optional
        ///     Number of hash iterations, from 4096 (the default) to 16384.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the password is empty or a mechanism is not a SCRAM mechanism.
        /// UnacceptableCredentialError
        ///     If the username is empty or `iterations` is out of range.
        /// ClusterAuthorizationFailedError
        ///     If the current user lacks the `ALTER` permission on the cluster.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster(users={"admin": "secret"}) as cluster:
        /// ...     cluster.admin().set_password("alice", "hush")
        /// ...     login = {"sasl_mechanism": "SCRAM-SHA-512", "sasl_username": "alice", "sasl_password": "hush"}
        /// ...     print(sl.Admin(**{**cluster.client_config(), **login}).describe_users())
        /// [User(name='alice', mechanisms=['SCRAM-SHA-256', 'SCRAM-SHA-512'])]
        #[pyo3(signature = (user, password, *, mechanisms=None, iterations=None))]
        fn set_password(
            &self,
            py,
            user: String,
            password: String,
            #[pyo3(from_py_with = arg::mechanisms)] mechanisms: Option<Vec<String>>,
            iterations: Option<NonZeroU32>,
        ) -> Call {
            let password = Secret::new(password);
            let named = |name: &String| {
                let unknown = || errors::invalid(format!("mechanisms has {name:?}: it must be SCRAM-SHA-256 or SCRAM-SHA-512"));
                SaslMechanism::named(name).ok_or_else(unknown)
            };
            let mechanisms = mechanisms.iter().flatten().map(named).collect::<PyResult<Vec<_>>>()?;
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.set_password(&user, &password, &mechanisms, iterations).await }, nothing))
        }

        /// Delete users with their credentials and delegation tokens, and close their connections.
        ///
        /// Parameters
        /// ----------
        /// names : str or list of str
        ///     Users to delete.
        ///
        /// Raises
        /// ------
        /// ResourceNotFoundError
        ///     If a user does not exist.
        /// ClusterAuthorizationFailedError
        ///     If the current user lacks the `ALTER` permission on the cluster.
        fn delete_users(&self, py, #[pyo3(from_py_with = arg::names)] names: Vec<String>) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.delete_users(&names).await) }, nothing))
        }

        /// List client quotas.
        ///
        /// Pass `"<default>"` as a user, client ID or IP address to select the default quota.
        ///
        /// Parameters
        /// ----------
        /// user : str, optional
        ///     Include only quotas for this user.
        /// client_id : str, optional
        ///     Include only quotas for this client ID.
        /// ip : str, optional
        ///     Include only quotas for this IP address.
        ///
        /// Returns
        /// -------
        /// list of Quota
        ///     The matching quotas, or all quotas if no filter is given.
        ///
        /// Raises
        /// ------
        /// ClusterAuthorizationFailedError
        ///     If the current user lacks the `DESCRIBE_CONFIGS` permission on the cluster.
        #[pyo3(signature = (*, user=None, client_id=None, ip=None))]
        fn describe_quotas(&self, py, user: Option<String>, client_id: Option<String>, ip: Option<String>) -> Call {
            let admin = self.source()?.owned_admin()?;
            let wanted = QuotaEntity { user, client_id, ip };
            Ok(Call::new(async move { admin.describe_quotas(&wanted).await }, |py, found| {
                list(py, &found, |(entity, limits)| {
                    let dict = PyDict::new(py);
                    limits.iter().try_for_each(|(limit, value)| dict.set_item(limit, value))?;
                    names::types::Quota.call(py, (&entity.user, &entity.client_id, &entity.ip, dict))
                })
            }))
        }

        /// Update the quota for a user, a client ID, a combination of the two, or an IP address.
        ///
        /// Pass `"<default>"` as the name to update the default quota. Limits that you do not mention are left
        /// unchanged.
        ///
        /// Parameters
        /// ----------
        /// user : str, optional
        ///     User that the quota applies to.
        /// client_id : str, optional
        ///     Client ID that the quota applies to.
        /// ip : str, optional
        ///     IP address that the quota applies to.
        /// set : dict of str to float, optional
        ///     Limits to set. Users and client IDs support `producer_byte_rate`, `consumer_byte_rate`,
        ///     `request_percentage` and `controller_mutation_rate`. IP addresses support
        ///     `connection_creation_rate`.
        /// delete : str or list of str, optional
        ///     Limits to remove.
        /// dry_run : bool, default False
        ///     Validate the change without applying it.
        /// validate_only : bool, optional
        ///     Alias for `dry_run`.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If a limit is unknown or not positive.
        /// ClusterAuthorizationFailedError
        ///     If the current user lacks the `ALTER_CONFIGS` permission on the cluster.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     admin = cluster.admin()
        /// ...     admin.alter_quotas(client_id="loader", set={"producer_byte_rate": 1_000_000})
        /// ...     print(admin.describe_quotas()[0].limits)
        /// {'producer_byte_rate': 1000000.0}
        #[pyo3(signature = (*, user=None, client_id=None, ip=None, set=None, delete=None, dry_run=None, validate_only=None))]
        fn alter_quotas(
            &self,
            py,
            user: Option<String>,
            client_id: Option<String>,
            ip: Option<String>,
            #[pyo3(from_py_with = arg::set)] set: Option<Config<'_>>,
            #[pyo3(from_py_with = arg::delete)] delete: Option<Vec<String>>,
            dry_run: Option<bool>,
            validate_only: Option<bool>,
        ) -> Call {
            let dry_run = spelling::one_of("dry_run", dry_run, "validate_only", validate_only)?.unwrap_or(false);
            let entity = QuotaEntity { user, client_id, ip };
            if entity == QuotaEntity::default() {
                return Err(PyTypeError::new_err("specify a quota entity: user=NAME, client_id=ID or ip=ADDRESS"));
            }

            let mut limits = Vec::new();
            for (limit, value) in set.as_deref().into_iter().flatten() {
                let limit: String = limit.extract()?;
                let value = value.extract::<f64>().or_else(|_| kinds::size(&limit, &value).map(|bytes| bytes as f64))?;
                limits.push((limit, Some(value)));
            }
            limits.extend(delete.into_iter().flatten().map(|limit| (limit, None)));

            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.alter_or_validate_quotas(&entity, &limits, dry_run).await }, nothing))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}
