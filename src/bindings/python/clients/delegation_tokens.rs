//! The admin client's methods for delegation tokens. Tokens are returned as `strandline.types.DelegationToken`.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyString;
use strandline_admin::delegation_tokens::DelegationToken;
use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces};
use strandline_python_runtime::{arg, convert};
use strandline_python_source::time::LAST;
use strandline_security::Secret;

use crate::clients::acls::parse;
use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::list;
use crate::cluster::clock::length;

faces! {
    AdminState
    waits {
        /// Create a delegation token, which lets other clients authenticate as its owner.
        ///
        /// To use the token, connect over SCRAM with `sasl_username=token.token_id`, `sasl_password=token.hmac`
        /// and `sasl_tokenauth=True`.
        ///
        /// Parameters
        /// ----------
        /// renewers : str or list of str, optional
        ///     Additional principals allowed to renew and expire the token, such as `"User:scheduler"`.
        /// owner : str, optional
        ///     Principal that the token authenticates as. Defaults to the current user. To create a token for
        ///     another user, you need the `CREATE_TOKENS` permission on that user.
        /// max_lifetime : float, str or timedelta, optional
        ///     Maximum lifetime including renewals, in seconds or as a string such as `"12h"`. The broker's
        ///     `delegation.token.max.lifetime.ms` is both the default and the upper limit.
        ///
        /// Returns
        /// -------
        /// DelegationToken
        ///     The new token, including its secret `hmac`.
        ///
        /// Raises
        /// ------
        /// DelegationTokenRequestNotAllowedError
        ///     If the client is unauthenticated, or authenticated with a delegation token.
        /// DelegationTokenAuthDisabledError
        ///     If `delegation.token.secret.key` is not set on the brokers.
        /// DelegationTokenAuthorizationFailedError
        ///     If the current user is not authorized to create tokens for `owner`.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster(users={"alice": "secret"}, delegation_token_secret_key="key") as cluster:
        /// ...     config = cluster.client_config("alice")
        /// ...     token = sl.Admin(**config).create_delegation_token(max_lifetime="12h")
        /// ...     config |= {"sasl_mechanism": "SCRAM-SHA-256", "sasl_tokenauth": True}
        /// ...     config |= {"sasl_username": token.token_id, "sasl_password": token.hmac}
        /// ...     sl.Admin(**config).list_topics()
        /// []
        #[pyo3(signature = (renewers=None, *, owner=None, max_lifetime=None))]
        fn create_delegation_token(
            &self,
            py,
            #[pyo3(from_py_with = arg::renewers)] renewers: Option<Vec<String>>,
            owner: Option<String>,
            max_lifetime: Option<Bound<'_, PyAny>>,
        ) -> Call {
            let renewers = principals(renewers.unwrap_or_default())?;
            let owner = owner.as_deref().map(parse::<Principal>).transpose()?;
            let lifetime = max_lifetime.as_ref().map(|given| length("max_lifetime", given)).transpose()?;
            let admin = self.source()?.owned_admin()?;
            let creating = async move { admin.create_delegation_token(owner.as_ref(), &renewers, lifetime).await };
            Ok(Call::new(creating, |py, token| Ok(convert_token(py, &token)?.unbind())))
        }

        /// Renew a delegation token.
        ///
        /// Parameters
        /// ----------
        /// token : DelegationToken or str
        ///     The token, or its `hmac`.
        /// period : float, str or timedelta, optional
        ///     Time from now until the token expires, in seconds or as a string such as `"12h"`. The broker's
        ///     `delegation.token.expiry.time.ms` is both the default and the upper limit.
        ///
        /// Returns
        /// -------
        /// datetime
        ///     The new expiry time, in UTC.
        ///
        /// Raises
        /// ------
        /// DelegationTokenNotFoundError
        ///     If the token does not exist.
        /// DelegationTokenExpiredError
        ///     If the token has already expired.
        /// DelegationTokenOwnerMismatchError
        ///     If the current user is neither the token's owner nor one of its renewers.
        #[pyo3(signature = (token, period=None))]
        fn renew_delegation_token(&self, py, token: TokenArgument, period: Option<Bound<'_, PyAny>>) -> Call {
            let period = period.as_ref().map(|given| length("period", given)).transpose()?;
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.renew_delegation_token(&token.0, period).await }, clamped_datetime))
        }

        /// Expire a delegation token immediately or after a delay.
        ///
        /// Clients that have already authenticated with the token stay connected until their session ends.
        ///
        /// Parameters
        /// ----------
        /// token : DelegationToken or str
        ///     The token, or its `hmac`.
        /// after : float, str or timedelta, optional
        ///     Time from now until the token expires, in seconds or as a string such as `"15m"`. By default,
        ///     the token is deleted immediately.
        ///
        /// Returns
        /// -------
        /// datetime
        ///     The new expiry time, in UTC.
        ///
        /// Raises
        /// ------
        /// DelegationTokenNotFoundError
        ///     If the token does not exist.
        /// DelegationTokenExpiredError
        ///     If the token has already expired.
        /// DelegationTokenOwnerMismatchError
        ///     If the current user is neither the token's owner nor one of its renewers.
        #[pyo3(signature = (token, after=None))]
        fn expire_delegation_token(&self, py, token: TokenArgument, after: Option<Bound<'_, PyAny>>) -> Call {
            let after = after.as_ref().map(|given| length("after", given)).transpose()?;
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.expire_delegation_token(&token.0, after).await }, clamped_datetime))
        }

        /// List the delegation tokens that the current user owns or is allowed to renew or describe.
        ///
        /// Parameters
        /// ----------
        /// owners : str or list of str, optional
        ///     Include only tokens that one of these principals owns or can renew, such as `"User:alice"`.
        ///
        /// Returns
        /// -------
        /// list of DelegationToken
        ///     The matching tokens.
        ///
        /// Raises
        /// ------
        /// DelegationTokenRequestNotAllowedError
        ///     If the client is unauthenticated, or authenticated with a delegation token.
        /// DelegationTokenAuthDisabledError
        ///     If `delegation.token.secret.key` is not set on the brokers.
        #[pyo3(signature = (owners=None))]
        fn describe_delegation_tokens(
            &self,
            py,
            #[pyo3(from_py_with = arg::owners)] owners: Option<Vec<String>>,
        ) -> Call {
            let owners = owners.map(principals).transpose()?;
            let admin = self.source()?.owned_admin()?;
            let asking = async move { admin.describe_delegation_tokens(owners.as_deref()).await };
            Ok(Call::new(asking, |py, found| list(py, &found, |token| convert_token(py, token))))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}

fn principals(texts: Vec<String>) -> PyResult<Vec<Principal>> {
    texts.iter().map(|text| parse(text)).collect()
}

/// Converts a timestamp to a `datetime`, clamping it to the end of the year 9999.
fn clamped_datetime(py: Python<'_>, timestamp: Timestamp) -> PyResult<Py<PyAny>> {
    Ok(convert::datetime(py, timestamp.min(LAST))?.into_pyobject(py)?.unbind())
}

fn convert_token<'py>(py: Python<'py>, token: &DelegationToken) -> PyResult<Bound<'py, PyAny>> {
    let renewers: Vec<String> = token.renewers.iter().map(Principal::to_string).collect();
    let owner = token.owner.to_string();
    let requester = token.requester.as_ref().map(Principal::to_string);
    let times = (
        clamped_datetime(py, token.issued_at)?,
        clamped_datetime(py, token.expires_at)?,
        clamped_datetime(py, token.max_expires_at)?,
    );
    let fields = (&token.id, token.hmac.reveal(), owner, requester, renewers, times.0, times.1, times.2);
    names::types::DelegationToken.call(py, fields)
}

/// A token argument: a `DelegationToken` or its HMAC.
struct TokenArgument(Secret);

impl<'py> FromPyObject<'_, 'py> for TokenArgument {
    type Error = PyErr;

    fn extract(object: Borrowed<'_, 'py, PyAny>) -> PyResult<TokenArgument> {
        if let Ok(hmac) = object.cast::<PyString>() {
            return Ok(TokenArgument(Secret::new(hmac.to_str()?)));
        }
        match object.getattr("hmac").and_then(|hmac| hmac.extract::<String>()) {
            Ok(hmac) => Ok(TokenArgument(Secret::new(hmac))),
            Err(_) => {
                let kind = object.get_type().name()?;
                let message = format!("the token is {kind}: it must be a DelegationToken, or its hmac as str");
                Err(PyTypeError::new_err(message))
            }
        }
    }
}
