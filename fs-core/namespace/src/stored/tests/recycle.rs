//! The frozen bytes of the recycle bin.

use super::frozen;
use crate::Action;
use crate::recycle::barriers::Barrier;
use crate::recycle::{BinSettings, Disposal, Label, Recycle, displaced_name, name};
use types::{InodeId, Time};

#[test]
fn the_recycle_bin_is_frozen() {
    let (dir, seen, index, disposal) = (InodeId(7), InodeId(8), InodeId(9), Disposal::Prune);
    let recycle =
        Recycle { dir, name: name("a").unwrap(), directory: true, seen, keep: false, index, disposal };
    assert_eq!(Action::Recycle(recycle.clone()).required_version(), 7);
    let above = vec![Barrier { path: 1, uid: 2, gid: 3, mode: 0o100, acl: None }];
    let prune = Disposal::PruneSealing { above: Vec::new(), own: above.clone() };
    let sealing = Action::Recycle(Recycle { disposal: prune.clone(), ..recycle.clone() });
    frozen(Action::Recycle(recycle), "d8010701610108000901");
    frozen(Action::RefreshBin { index, dir }, "d9010907");
    frozen(Disposal::Keep { bin: Some(seen) }, "000108");
    frozen(Disposal::Purge { unchanged_since: Time { seconds: 1, nanoseconds: 3 } }, "020203");
    frozen(
        Disposal::KeepSealing { bin: Some(seen), above: above.clone(), own: Vec::new() },
        "05010801010203400000",
    );
    frozen(prune, "0600010102034000");
    frozen(Disposal::KeepSealing { bin: Some(seen), above: Vec::new(), own: Vec::new() }, "030108");
    frozen(Disposal::PruneSealing { above: Vec::new(), own: Vec::new() }, "04");
    assert_eq!(crate::stored::encode_barriers(&above), b"\x01\x01\x01\x02\x03\x40\0"[..]);
    frozen(Action::RefreshOrSealBin { index, dir }, "da010907");
    frozen(Action::RefreshBinBelow { index, dir, above: Vec::new() }, "db01090700");
    for action in
        [sealing, Action::RefreshOrSealBin { index, dir }, Action::RefreshBinBelow { index, dir, above }]
    {
        assert_eq!(action.required_version(), 13);
    }
    let settings = BinSettings { enabled: true, keep_seconds: 5 };
    assert_eq!(settings.encode(), b"\x01\x01\0\0\0\0\0\0\0\x05"[..]);
    let label = Label { dir, deleted: 5 };
    assert_eq!(label.encode(), b"\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x05"[..]);
    assert_eq!(Label::decode(&label.encode()), Some(label));
}

#[test]
fn displaced_names_are_frozen() {
    let displaced = |text: &str| displaced_name(&name(text).unwrap(), 26);
    assert_eq!(displaced("a.tar.gz"), name("a.tar~1a.gz"));
    assert_eq!(displaced(".profile"), name(".profile~1a"));
    assert_eq!(displaced(&("é".repeat(126) + ".md")), name(&("é".repeat(124) + "~1a.md")));
}
