//! Accepts one initial context token (RFC 2744 section 5.1).

use super::abi::{Buffer, Handle, Library, Oid, OidSet, Release, Store};
use std::ffi::{CStr, c_int};
use std::ptr::{null, null_mut};

/// 1.2.840.113554.1.2.2
const KERBEROS_OID: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x12, 1, 2, 2];
const INDEFINITE: u32 = u32::MAX;
const USAGE_ACCEPT: c_int = 2;
const MAJOR_CODE: c_int = 1;
const MINOR_CODE: c_int = 2;
const LOGON_INFO: &[u8] = b"urn:mspac:logon-info";

/// What a valid ticket proves.
pub(crate) struct Accepted {
    /// The token for the client; empty unless it asked for mutual authentication.
    pub(crate) reply: Vec<u8>,
    /// The client's principal, with `\` before a `/` or `@` that is no separator.
    pub(crate) client: Vec<u8>,
    /// The PAC's logon information, if the service key verifies the PAC and it names this client and ticket.
    pub(crate) logon_info: Option<Vec<u8>>,
    /// When the ticket expires, in seconds since 1970.
    pub(crate) end_time: u32,
    /// The encryption type of `key`.
    pub(crate) enctype: u32,
    /// The key that protects messages.
    pub(crate) key: Vec<u8>,
    /// Whether the server chose `key`.
    pub(crate) is_acceptor_subkey: bool,
    /// The sequence number of the server's first message.
    pub(crate) send_sequence: u64,
}

/// A name or credential that is released on drop.
struct Owned(Handle, Release);

impl Drop for Owned {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the library made the handle, the function is the one for its type, and this is its last use.
            unsafe { (self.1)(&mut 0, &mut self.0) };
        }
    }
}

/// A context that is deleted on drop.
struct Context<'a>(Handle, &'a Library);

impl Drop for Context<'_> {
    fn drop(&mut self) {
        if !self.0.is_null() {
            // SAFETY: the library made the context, and this is its last use.
            unsafe { (self.1.gss_delete_sec_context)(&mut 0, &mut self.0, null_mut()) };
        }
    }
}

/// A buffer that the library fills, released on drop.
struct Output<'a>(Buffer, &'a Library);

impl Output<'_> {
    fn to_vec(&self) -> Vec<u8> {
        if self.0.value.is_null() {
            return Vec::new();
        }
        // SAFETY: the library has allocated `length` bytes, which live until the drop.
        unsafe { std::slice::from_raw_parts(self.0.value.cast::<u8>(), self.0.length) }.to_vec()
    }
}

impl Drop for Output<'_> {
    fn drop(&mut self) {
        // SAFETY: the buffer is empty or the library's.
        unsafe { (self.1.gss_release_buffer)(&mut 0, &mut self.0) };
    }
}

/// A buffer that the library only reads, valid while `bytes` is.
fn input(bytes: &[u8]) -> Buffer {
    Buffer { length: bytes.len(), value: bytes.as_ptr().cast_mut().cast() }
}

impl Library {
    /// Verifies `token` with any key in `keytab`, and records it in `replay_cache`. Both are names with a type, such as
    /// `FILE:/path`. This does file I/O, and no network I/O.
    ///
    /// # Errors
    /// The library's explanation. It may quote names from the token.
    pub(crate) fn accept(
        &self,
        keytab: &CStr,
        replay_cache: &CStr,
        token: &[u8],
    ) -> Result<Accepted, String> {
        let credential = self.acquire(keytab, replay_cache)?;
        let (mut context, mut name) = (Context(null_mut(), self), Owned(null_mut(), self.gss_release_name));
        let mut reply = self.output();
        // SAFETY: all pointers are valid during the call, and the null ones are optional.
        self.call(|minor| unsafe {
            (self.gss_accept_sec_context)(
                minor,
                &mut context.0,
                credential.0,
                &input(token),
                null_mut(),
                &mut name.0,
                null_mut(),
                &mut reply.0,
                null_mut(),
                null_mut(),
                null_mut(),
            )
        })?;
        let mut client = self.output();
        // SAFETY: a complete context has set the name.
        self.call(|minor| unsafe { (self.gss_display_name)(minor, name.0, &mut client.0, null_mut()) })?;
        let logon_info = self.logon_info(&name);

        let mut exported = null_mut();
        // SAFETY: the context is complete. On success the library deletes it and clears the handle.
        self.call(|minor| unsafe {
            (self.gss_krb5_export_lucid_sec_context)(minor, &mut context.0, 1, &mut exported)
        })?;
        // SAFETY: on success `exported` is a structure of version 1, which lives until it is freed below.
        let lucid = unsafe { exported.as_ref() }.ok_or("the library exported no context")?;
        let is_acceptor_subkey = lucid.has_acceptor_subkey != 0;
        let key = if is_acceptor_subkey { &lucid.acceptor_subkey } else { &lucid.key };
        let accepted = (lucid.protocol == 1 && !key.data.is_null()).then(|| Accepted {
            reply: reply.to_vec(),
            client: client.to_vec(),
            logon_info,
            end_time: lucid.end_time,
            enctype: key.enctype,
            // SAFETY: the key has `length` bytes.
            key: unsafe { std::slice::from_raw_parts(key.data, key.length as usize) }.to_vec(),
            is_acceptor_subkey,
            send_sequence: lucid.send_sequence,
        });
        // SAFETY: nothing refers to the structure any more.
        unsafe { (self.gss_krb5_free_lucid_sec_context)(&mut 0, exported) };
        accepted.ok_or_else(|| "the session key is RC4 or DES; only AES is accepted".to_owned())
    }

    fn acquire(&self, keytab: &CStr, replay_cache: &CStr) -> Result<Owned, String> {
        let oid = Oid { length: KERBEROS_OID.len() as u32, elements: KERBEROS_OID.as_ptr() };
        let mechanisms = OidSet { count: 1, elements: &oid };
        let pairs = [[c"keytab".as_ptr(), keytab.as_ptr()], [c"rcache".as_ptr(), replay_cache.as_ptr()]];
        let store = Store { count: pairs.len() as u32, elements: pairs.as_ptr() };
        let mut credential = Owned(null_mut(), self.gss_release_cred);
        // SAFETY: all pointers are valid during the call, and the null ones are optional.
        self.call(|minor| unsafe {
            (self.gss_acquire_cred_from)(
                minor,
                null_mut(),
                INDEFINITE,
                &mechanisms,
                USAGE_ACCEPT,
                &store,
                &mut credential.0,
                null_mut(),
                null_mut(),
            )
        })?;
        Ok(credential)
    }

    fn logon_info(&self, name: &Owned) -> Option<Vec<u8>> {
        let (mut value, mut display) = (self.output(), self.output());
        let (mut is_verified, mut is_complete, mut more) = (0, 0, -1);
        // SAFETY: the name is the library's, and all pointers are valid during the call.
        let major = unsafe {
            (self.gss_get_name_attribute)(
                &mut 0,
                name.0,
                &input(LOGON_INFO),
                &mut is_verified,
                &mut is_complete,
                &mut value.0,
                &mut display.0,
                &mut more,
            )
        };
        (major == 0 && is_verified != 0).then(|| value.to_vec())
    }

    fn output(&self) -> Output<'_> {
        Output(Buffer { length: 0, value: null_mut() }, self)
    }

    /// Any status but "complete" is a failure: only DCE RPC needs a second token. The library keeps the details of
    /// an error per thread, so they are read at once.
    fn call(&self, function: impl FnOnce(&mut u32) -> u32) -> Result<(), String> {
        let mut minor = 0;
        let (code, kind) = match (function(&mut minor), minor) {
            (0, _) => return Ok(()),
            (major, 0) => (major, MAJOR_CODE),
            (_, minor) => (minor, MINOR_CODE),
        };
        let mut text = self.output();
        // SAFETY: all pointers are valid during the call, and the mechanism is optional.
        unsafe { (self.gss_display_status)(&mut 0, code, kind, null(), &mut 0, &mut text.0) };
        Err(String::from_utf8_lossy(&text.to_vec()).into_owned())
    }
}
