//! A command that meets contradicting records is refused, and the shard goes on.

use super::*;
use crate::records::Piece;

#[test]
fn a_wrong_reference_count_refuses_only_the_changes_that_depend_on_it() {
    for damage in 0..3 {
        let mut map = filesystem();
        let ino = made(apply(&mut map, create(name("f"), NodeSpec::File)));
        let granted = apply(&mut map, Action::GrantStripes { near: ino, count: 1 });
        let Ok(Reply::Granted { first: stripe, .. }) = granted else { panic!("{granted:?}") };
        let new = NewStripe {
            stripe,
            group: GroupId(0),
            data_chunks: 1,
            parity_chunks: 0,
            cells: 1,
            length: 100,
            encoding: None,
        };
        let commit = Action::Commit {
            ino,
            stripes: vec![new],
            extents: vec![Extent { offset: 0, source: Changed::Stripe { stripe, at: 0, length: 100 } }],
            inline: None,
            size_at_least: 0,
            change_at_least: 0,
            written: None,
            drop_privileges: false,
        };
        apply(&mut map, commit).unwrap();
        match damage {
            0 => map.put(&keys::piece(FS, stripe, 0), Piece { length: 100, references: 0 }.encode()),
            1 => map.delete(&keys::piece(FS, stripe, 0)),
            _ => map.delete(&keys::stripe(FS, stripe)),
        }
        let before = map.clone();
        let punch = Action::Space { ino, range: ByteRange::new(0, 100), space: Space::Punch, extend: false };
        assert_eq!(apply(&mut map, punch), Err(FsError::Io.into()));
        assert!(map == before, "nothing is freed");
        made(apply(&mut map, create(name("other"), NodeSpec::File)));
    }
}
