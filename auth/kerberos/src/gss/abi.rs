//! The types and functions of `gssapi.h`, `gssapi_ext.h` and `gssapi_krb5.h` that are used.

use std::ffi::{c_char, c_int, c_void};
use std::sync::OnceLock;

const FILE: &str = "libgssapi_krb5.so.2";

/// A name, credential or context.
pub(crate) type Handle = *mut c_void;
/// The type of the functions that free a [`Handle`].
pub(crate) type Release = unsafe extern "C" fn(*mut u32, *mut Handle) -> u32;

#[repr(C)]
pub(crate) struct Buffer {
    pub(crate) length: usize,
    pub(crate) value: *mut c_void,
}

#[repr(C)]
pub(crate) struct Oid {
    pub(crate) length: u32,
    pub(crate) elements: *const u8,
}

/// `gss_OID_set_desc`.
#[repr(C)]
pub(crate) struct OidSet {
    pub(crate) count: usize,
    pub(crate) elements: *const Oid,
}

/// `gss_key_value_set_desc`.
#[repr(C)]
pub(crate) struct Store {
    pub(crate) count: u32,
    pub(crate) elements: *const [*const c_char; 2],
}

#[repr(C)]
pub(crate) struct LucidKey {
    pub(crate) enctype: u32,
    pub(crate) length: u32,
    pub(crate) data: *const u8,
}

/// `gss_krb5_lucid_context_v1_t`, with its nested structures flattened.
#[repr(C)]
pub(crate) struct Lucid {
    version: u32,
    initiate: u32,
    pub(crate) end_time: u32,
    pub(crate) send_sequence: u64,
    receive_sequence: u64,
    /// 0 for RFC 1964, 1 for RFC 4121.
    pub(crate) protocol: u32,
    rfc1964: Rfc1964,
    pub(crate) has_acceptor_subkey: u32,
    pub(crate) key: LucidKey,
    pub(crate) acceptor_subkey: LucidKey,
}

#[repr(C)]
struct Rfc1964 {
    algorithms: [u32; 2],
    key: LucidKey,
}

macro_rules! functions {
    ($($name:ident($($argument:ty),*);)*) => {
        /// MIT's library. It is never unloaded.
        pub(crate) struct Library {
            $(pub(crate) $name: unsafe extern "C" fn(*mut u32, $($argument),*) -> u32,)*
            _file: libloading::Library,
        }

        fn open() -> Result<Library, libloading::Error> {
            // SAFETY: the library's initialisers have no preconditions. The declarations below are those of its
            // headers, which the soname fixes, and `_file` keeps the code mapped.
            unsafe {
                let file = libloading::Library::new(FILE)?;
                Ok(Library { $($name: *file.get(stringify!($name).as_bytes())?,)* _file: file })
            }
        }
    };
}

// The first argument of each is the minor status, and the result is the major status.
functions! {
    gss_acquire_cred_from(Handle, u32, *const OidSet, c_int, *const Store, *mut Handle, *mut Handle, *mut u32);
    gss_accept_sec_context(
        *mut Handle, Handle, *const Buffer, Handle, *mut Handle, *mut Handle, *mut Buffer, *mut u32, *mut u32, *mut Handle
    );
    gss_display_name(Handle, *mut Buffer, *mut Handle);
    gss_display_status(u32, c_int, *const Oid, *mut u32, *mut Buffer);
    gss_get_name_attribute(Handle, *const Buffer, *mut c_int, *mut c_int, *mut Buffer, *mut Buffer, *mut c_int);
    gss_krb5_export_lucid_sec_context(*mut Handle, u32, *mut *mut Lucid);
    gss_krb5_free_lucid_sec_context(*mut Lucid);
    gss_delete_sec_context(*mut Handle, *mut Buffer);
    gss_release_buffer(*mut Buffer);
    gss_release_cred(*mut Handle);
    gss_release_name(*mut Handle);
}

impl Library {
    /// Loads the library. A failure is not remembered, so installing it needs no restart.
    ///
    /// # Errors
    /// A line for the administrator.
    pub(crate) fn load() -> Result<&'static Library, String> {
        static LOADED: OnceLock<Library> = OnceLock::new();
        if let Some(library) = LOADED.get() {
            return Ok(library);
        }
        let library = open().map_err(|error| {
            format!("cannot load {FILE} ({error}); install libgssapi-krb5-2 (Debian) or krb5-libs (Fedora)")
        })?;
        Ok(LOADED.get_or_init(|| library))
    }
}
