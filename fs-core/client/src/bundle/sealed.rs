//! Finds the owners for a mount with a token, which sees only encrypted inode numbers and IDs.
//!
//! The mount assumes that an inode belongs to the owner that told it of the inode, which is true for most
//! entries of a directory. If it is wrong, that owner does nothing and names the right one.

use super::{Bundle, Outcome};
use bytes::Bytes;
use fabric::FabricError;
use parking_lot::Mutex;
use rpc::wire::{Answer, Call};
use std::collections::HashMap;
use std::time::Duration;
use vfs::Route;
use vfs::{FindReply, OwnerId, Reply};

/// Beyond this many inodes and IDs, all are forgotten. Each then costs one redirect again.
const LOCATIONS_MAX: usize = 1 << 17;

/// The owner of each [`Route::File`] and [`Route::Id`], as far as it is known.
#[derive(Default)]
pub(super) struct Locations(Mutex<HashMap<Route, OwnerId>>);

impl Locations {
    pub(super) async fn call(
        &self,
        bundle: &Bundle,
        route: Route,
        call: Call,
        data: Bytes,
        deadline: Option<Duration>,
    ) -> Outcome {
        let mut owner = self.0.lock().get(&route).copied().unwrap_or(OwnerId::FIRST);
        let mut answer = bundle.member(owner)?.call(call.clone(), data.clone(), deadline).await?;
        if let Answer::Elsewhere(right) = answer.0 {
            owner = right;
            self.0.lock().insert(route, owner);
            answer = bundle.member(owner)?.call(call, data, deadline).await?;
        }
        self.learn(owner, &answer.0);
        match answer.0 {
            Answer::Elsewhere(_) => Err(FabricError::Protocol("the owners' maps differ")),
            _ => Ok(answer),
        }
    }

    fn learn(&self, owner: OwnerId, answer: &Answer) {
        let mut known = self.0.lock();
        if known.len() >= LOCATIONS_MAX {
            known.clear();
        }
        let mut assume = |route, owner| *known.entry(route).or_insert(owner);
        let reply = match answer {
            Answer::Done(Ok(reply), _) => reply,
            Answer::WriteBehind(Some(id)) => {
                assume(Route::Id(id.0), owner);
                return;
            }
            _ => return,
        };
        match reply {
            Reply::Lookup(found) | Reply::Find(FindReply::Entry(found)) => {
                assume(Route::File(found.attr.file), owner);
            }
            Reply::Mkdir(made) | Reply::Symlink(made) | Reply::Mknod(made) => {
                assume(Route::File(made.attr.file), owner);
            }
            Reply::Open(opened) | Reply::Tmpfile(opened) => {
                let of_file = assume(Route::File(opened.attr.file), owner);
                assume(Route::Id(opened.open.0), of_file);
            }
            Reply::ReadDir(listing) => {
                for entry in &listing.entries {
                    assume(Route::File(entry.file), owner);
                }
            }
            _ => {}
        }
    }
}
