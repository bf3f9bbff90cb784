//! The frozen bytes of the commands about quotas, and of their notes.

use super::frozen;
use crate::Action;
use crate::quotas::records::{Amount, Limit, Limits, Owner, Target, Usage};
use crate::quotas::{Note, QuotaAction};
use types::{InodeId, Slot};

#[test]
fn quota_commands_are_frozen() {
    let (bytes, files) = (Limit { hard: Some(1), soft: None }, Limit { hard: None, soft: Some(2) });
    let limits = Limits { bytes, files, grace_seconds: 3 };
    frozen(Action::Quota(QuotaAction::Enable { projects: true }), "780001");
    frozen(QuotaAction::Count { slot: Slot(5) }, "0105");
    frozen(
        QuotaAction::Set { target: Target::Tenant(9), limits, name: "a".into() },
        "020409010100000102030161",
    );
    frozen(QuotaAction::Remove { target: Target::Directory(InodeId(7)) }, "030107");
    frozen(QuotaAction::Exceeded { target: Target::Filesystem, bytes: Some(2), files: None }, "0400010400");
    frozen(QuotaAction::Relabel { dir: InodeId(7) }, "0507");
    frozen(QuotaAction::Verified, "06");
    let (before, after) =
        (Amount { bytes: 1, files: 2 }, Usage { amount: Amount { bytes: 3, files: 4 }, serial: 5 });
    frozen(Note::Usage { slot: Slot(6), owner: Owner::Project(7), before, after }, "000602070102030405");
    frozen((Owner::User(1), Owner::Group(2)), "00010102");
    frozen((Note::Quota(Target::User(1)), Note::Quota(Target::Group(2))), "010201010302");
    frozen(Note::Relabel(Slot(6)), "0206");
}
