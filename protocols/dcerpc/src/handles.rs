//! The context handles that a service has given out on one pipe.

use crate::ndr::{Reader, Writer};
use crate::pdu::Fault;
use crate::status::{INSUFFICIENT_RESOURCES, SUCCESS};

pub(crate) const HANDLE_BYTES: usize = 20;
const HANDLES_MAX: usize = 64;

/// The open handles, each with the object that it stands for.
#[derive(Debug)]
pub(crate) struct Handles<T> {
    open: Vec<([u8; HANDLE_BYTES], T)>,
    opened: u64,
}

impl<T> Default for Handles<T> {
    fn default() -> Handles<T> {
        Handles { open: Vec::new(), opened: 0 }
    }
}

impl<T> Handles<T> {
    /// Writes a handle of `object`, or the null handle if that is a status. Returns the status of the call.
    pub(crate) fn open(&mut self, object: Result<T, u32>, reply: &mut Writer) -> u32 {
        let mut handle = [0; HANDLE_BYTES];
        let status = match object {
            Err(status) => status,
            Ok(_) if self.open.len() >= HANDLES_MAX => INSUFFICIENT_RESOURCES,
            Ok(object) => {
                self.opened += 1;
                handle[4..12].copy_from_slice(&self.opened.to_le_bytes());
                self.open.push((handle, object));
                SUCCESS
            }
        };
        reply.bytes(&handle);
        status
    }

    /// Reads a handle, and returns its object.
    pub(crate) fn get(&self, request: &mut Reader<'_>) -> Result<&T, Fault> {
        Ok(&self.open[self.position(request)?].1)
    }

    /// Reads a handle, closes it, and writes the null handle.
    pub(crate) fn close(&mut self, request: &mut Reader<'_>, reply: &mut Writer) -> Result<u32, Fault> {
        let at = self.position(request)?;
        self.open.swap_remove(at);
        reply.bytes(&[0; HANDLE_BYTES]);
        Ok(SUCCESS)
    }

    fn position(&self, request: &mut Reader<'_>) -> Result<usize, Fault> {
        let handle = request.bytes(HANDLE_BYTES).ok_or(Fault::BadStubData)?;
        self.open.iter().position(|(open, _)| open == handle).ok_or(Fault::ContextMismatch)
    }
}
