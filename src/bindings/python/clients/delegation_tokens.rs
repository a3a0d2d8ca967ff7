//! The calls of the admin client on delegation tokens, and the tokens as the named tuple `DelegationToken` of `types.py`.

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
        /// Create a delegation token: a credential with which other clients log in as its owner.
        ///
        /// A client logs in with it by SCRAM: `sasl_username` is its `token_id`, `sasl_password` its `hmac`, and
        /// `sasl_tokenauth` is true.
        ///
        /// Parameters
        /// ----------
        /// renewers : list of str, optional
        ///     Principals that may renew and expire the token besides its owner, such as "User:scheduler".
        /// owner : str, optional
        ///     The principal that the token acts for; by default the user of this client. Another one needs the
        ///     permission CREATE_TOKENS on that user.
        /// max_lifetime : str, float or timedelta, optional
        ///     How long the token can be renewed: text such as "12h" or "7d", seconds, or a `timedelta`. By default, and at
        ///     most, the brokers' `delegation.token.max.lifetime.ms`.
        ///
        /// Returns
        /// -------
        /// DelegationToken
        ///
        /// Raises
        /// ------
        /// DelegationTokenRequestNotAllowedError
        ///     If this client has no authentication, or logged in with a delegation token.
        /// DelegationTokenAuthDisabledError
        ///     If the brokers have no `delegation.token.secret.key`.
        /// DelegationTokenAuthorizationFailedError
        ///     If this client may not create tokens for `owner`.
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
            let admin = self.source()?.asker()?;
            let creating = async move { admin.create_delegation_token(owner.as_ref(), &renewers, lifetime).await };
            Ok(Call::new(creating, |py, token| Ok(convert_token(py, &token)?.unbind())))
        }

        /// Renew a delegation token, and return when it expires.
        ///
        /// Parameters
        /// ----------
        /// token : DelegationToken or str
        ///     The token, or its `hmac`.
        /// period : str, float or timedelta, optional
        ///     How long it is valid from now on, in the forms of `create_delegation_token`. By default, and at most, the
        ///     brokers' `delegation.token.expiry.time.ms`.
        ///
        /// Returns
        /// -------
        /// datetime
        ///     In UTC.
        ///
        /// Raises
        /// ------
        /// DelegationTokenNotFoundError
        ///     If there is no such token.
        /// DelegationTokenExpiredError
        ///     If it has expired.
        /// DelegationTokenOwnerMismatchError
        ///     If the user of this client is neither its owner nor one of its renewers.
        #[pyo3(signature = (token, period=None))]
        fn renew_delegation_token(&self, py, token: TokenArgument, period: Option<Bound<'_, PyAny>>) -> Call {
            let period = period.as_ref().map(|given| length("period", given)).transpose()?;
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.renew_delegation_token(&token.0, period).await }, moment))
        }

        /// Delete a delegation token, or let it expire later, and return when it expires.
        ///
        /// Clients that are logged in with it stay connected until their session ends.
        ///
        /// Parameters
        /// ----------
        /// token : DelegationToken or str
        ///     The token, or its `hmac`.
        /// after : str, float or timedelta, optional
        ///     When it expires, in the forms of `create_delegation_token`. By default it is deleted at once.
        ///
        /// Returns
        /// -------
        /// datetime
        ///     In UTC.
        ///
        /// Raises
        /// ------
        /// DelegationTokenNotFoundError, DelegationTokenExpiredError, DelegationTokenOwnerMismatchError
        ///     As in `renew_delegation_token`.
        #[pyo3(signature = (token, after=None))]
        fn expire_delegation_token(&self, py, token: TokenArgument, after: Option<Bound<'_, PyAny>>) -> Call {
            let after = after.as_ref().map(|given| length("after", given)).transpose()?;
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.expire_delegation_token(&token.0, after).await }, moment))
        }

        /// List delegation tokens: those that the user of this client owns or may renew, and those that it may describe.
        ///
        /// Parameters
        /// ----------
        /// owners : list of str, optional
        ///     Only the tokens that one of these principals owns or may renew, such as "User:alice".
        ///
        /// Returns
        /// -------
        /// list of DelegationToken
        ///
        /// Raises
        /// ------
        /// DelegationTokenRequestNotAllowedError, DelegationTokenAuthDisabledError
        ///     As in `create_delegation_token`.
        #[pyo3(signature = (owners=None))]
        fn describe_delegation_tokens(
            &self,
            py,
            #[pyo3(from_py_with = arg::owners)] owners: Option<Vec<String>>,
        ) -> Call {
            let owners = owners.map(principals).transpose()?;
            let admin = self.source()?.asker()?;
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

/// Returns a time as a `datetime`. A time after the year 9999 becomes the last one that it can represent.
fn moment(py: Python<'_>, timestamp: Timestamp) -> PyResult<Py<PyAny>> {
    Ok(convert::datetime(py, timestamp.min(LAST))?.into_pyobject(py)?.unbind())
}

fn convert_token<'py>(py: Python<'py>, token: &DelegationToken) -> PyResult<Bound<'py, PyAny>> {
    let renewers: Vec<String> = token.renewers.iter().map(Principal::to_string).collect();
    let (owner, requester) = (token.owner.to_string(), token.requester.as_ref().map(Principal::to_string));
    let times = (moment(py, token.issued)?, moment(py, token.expires)?, moment(py, token.max)?);
    let fields = (&token.id, token.hmac.reveal(), owner, requester, renewers, times.0, times.1, times.2);
    names::types::DelegationToken.call(py, fields)
}

/// A token in an argument: a `DelegationToken` or its HMAC.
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
                let sentence = format!("the token is {kind}: it must be a DelegationToken, or its hmac as str");
                Err(PyTypeError::new_err(sentence))
            }
        }
    }
}
