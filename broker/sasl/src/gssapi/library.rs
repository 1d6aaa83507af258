//! Safe wrappers around MIT Kerberos, which is loaded at run time so that nothing else needs it.
//!
//! The declarations follow RFC 2744 and MIT's `gssapi_ext.h`.

#![allow(unsafe_code, reason = "calls a C library")]

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::sync::OnceLock;
use std::{ptr, slice};

use crate::error::bounded;

const FILE: &str = "libgssapi_krb5.so.2";

const CONTINUE_NEEDED: u32 = 1;
const MUTUAL: u32 = 2;
const SEQUENCE: u32 = 8;
const INTEGRITY: u32 = 32;
const ANONYMOUS: u32 = 64;
const INDEFINITE: u32 = u32::MAX;
const KDC_UNREACHABLE: i32 = -1_765_328_228;

type Handle = *mut c_void;

#[repr(C)]
struct Buffer {
    length: usize,
    value: *const u8,
}

impl Buffer {
    fn of(bytes: &[u8]) -> Self {
        Self { length: bytes.len(), value: bytes.as_ptr() }
    }
}

#[repr(C)]
struct Oid {
    length: u32,
    elements: *const u8,
}

impl Oid {
    /// 1.2.840.113554.1.2.2
    const KERBEROS: Self = Self::of(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02");
    /// 1.2.840.113554.1.2.2.1
    const PRINCIPAL_NAME: Self = Self::of(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x02\x01");
    /// 1.2.840.113554.1.2.1.4
    const SERVICE_NAME: Self = Self::of(b"\x2a\x86\x48\x86\xf7\x12\x01\x02\x01\x04");

    const fn of(bytes: &'static [u8]) -> Self {
        Self { length: bytes.len() as u32, elements: bytes.as_ptr() }
    }
}

#[repr(C)]
struct OidSet {
    count: usize,
    elements: *const Oid,
}

#[repr(C)]
struct Store {
    count: u32,
    /// Keys and values.
    elements: *const [*const c_char; 2],
}

/// Declares the functions, and resolves them once.
macro_rules! functions {
    ($($name:ident($($argument:ty),*) $(-> $result:ty)?;)*) => {
        pub(super) struct Library {
            $($name: unsafe extern "C" fn($($argument),*) $(-> $result)?,)*
            _library: libloading::Library,
        }

        impl Library {
            fn load(file: &str) -> Result<Self, libloading::Error> {
                // SAFETY: the library's initialisers have no preconditions, each type is that of
                // the C declaration, and `_library` keeps the code mapped.
                unsafe {
                    let library = libloading::Library::new(file)?;
                    Ok(Self {
                        $($name: *library.get(stringify!($name).as_bytes())?,)*
                        _library: library,
                    })
                }
            }
        }
    };
}

functions! {
    gss_import_name(*mut u32, *const Buffer, *const Oid, *mut Handle) -> u32;
    gss_display_name(*mut u32, Handle, *mut Buffer, *mut *const Oid) -> u32;
    gss_acquire_cred_from(
        *mut u32, Handle, u32, *const OidSet, c_int, *const Store, *mut Handle, *mut Handle, *mut u32
    ) -> u32;
    gss_init_sec_context(
        *mut u32, Handle, *mut Handle, Handle, *const Oid, u32, u32, Handle, *const Buffer,
        *mut *const Oid, *mut Buffer, *mut u32, *mut u32
    ) -> u32;
    gss_accept_sec_context(
        *mut u32, *mut Handle, Handle, *const Buffer, Handle, *mut Handle, *mut *const Oid,
        *mut Buffer, *mut u32, *mut u32, *mut Handle
    ) -> u32;
    gss_wrap(*mut u32, Handle, c_int, u32, *const Buffer, *mut c_int, *mut Buffer) -> u32;
    gss_unwrap(*mut u32, Handle, *const Buffer, *mut Buffer, *mut c_int, *mut u32) -> u32;
    gss_display_status(*mut u32, u32, c_int, *const Oid, *mut u32, *mut Buffer) -> u32;
    gss_release_buffer(*mut u32, *mut Buffer) -> u32;
    gss_release_name(*mut u32, *mut Handle) -> u32;
    gss_release_cred(*mut u32, *mut Handle) -> u32;
    gss_delete_sec_context(*mut u32, *mut Handle, *mut Buffer) -> u32;
    krb5_init_context(*mut Handle) -> i32;
    krb5_free_context(Handle);
    krb5_get_default_realm(Handle, *mut *mut c_char) -> i32;
    krb5_free_default_realm(Handle, *mut c_char);
}

/// A failed call.
pub(super) struct Error {
    /// The library's description, escaped because it can quote the peer.
    pub(super) text: String,
    pub(super) kdc_unreachable: bool,
}

impl From<&str> for Error {
    fn from(text: &str) -> Self {
        Self { text: text.to_owned(), kdc_unreachable: false }
    }
}

/// What a credential is for.
#[derive(Clone, Copy)]
pub(super) enum Usage {
    Initiate = 1,
    Accept = 2,
}

impl Library {
    pub(super) fn get() -> Result<&'static Self, String> {
        static LIBRARY: OnceLock<Result<Library, String>> = OnceLock::new();
        LIBRARY.get_or_init(|| Self::open(FILE)).as_ref().map_err(String::clone)
    }

    fn open(file: &str) -> Result<Self, String> {
        Self::load(file).map_err(|error| {
            format!(
                "GSSAPI needs MIT Kerberos: {error}. Install the package libgssapi-krb5-2 (Debian) \
                 or krb5-libs (Red Hat), or choose another SASL mechanism"
            )
        })
    }

    /// The `default_realm` of `krb5.conf`.
    pub(super) fn default_realm(&self) -> Option<String> {
        let (mut context, mut realm) = (ptr::null_mut(), ptr::null_mut());
        // SAFETY: each result is used only after its call succeeded, and is freed once.
        unsafe {
            if (self.krb5_init_context)(&mut context) != 0 {
                return None;
            }
            let found = ((self.krb5_get_default_realm)(context, &mut realm) == 0).then(|| {
                let text = CStr::from_ptr(realm).to_string_lossy().into_owned();
                (self.krb5_free_default_realm)(context, realm);
                text
            });
            (self.krb5_free_context)(context);
            found
        }
    }

    /// Runs a call with its minor status and output buffer. Returns whether the call needs another
    /// token, and the output.
    fn call(
        &self,
        function: impl FnOnce(*mut u32, *mut Buffer) -> u32,
    ) -> Result<(bool, Vec<u8>), Error> {
        let (major, minor, output) = self.raw_call(function);
        if major <= CONTINUE_NEEDED {
            return Ok((major == CONTINUE_NEEDED, output));
        }
        let describe = |status, kind| {
            // SAFETY: all pointers are valid or optional.
            let (_, _, text) = self.raw_call(|minor, output| unsafe {
                (self.gss_display_status)(minor, status, kind, ptr::null(), &mut 0, output)
            });
            bounded(&String::from_utf8_lossy(&text)).replace(char::is_control, " ")
        };
        // MIT describes a minor status without a cause as "Success" or "Unknown error".
        let detail = (minor != 0).then(|| describe(minor, 2));
        let detail =
            detail.filter(|text| !["", "Success", "Unknown error"].contains(&text.as_str()));
        let text = detail.unwrap_or_else(|| describe(major, 1));
        Err(Error { text, kdc_unreachable: minor.cast_signed() == KDC_UNREACHABLE })
    }

    fn raw_call(&self, function: impl FnOnce(*mut u32, *mut Buffer) -> u32) -> (u32, u32, Vec<u8>) {
        let (mut minor, mut output) = (0, Buffer { length: 0, value: ptr::null() });
        let major = function(&mut minor, &mut output);
        if output.value.is_null() {
            return (major, minor, Vec::new());
        }
        // SAFETY: the library allocated `length` bytes, which are copied and then released once.
        unsafe {
            let bytes = slice::from_raw_parts(output.value, output.length).to_vec();
            (self.gss_release_buffer)(&mut 0, &mut output);
            (major, minor, bytes)
        }
    }

    /// A name such as `kafka/host@REALM`. The default realm applies if it has none.
    pub(super) fn principal(&'static self, text: &str) -> Result<Name, Error> {
        self.name(text, &Oid::PRINCIPAL_NAME)
    }

    /// A service on a host, which `krb5.conf` canonicalises and assigns to a realm.
    pub(super) fn service(&'static self, service: &str, host: &str) -> Result<Name, Error> {
        self.name(&format!("{service}@{host}"), &Oid::SERVICE_NAME)
    }

    fn name(&'static self, text: &str, kind: &Oid) -> Result<Name, Error> {
        let mut name = Name(self, ptr::null_mut());
        // SAFETY: the inputs outlive the call, which copies them.
        self.call(|minor, _| unsafe {
            (self.gss_import_name)(minor, &Buffer::of(text.as_bytes()), kind, &mut name.1)
        })?;
        Ok(name)
    }

    /// Acquires a Kerberos credential. `store` names the keytab or ticket cache.
    pub(super) fn credential(
        &'static self,
        principal: Option<&str>,
        usage: Usage,
        store: &[(&CStr, &str)],
    ) -> Result<Credential, Error> {
        let name = principal.map(|principal| self.principal(principal)).transpose()?;
        let values: Result<Vec<_>, _> =
            store.iter().map(|(_, value)| CString::new(*value)).collect();
        let values = values.map_err(|_| "a path contains a NUL character")?;
        let pairs: Vec<_> = store
            .iter()
            .zip(&values)
            .map(|((key, _), value)| [key.as_ptr(), value.as_ptr()])
            .collect();
        let store = Store { count: pairs.len() as u32, elements: pairs.as_ptr() };
        let kerberos = Oid::KERBEROS;
        let (mut credential, mut lifetime) = (Credential(self, ptr::null_mut()), 0);
        // SAFETY: the inputs outlive the call, and the null pointers are optional arguments.
        self.call(|minor, _| unsafe {
            (self.gss_acquire_cred_from)(
                minor,
                name.as_ref().map_or(ptr::null_mut(), |name| name.1),
                INDEFINITE,
                &OidSet { count: 1, elements: &kerberos },
                usage as c_int,
                if pairs.is_empty() { ptr::null() } else { &store },
                &mut credential.1,
                ptr::null_mut(),
                // Asking for the lifetime makes the library get the ticket now.
                &mut lifetime,
            )
        })?;
        if matches!(usage, Usage::Initiate) && lifetime == 0 {
            return Err("the ticket has expired; run kinit".into());
        }
        Ok(credential)
    }
}

/// Declares a type that owns one of the library's objects, or null.
macro_rules! owner {
    ($name:ident, $release:ident $(, $extra:expr)?) => {
        pub(super) struct $name(&'static Library, Handle);

        // SAFETY: MIT's objects are not tied to a thread, and this type is not `Sync`.
        unsafe impl Send for $name {}

        impl Drop for $name {
            fn drop(&mut self) {
                if !self.1.is_null() {
                    // SAFETY: the handle came from the library, and nothing else releases it.
                    unsafe { (self.0.$release)(&mut 0, &mut self.1 $(, $extra)?) };
                }
            }
        }
    };
}

owner!(Name, gss_release_name);
owner!(Credential, gss_release_cred);
owner!(Context, gss_delete_sec_context, ptr::null_mut());

impl Context {
    /// Accepts a client's first token. Returns the context, the client's principal and the reply,
    /// which is empty unless the client asked for mutual authentication.
    pub(super) fn accept(
        credential: &Credential,
        token: &[u8],
    ) -> Result<(Self, String, Vec<u8>), Error> {
        let library = credential.0;
        let mut context = Self(library, ptr::null_mut());
        let (mut client, mut flags) = (Name(library, ptr::null_mut()), 0);
        // SAFETY: the inputs outlive the call, and the null pointers are optional arguments.
        let (continues, reply) = library.call(|minor, output| unsafe {
            (library.gss_accept_sec_context)(
                minor,
                &mut context.1,
                credential.1,
                &Buffer::of(token),
                ptr::null_mut(),
                &mut client.1,
                ptr::null_mut(),
                output,
                &mut flags,
                ptr::null_mut(),
                ptr::null_mut(),
            )
        })?;
        if continues || flags & ANONYMOUS != 0 {
            return Err("the token is anonymous or is not a complete Kerberos request".into());
        }
        // SAFETY: the complete context has set the name, and the name type is optional.
        let (_, name) = library.call(|minor, output| unsafe {
            (library.gss_display_name)(minor, client.1, output, ptr::null_mut())
        })?;
        let name = String::from_utf8(name).map_err(|_| "the client's principal is not UTF-8")?;
        Ok((context, name, reply))
    }

    /// Gets a service ticket. Returns the context and the first token.
    pub(super) fn initiate(
        credential: &Credential,
        server: &Name,
    ) -> Result<(Self, Vec<u8>), Error> {
        let mut context = Self(credential.0, ptr::null_mut());
        let (_, token) = context.initiator_step(credential, server, &[])?;
        Ok((context, token))
    }

    /// Verifies the server's reply to the first token.
    pub(super) fn confirm(
        &mut self,
        credential: &Credential,
        server: &Name,
        reply: &[u8],
    ) -> Result<(), Error> {
        match self.initiator_step(credential, server, reply)? {
            (false, _) => Ok(()),
            (true, _) => Err("the server did not authenticate itself".into()),
        }
    }

    fn initiator_step(
        &mut self,
        credential: &Credential,
        server: &Name,
        token: &[u8],
    ) -> Result<(bool, Vec<u8>), Error> {
        let library = self.0;
        // SAFETY: the inputs outlive the call, and the null pointers are optional arguments.
        library.call(|minor, output| unsafe {
            (library.gss_init_sec_context)(
                minor,
                credential.1,
                &mut self.1,
                server.1,
                &Oid::KERBEROS,
                MUTUAL | SEQUENCE | INTEGRITY,
                0,
                ptr::null_mut(),
                &Buffer::of(token),
                ptr::null_mut(),
                output,
                ptr::null_mut(),
                ptr::null_mut(),
            )
        })
    }

    /// Protects a message's integrity, without encryption.
    pub(super) fn wrap(&mut self, message: &[u8]) -> Result<Vec<u8>, Error> {
        // SAFETY: the input outlives the call, and the null pointer is an optional argument.
        let result = self.0.call(|minor, output| unsafe {
            (self.0.gss_wrap)(minor, self.1, 0, 0, &Buffer::of(message), ptr::null_mut(), output)
        });
        Ok(result?.1)
    }

    /// Verifies a protected message.
    pub(super) fn verify(&mut self, token: &[u8]) -> Result<Vec<u8>, Error> {
        // The library may decrypt in place.
        let mut token = token.to_vec();
        let input = Buffer { length: token.len(), value: token.as_mut_ptr() };
        // SAFETY: the input outlives the call, and the null pointers are optional arguments.
        let result = self.0.call(|minor, output| unsafe {
            (self.0.gss_unwrap)(minor, self.1, &input, output, ptr::null_mut(), ptr::null_mut())
        });
        Ok(result?.1)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_missing_library_names_the_package() {
        let error = super::Library::open("libgssapi_absent.so.2").err().unwrap();
        assert!(error.contains("libgssapi_absent.so.2") && error.contains("libgssapi-krb5-2"));
    }
}
