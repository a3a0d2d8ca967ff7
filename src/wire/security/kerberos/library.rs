//! The system's Kerberos library (GSS-API, RFC 2744), loaded at the first login.
//!
//! Every library handle is wrapped in a type that releases it on drop. The library stays loaded until the process
//! exits.
#![allow(unsafe_code)]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr::{null, null_mut};
use std::sync::OnceLock;

use super::error::KerberosError;
use super::loader::{load, symbol};

/// The file name of the MIT Kerberos GSS-API library.
const FILE: &str = "libgssapi_krb5.so.2";
/// The environment variable that overrides the library's file name.
const VARIABLE: &str = "STRANDLINE_GSSAPI_LIBRARY";

/// The object identifiers of the Kerberos 5 mechanism and of two name types (RFC 1964).
const KERBEROS: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02";
const PRINCIPAL: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01";
const SERVICE: &[u8] = b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04";

/// The context flags for mutual authentication, and for message sequencing and integrity.
const MUTUAL: u32 = 2;
const CHECKED: u32 = 8 | 32;
/// The error bits of a major status, and the bit that indicates that another token is needed.
const ERROR: u32 = 0xffff_0000;
const CONTINUE: u32 = 1;

type GssHandle = *mut c_void;

#[repr(C)]
struct GssBuffer {
    length: usize,
    value: *const u8,
}

impl GssBuffer {
    fn from_bytes(bytes: &[u8]) -> GssBuffer {
        GssBuffer { length: bytes.len(), value: bytes.as_ptr() }
    }

    fn empty() -> GssBuffer {
        GssBuffer { length: 0, value: null() }
    }
}

#[repr(C)]
struct GssOid {
    length: u32,
    elements: *const u8,
}

impl GssOid {
    fn from_bytes(bytes: &'static [u8]) -> GssOid {
        GssOid { length: bytes.len() as u32, elements: bytes.as_ptr() }
    }
}

#[repr(C)]
struct GssOidSet {
    count: usize,
    elements: *const GssOid,
}

#[repr(C)]
struct GssKeyValuePair {
    key: *const c_char,
    value: *const c_char,
}

#[repr(C)]
struct GssKeyValueSet {
    count: u32,
    elements: *const GssKeyValuePair,
}

/// Declares the functions of the library, with the signatures in `gssapi.h`, `gssapi_ext.h` and `krb5.h`.
macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)+) => {
        /// The loaded library.
        #[derive(Debug)]
        pub(super) struct GssApiLibrary {
            // SAFETY: each call site documents why its call is sound.
            $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)+
        }

        impl GssApiLibrary {
            fn from_handle(file: GssHandle) -> Result<GssApiLibrary, String> {
                Ok(GssApiLibrary {$(
                    $name: {
                        let address = symbol(file, stringify!($name))?;
                        // SAFETY: the function with this name has this signature, and the library is never unloaded.
                        unsafe { std::mem::transmute::<GssHandle, unsafe extern "C" fn($($argument),*) $(-> $result)?>(address) }
                    },
                )+})
            }
        }
    };
}

functions! {
    gss_import_name(*mut u32, *const GssBuffer, *const GssOid, *mut GssHandle) -> u32;
    gss_display_name(*mut u32, GssHandle, *mut GssBuffer, *mut GssHandle) -> u32;
    gss_acquire_cred_from(*mut u32, GssHandle, u32, *const GssOidSet, c_int, *const GssKeyValueSet, *mut GssHandle, *mut GssHandle, *mut u32) -> u32;
    gss_init_sec_context(
        *mut u32, GssHandle, *mut GssHandle, GssHandle, *const GssOid, u32, u32, GssHandle, *const GssBuffer, *mut GssHandle, *mut GssBuffer,
        *mut u32, *mut u32
    ) -> u32;
    gss_accept_sec_context(
        *mut u32, *mut GssHandle, GssHandle, *const GssBuffer, GssHandle, *mut GssHandle, *mut GssHandle, *mut GssBuffer, *mut u32, *mut u32,
        *mut GssHandle
    ) -> u32;
    gss_wrap(*mut u32, GssHandle, c_int, u32, *const GssBuffer, *mut c_int, *mut GssBuffer) -> u32;
    gss_unwrap(*mut u32, GssHandle, *const GssBuffer, *mut GssBuffer, *mut c_int, *mut u32) -> u32;
    gss_display_status(*mut u32, u32, c_int, *const GssOid, *mut u32, *mut GssBuffer) -> u32;
    gss_release_buffer(*mut u32, *mut GssBuffer) -> u32;
    gss_release_name(*mut u32, *mut GssHandle) -> u32;
    gss_release_cred(*mut u32, *mut GssHandle) -> u32;
    gss_delete_sec_context(*mut u32, *mut GssHandle, *mut GssBuffer) -> u32;
    krb5_init_context(*mut GssHandle) -> i32;
    krb5_free_context(GssHandle);
    krb5_get_default_realm(GssHandle, *mut *mut c_char) -> i32;
    krb5_free_default_realm(GssHandle, *mut c_char);
    krb5_cc_resolve(GssHandle, *const c_char, *mut GssHandle) -> i32;
    krb5_cc_destroy(GssHandle, GssHandle) -> i32;
}

fn open(name: &str) -> Result<GssApiLibrary, String> {
    GssApiLibrary::from_handle(load(name)?)
}

static LOADED: OnceLock<GssApiLibrary> = OnceLock::new();

/// Whether a credential is used to initiate logins (client) or to accept them (server).
#[derive(Debug, Clone, Copy)]
pub(super) enum GssCredentialUsage {
    Initiate = 1,
    Accept = 2,
}

impl GssApiLibrary {
    /// Returns the library, loading it on first use. Failures are not cached, because the library may be installed
    /// later.
    pub(super) fn get() -> Result<&'static GssApiLibrary, KerberosError> {
        if let Some(library) = LOADED.get() {
            return Ok(library);
        }
        if cfg!(windows) {
            let message = "Kerberos (GSSAPI) does not work on Windows: use SCRAM or OAUTHBEARER, or run in WSL";
            return Err(KerberosError::other(message.to_owned()));
        }

        let name = std::env::var(VARIABLE).ok().filter(|name| !name.is_empty()).unwrap_or_else(|| FILE.to_owned());
        let library = open(&name).map_err(|cause| {
            KerberosError::other(format!(
                "the Kerberos library {name} cannot be loaded ({cause}): install MIT Kerberos (libgssapi-krb5-2 on \
                 Debian, krb5-libs on Red Hat), or set {VARIABLE} to the path of its {FILE}"
            ))
        })?;
        Ok(LOADED.get_or_init(|| {
            #[cfg(unix)]
            super::exit::guard();
            library
        }))
    }

    /// Returns the bytes of a buffer that the library has filled, and releases it.
    fn take(&self, mut buffer: GssBuffer) -> Vec<u8> {
        if buffer.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has allocated `length` bytes at `value`. They are copied before they are released.
        unsafe {
            let bytes = std::slice::from_raw_parts(buffer.value, buffer.length).to_vec();
            (self.gss_release_buffer)(&mut 0, &mut buffer);
            bytes
        }
    }

    /// Checks the status of a call made on this thread. Returns whether another token is needed.
    fn check(&self, major: u32, minor: u32) -> Result<bool, KerberosError> {
        if major & ERROR == 0 {
            return Ok(major & CONTINUE != 0);
        }

        const GSS_C_GSS_CODE: c_int = 1;
        const GSS_C_MECH_CODE: c_int = 2;
        let status_text = |status: u32, kind: c_int| {
            let mut buffer = GssBuffer::empty();
            // SAFETY: all pointers are valid during the call, and null selects the default mechanism.
            unsafe { (self.gss_display_status)(&mut 0, status, kind, null(), &mut 0, &mut buffer) };
            String::from_utf8_lossy(&self.take(buffer)).trim_end_matches('\0').to_owned()
        };

        // Prefer the minor status's text, which is more specific. The library returns "Success" or "Unknown code 0" if
        // it has no such text.
        let minor_text = Some(minor).filter(|minor| *minor != 0).map(|minor| status_text(minor, GSS_C_MECH_CODE));
        let minor_text = minor_text.filter(|text| !["", "Success", "Unknown code 0"].contains(&text.as_str()));
        let text = minor_text.unwrap_or_else(|| status_text(major, GSS_C_GSS_CODE));
        Err(KerberosError::from_status(major & ERROR, minor as i32, text))
    }

    /// Imports a principal name such as `alice@REALM`.
    pub(super) fn principal(&'static self, text: &str) -> Result<Name, KerberosError> {
        self.name(text, PRINCIPAL)
    }

    /// Imports the name of a service on a host. The library determines its realm.
    pub(super) fn service(&'static self, service: &str, host: &str) -> Result<Name, KerberosError> {
        self.name(&format!("{service}@{host}"), SERVICE)
    }

    fn name(&'static self, text: &str, form: &'static [u8]) -> Result<Name, KerberosError> {
        let mut minor = 0;
        let mut name = Name(self, null_mut());
        let text = GssBuffer::from_bytes(text.as_bytes());
        let form = GssOid::from_bytes(form);
        // SAFETY: all pointers are valid during the call, and the library copies the text and the form.
        let major = unsafe { (self.gss_import_name)(&mut minor, &text, &form, &mut name.1) };
        self.check(major, minor).map(|_| name)
    }

    /// Acquires the credential of a principal, or the default credential. `store` specifies keytabs and ticket caches.
    /// May block on the KDC.
    pub(super) fn credential(
        &'static self,
        name: Option<&Name>,
        usage: GssCredentialUsage,
        store: &[(&CStr, &CStr)],
    ) -> Result<Credential, KerberosError> {
        let pairs: Vec<GssKeyValuePair> =
            store.iter().map(|(key, value)| GssKeyValuePair { key: key.as_ptr(), value: value.as_ptr() }).collect();
        let pairs = GssKeyValueSet { count: pairs.len() as u32, elements: pairs.as_ptr() };
        let store = if store.is_empty() { null() } else { &raw const pairs };

        let mechanism = GssOid::from_bytes(KERBEROS);
        let name = name.map_or(null_mut(), |name| name.1);
        let mechanisms = GssOidSet { count: 1, elements: &mechanism };

        let mut minor = 0;
        let mut credential = Credential(self, null_mut());
        let usage = usage as c_int;
        let acquire = self.gss_acquire_cred_from;
        // SAFETY: all pointers are valid during the call. The name, the store and the last two results may be null.
        let major = unsafe {
            acquire(&mut minor, name, u32::MAX, &mechanisms, usage, store, &mut credential.1, null_mut(), null_mut())
        };
        self.check(major, minor).map(|_| credential)
    }

    /// Returns `default_realm` of `krb5.conf`.
    pub(super) fn default_realm(&self) -> Option<String> {
        self.with_context(|context| {
            let mut text = null_mut();
            // SAFETY: the context is valid. On success, `text` is null-terminated and is copied before it is freed.
            unsafe {
                ((self.krb5_get_default_realm)(context, &mut text) == 0).then(|| {
                    let realm = CStr::from_ptr(text).to_string_lossy().into_owned();
                    (self.krb5_free_default_realm)(context, text);
                    realm
                })
            }
        })?
    }

    /// Deletes a ticket cache with its tickets, if the library was loaded.
    pub(super) fn destroy_cache(name: &CStr) {
        let Some(library) = LOADED.get() else { return };
        library.with_context(|context| {
            let mut cache = null_mut();
            // SAFETY: the context is valid, and the cache is not used after it is destroyed.
            unsafe {
                if (library.krb5_cc_resolve)(context, name.as_ptr(), &mut cache) == 0 {
                    (library.krb5_cc_destroy)(context, cache);
                }
            }
        });
    }

    fn with_context<T>(&self, work: impl FnOnce(GssHandle) -> T) -> Option<T> {
        let mut context = null_mut();
        // SAFETY: the pointer is valid during the call.
        if unsafe { (self.krb5_init_context)(&mut context) } != 0 {
            return None;
        }
        let result = work(context);
        // SAFETY: the context is not used again.
        unsafe { (self.krb5_free_context)(context) };
        Some(result)
    }
}

/// Declares a type that owns a possibly null handle and releases it on drop.
macro_rules! owner {
    ($(#[$meta:meta])* $name:ident, $release:ident $(, $more:expr)?) => {
        $(#[$meta])*
        #[derive(Debug)]
        pub(super) struct $name(&'static GssApiLibrary, GssHandle);

        // SAFETY: the library allows any thread to use a handle, one at a time, and the type is not `Sync`.
        unsafe impl Send for $name {}

        impl Drop for $name {
            fn drop(&mut self) {
                if !self.1.is_null() {
                    // SAFETY: this is the only owner of the handle.
                    unsafe { (self.0.$release)(&mut 0, &mut self.1 $(, $more)?) };
                }
            }
        }
    };
}

owner!(
    /// A principal or a service.
    Name,
    gss_release_name
);
owner!(
    /// The tickets of a client, or the keys of a service.
    Credential,
    gss_release_cred
);
owner!(
    /// The state of one login.
    Context,
    gss_delete_sec_context,
    null_mut()
);

/// The result of one step of the client's side of the handshake.
pub(super) struct InitiatorStep {
    /// The next token to send to the server.
    pub(super) token: Vec<u8>,
    pub(super) is_server_authenticated: bool,
}

/// The result of one step of the server's side of the handshake.
pub(super) struct AcceptorStep {
    /// The next token to send to the client.
    pub(super) token: Vec<u8>,
    /// The client's principal, once it is authenticated.
    pub(super) principal: Option<String>,
}

impl Context {
    pub(super) fn new(library: &'static GssApiLibrary) -> Context {
        Context(library, null_mut())
    }

    /// Processes the server's token, which is empty on the first call. The first call may block on the KDC.
    pub(super) fn initiate(
        &mut self,
        credential: &Credential,
        service: &Name,
        token: &[u8],
    ) -> Result<InitiatorStep, KerberosError> {
        let library = self.0;
        let mechanism = GssOid::from_bytes(KERBEROS);
        let input = GssBuffer::from_bytes(token);
        let mut minor = 0;
        let mut flags = 0;
        let mut output = GssBuffer::empty();

        // SAFETY: the owners of the handles outlive the call, all pointers are valid during it, and only optional
        // arguments are null.
        let major = unsafe {
            (library.gss_init_sec_context)(
                &mut minor,
                credential.1,
                &mut self.1,
                service.1,
                &mechanism,
                MUTUAL | CHECKED,
                0,
                null_mut(),
                &input,
                null_mut(),
                &mut output,
                &mut flags,
                null_mut(),
            )
        };
        let output = library.take(output);

        let continues = library.check(major, minor)?;
        if !continues && flags & MUTUAL == 0 {
            return Err(KerberosError::other("the broker has not proved its identity"));
        }
        Ok(InitiatorStep { token: output, is_server_authenticated: !continues })
    }

    /// Processes the client's token.
    pub(super) fn accept(&mut self, credential: &Credential, token: &[u8]) -> Result<AcceptorStep, KerberosError> {
        let library = self.0;
        let input = GssBuffer::from_bytes(token);
        let mut minor = 0;
        let mut client = Name(library, null_mut());
        let mut output = GssBuffer::empty();

        // SAFETY: the owners of the handles outlive the call, all pointers are valid during it, and only optional
        // arguments are null.
        let major = unsafe {
            (library.gss_accept_sec_context)(
                &mut minor,
                &mut self.1,
                credential.1,
                &input,
                null_mut(),
                &mut client.1,
                null_mut(),
                &mut output,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        };
        let output = library.take(output);
        if library.check(major, minor)? {
            return Ok(AcceptorStep { token: output, principal: None });
        }

        let mut text = GssBuffer::empty();
        // SAFETY: `client` owns the name, all pointers are valid during the call, and only an optional argument is
        // null.
        let major = unsafe { (library.gss_display_name)(&mut minor, client.1, &mut text, null_mut()) };
        let text = library.take(text);
        library.check(major, minor)?;

        let principal =
            String::from_utf8(text).map_err(|_| KerberosError::other("the client's principal is not UTF-8"))?;
        Ok(AcceptorStep { token: output, principal: Some(principal) })
    }

    /// Wraps a message with an integrity checksum, without encrypting it.
    pub(super) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, KerberosError> {
        let mut minor = 0;
        let input = GssBuffer::from_bytes(message);
        let mut output = GssBuffer::empty();
        // SAFETY: the library validates the handle, all pointers are valid during the call, and only an optional
        // argument is null.
        let major = unsafe { (self.0.gss_wrap)(&mut minor, self.1, 0, 0, &input, null_mut(), &mut output) };
        let output = self.0.take(output);
        self.0.check(major, minor).map(|_| output)
    }

    /// Verifies a wrapped message and returns its content.
    pub(super) fn open(&mut self, wrapped: &[u8]) -> Result<Vec<u8>, KerberosError> {
        let mut minor = 0;
        let input = GssBuffer::from_bytes(wrapped);
        let mut output = GssBuffer::empty();
        // SAFETY: the library validates the handle, all pointers are valid during the call, and only optional arguments
        // are null.
        let major = unsafe { (self.0.gss_unwrap)(&mut minor, self.1, &input, &mut output, null_mut(), null_mut()) };
        let output = self.0.take(output);
        self.0.check(major, minor).map(|_| output)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_rejects_missing_or_unrelated_library() {
        let cause = open("libno-kerberos.so").unwrap_err();
        assert!(cause.contains("libno-kerberos.so"), "{cause}");
        if cfg!(target_os = "linux") {
            assert_eq!(open("libm.so.6").unwrap_err(), "it lacks the function gss_import_name");
        }
    }
}
