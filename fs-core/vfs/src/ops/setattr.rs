//! Changing attributes.

use crate::GetAttrReply;
use crate::OpenId;
use crate::operation::prelude::*;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::{FileId, SetAttr, Time};

/// All changes take effect together or none does. Rules of chmod, chown, truncate and utimensat
/// (POSIX.1-2017): setuid and setgid bits fall when anybody changes the owner (as on Linux) and when
/// somebody other than the superuser changes the size; times are set by the owner, or to the present
/// by who may write.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct SetAttrOf {
    /// The inode.
    pub file: FileId,
    /// An open that allows writing: a size is then set without asking the permission bits.
    pub open: Option<OpenId>,
    /// What to change.
    pub set: SetAttr,
    /// Change only while the status change time is this one, else [`types::FsError::Busy`] (the guard
    /// of NFSv3 SETATTR).
    pub if_ctime: Option<Time>,
}

// `remote = "Self"` derives the inherent functions that these two call.
impl Serialize for SetAttrOf {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut packed = self.clone();
        packed.set.pack(&mut packed.if_ctime);
        SetAttrOf::serialize(&packed, serializer)
    }
}

impl<'de> Deserialize<'de> for SetAttrOf {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SetAttrOf, D::Error> {
        let mut request = SetAttrOf::deserialize(deserializer)?;
        request.set.unpack(&mut request.if_ctime);
        Ok(request)
    }
}

operation! {
    it: SetAttrOf -> GetAttrReply,
    read_only: false,
    cancellation: Ignored,
    retry: Answered,
    route: Route::File(it.file),
    effects: Effects {
        through: it.open,
        replaces: it.set.size.map_or(Overwrite::None, Overwrite::from_offset),
        ..Effects::on([Target::File(it.file)])
    },
    holders: Holders::None,
    event: Some(Event {
        is_stateless: it.set.size.is_some() && it.open.is_none(),
        ..Event::change("setattr", Subject::File(it.file)).with(describe(&it.set))
    }),
    heads_only: false,
    token: TokenRule::Writable(Names::open_file(&mut it.file, &mut it.open)),
}

/// The attributes that are set, with the values of those that decide access.
fn describe(set: &SetAttr) -> String {
    let named = |name: &str, is_set: bool| is_set.then(|| name.to_owned());
    let parts = [
        set.mode.map(|mode| format!("mode={:04o}", mode.0)),
        set.uid.map(|uid| format!("uid={uid}")),
        set.gid.map(|gid| format!("gid={gid}")),
        set.size.map(|size| format!("size={size}")),
        named(
            "times",
            set.atime.is_some() || set.mtime.is_some() || set.btime.is_some() || set.windows_ctime.is_some(),
        ),
        named("acl", set.acl.is_some()),
        named("flags", set.flags.is_some()),
        set.project.map(|project| format!("project={project}")),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
}
