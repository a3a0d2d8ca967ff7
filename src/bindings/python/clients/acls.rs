//! The admin client's ACL methods, and conversions for the `strandline.types.Acl` named tuple.

use pyo3::exceptions::{PyTypeError, PyValueError};
use pyo3::prelude::*;
use strandline_protocol::acl::{Acl, AclFilter, AclPatternFilter};
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces, nothing};

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::{done, list};

faces! {
    AdminState
    waits {
        /// Create access control list (ACL) entries.
        ///
        /// Parameters
        /// ----------
        /// acls : list of Acl
        ///     Entries to create. Entries that already exist are ignored.
        ///
        /// Raises
        /// ------
        /// SecurityDisabledError
        ///     If the cluster has no authorizer.
        fn create_acls(&self, py, acls: Vec<AclArgument>) -> Call {
            let acls: Vec<_> = acls.into_iter().map(|given| given.0).collect();
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.create_acls(&acls).await) }, nothing))
        }

        /// List the ACLs that match all the given filters.
        ///
        /// Parameters
        /// ----------
        /// principal : str, optional
        ///     Match this principal, such as `"User:alice"`.
        /// operation : str, optional
        ///     Match this operation, such as `"READ"` or `"WRITE"`.
        /// resource_type : str, optional
        ///     Match this resource type, such as `"TOPIC"` or `"GROUP"`.
        /// resource_name : str, optional
        ///     Match this resource name.
        /// pattern_type : str, optional
        ///     Match this pattern type: `"LITERAL"` or `"PREFIXED"`. `"MATCH"` selects every ACL that applies
        ///     to `resource_name`, including prefix and wildcard ACLs.
        /// host : str, optional
        ///     Match this client address.
        /// permission : str, optional
        ///     Match this permission: `"ALLOW"` or `"DENY"`.
        ///
        /// Returns
        /// -------
        /// list of Acl
        ///     The matching ACLs, or all ACLs if no filter is given.
        ///
        /// Raises
        /// ------
        /// SecurityDisabledError
        ///     If the cluster has no authorizer.
        #[pyo3(signature = (
            *, principal=None, operation=None, resource_type=None, resource_name=None, pattern_type=None, host=None,
            permission=None
        ))]
        fn describe_acls(
            &self,
            py,
            principal: Option<String>,
            operation: Option<String>,
            resource_type: Option<String>,
            resource_name: Option<String>,
            pattern_type: Option<String>,
            host: Option<String>,
            permission: Option<String>,
        ) -> Call {
            let texts = [principal, operation, resource_type, resource_name, pattern_type, host, permission];
            let filter = filter(texts)?;
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.describe_acls(&filter).await }, |py, found| {
                list(py, &found, |entry| acl(py, entry))
            }))
        }

        /// Delete the ACLs that match all the given filters. At least one filter is required.
        ///
        /// Parameters
        /// ----------
        /// principal : str, optional
        ///     Match this principal, such as `"User:alice"`.
        /// operation : str, optional
        ///     Match this operation, such as `"READ"` or `"WRITE"`.
        /// resource_type : str, optional
        ///     Match this resource type, such as `"TOPIC"` or `"GROUP"`.
        /// resource_name : str, optional
        ///     Match this resource name.
        /// pattern_type : str, optional
        ///     Match this pattern type: `"LITERAL"` or `"PREFIXED"`. `"MATCH"` selects every ACL that applies
        ///     to `resource_name`, including prefix and wildcard ACLs.
        /// host : str, optional
        ///     Match this client address.
        /// permission : str, optional
        ///     Match this permission: `"ALLOW"` or `"DENY"`.
        ///
        /// Returns
        /// -------
        /// list of Acl
        ///     The deleted ACLs.
        ///
        /// Raises
        /// ------
        /// SecurityDisabledError
        ///     If the cluster has no authorizer.
        #[pyo3(signature = (
            *, principal=None, operation=None, resource_type=None, resource_name=None, pattern_type=None, host=None,
            permission=None
        ))]
        fn delete_acls(
            &self,
            py,
            principal: Option<String>,
            operation: Option<String>,
            resource_type: Option<String>,
            resource_name: Option<String>,
            pattern_type: Option<String>,
            host: Option<String>,
            permission: Option<String>,
        ) -> Call {
            let texts = [principal, operation, resource_type, resource_name, pattern_type, host, permission];
            let filter = filter(texts)?;
            if filter == Default::default() {
                return Err(PyTypeError::new_err("specify at least one field of the ACLs to delete"));
            }
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.delete_acls(&filter).await }, |py, found| {
                list(py, &found, |entry| acl(py, entry))
            }))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}

/// Converts an ACL to a `strandline.types.Acl`.
pub(crate) fn acl<'py>(py: Python<'py>, acl: &Acl) -> PyResult<Bound<'py, PyAny>> {
    let principal = acl.principal.to_string();
    let resource = (acl.kind.name(), &acl.name, acl.pattern.name());
    let fields =
        (principal, acl.operation.name(), resource.0, resource.1, resource.2, &acl.host, acl.permission.name());
    names::types::Acl.call(py, fields)
}

/// Parses a string, and raises `ValueError` on failure.
pub(crate) fn parse<T: std::str::FromStr<Err: std::fmt::Display>>(text: &str) -> PyResult<T> {
    text.parse().map_err(|error: T::Err| PyValueError::new_err(error.to_string()))
}

/// An ACL passed as an argument.
pub(crate) struct AclArgument(pub(crate) Acl);

impl<'py> FromPyObject<'_, 'py> for AclArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<AclArgument> {
        let (principal, operation, kind, name, pattern, host, permission): (
            String,
            String,
            String,
            String,
            String,
            String,
            String,
        ) = object.extract()?;
        Ok(AclArgument(Acl {
            kind: parse(&kind)?,
            name,
            pattern: parse(&pattern)?,
            principal: parse(&principal)?,
            host,
            operation: parse(&operation)?,
            permission: parse(&permission)?,
        }))
    }
}

/// Builds an ACL filter from optional field values, given in the field order of `strandline.types.Acl`.
pub(crate) fn filter(texts: [Option<String>; 7]) -> PyResult<AclFilter> {
    let [principal, operation, kind, name, pattern, host, permission] = texts;
    Ok(AclFilter {
        kind: kind.as_deref().map(parse).transpose()?,
        name,
        pattern: match pattern.as_deref() {
            None => AclPatternFilter::Any,
            Some(text) if text.eq_ignore_ascii_case("match") => AclPatternFilter::Match,
            Some(text) => AclPatternFilter::Only(parse(text)?),
        },
        principal,
        host,
        operation: operation.as_deref().map(parse).transpose()?,
        permission: permission.as_deref().map(parse).transpose()?,
    })
}
