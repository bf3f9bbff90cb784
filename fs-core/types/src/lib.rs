//! Vocabulary and limits that every other room shares; no logic, no async.

#![forbid(unsafe_code)]

mod acl;
mod attr;
mod case;
mod cred;
mod delegation;
mod error;
mod feature;
mod flags;
mod id;
mod leased;
pub mod limits;
mod name;
mod range;
mod request;
mod retention;
mod sacl;
mod sid;
mod snapshot;
mod suspect;
mod time;
mod windows_ctime;

pub use acl::{Ace, Acl, AclChange, Who, right};
pub use attr::{Attr, Device, FileKind, Mode, SetAttr, SetTime};
pub use case::upper_case;
pub use cred::{AccessMask, Cred};
pub use delegation::{Delegation, DelegationId};
pub use error::FsError;
pub use feature::{FIRST_VERSION, Feature, NEWEST_VERSION, NeedsUpgrade, OLDEST_PEER_VERSION};
pub use flags::{FlagChange, Flags};
pub use id::{ChunkId, Cookie, DriveId, FileId, FsId, GroupId, InodeId, ShardId, Slot, StripeId};
pub use leased::Leased;
pub use name::{Name, NameError, XattrName};
pub use range::ByteRange;
pub use request::RequestId;
pub use retention::{Guard, Retention};
pub use sacl::{Sacl, SystemAce};
pub use sid::Sid;
pub use snapshot::{RECYCLE_BIN_NAME, SNAPSHOTS_NAME};
pub use suspect::{Flaw, Suspects};
pub use time::Time;
