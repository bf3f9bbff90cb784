//! Counts the clients of a token by the state that they can leave at an owner.

use super::reads::leaves_no_state;
use crate::sessions::admission::LimitReached;
use rpc::wire::Call;
use std::collections::HashSet;
use vfs::{ClientId, Request};

/// The list of mounts that the next owner reads has limited space, and the nodes need it too.
const MOUNTS_MAX: usize = 512;
/// Bounds the replies that an owner keeps for repeated requests.
const WRITERS_MAX: usize = 16_384;

/// What a client has done so far. Each role includes those before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Role {
    /// It has nothing that outlasts its connection.
    Reader,
    /// It changes files, but has no opens, locks or leases, and the next owner does not wait for it.
    Writer,
    Mount,
}

impl Role {
    /// The least role that sends `call`.
    pub(super) fn of(call: &Call) -> Role {
        match call {
            _ if leaves_no_state(call) => Role::Reader,
            Call::Request {
                request:
                    Request::Mknod(_)
                    | Request::Mkdir(_)
                    | Request::Rmdir(_)
                    | Request::Unlink(_)
                    | Request::Rename(_)
                    | Request::SetAttrOf(_)
                    | Request::ListXattr(_)
                    | Request::GetXattr(_)
                    | Request::SetXattr(_)
                    | Request::Allocate(_)
                    | Request::Write(_)
                    | Request::GrantWrite(_)
                    | Request::WriteDirect(_),
                remark: None,
                ..
            } => Role::Writer,
            _ => Role::Mount,
        }
    }
}

/// The clients of one token, including those that have disconnected and whose lease still runs. Some may have ended.
#[derive(Default)]
pub(super) struct TokenClients {
    writers: HashSet<ClientId>,
    mounts: HashSet<ClientId>,
}

impl TokenClients {
    /// Gives `client` at least the role `needed`, and returns its role. A reader takes no place, but is refused if
    /// it could not get one: only the reply to a greeting can name the limit.
    pub(super) fn admit(
        &mut self,
        client: ClientId,
        needed: Role,
        is_live: &dyn Fn(ClientId) -> bool,
    ) -> Result<Role, LimitReached> {
        if self.mounts.contains(&client) {
            return Ok(Role::Mount);
        }
        if needed != Role::Mount && self.writers.contains(&client) {
            return Ok(Role::Writer);
        }
        if needed != Role::Writer {
            check_limit(&mut self.mounts, MOUNTS_MAX, "mounts", is_live)?;
        }
        if needed != Role::Mount {
            check_limit(&mut self.writers, WRITERS_MAX, "writing clients", is_live)?;
        }
        match needed {
            Role::Reader => {}
            Role::Writer => {
                self.writers.insert(client);
            }
            Role::Mount => {
                self.writers.remove(&client);
                self.mounts.insert(client);
            }
        }
        Ok(needed)
    }
}

fn check_limit(
    clients: &mut HashSet<ClientId>,
    max: usize,
    kind: &'static str,
    is_live: &dyn Fn(ClientId) -> bool,
) -> Result<(), LimitReached> {
    if clients.len() >= max {
        clients.retain(|client| is_live(*client));
    }
    if clients.len() < max {
        return Ok(());
    }
    Err(LimitReached::new(kind, format!("a mount token is at its limit of {max} {kind}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{Cred, FileId, FsId, XattrName};
    use vfs::{Ctx, GetXattr, ListXattr, SetXattr, SetXattrHow};

    #[test]
    fn a_client_that_copies_extended_attributes_is_no_mount() {
        let (file, name) = (FileId::root(FsId(1)), XattrName::new("user.a".to_owned()).unwrap());
        for request in [
            Request::ListXattr(ListXattr { file }),
            Request::GetXattr(GetXattr { file, name: name.clone() }),
            Request::SetXattr(SetXattr { file, name, value: "x".into(), how: SetXattrHow::Either }),
        ] {
            let call = Call::Request { ctx: Ctx::new(Cred::root()), request, remark: None };
            assert_eq!(Role::of(&call), Role::Writer);
        }
    }
}
