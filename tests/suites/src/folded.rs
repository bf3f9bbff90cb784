//! Lookups that ignore case.

use crate::desk::{Desk, must, name, refused};
use types::{Cred, FileId, FsError};
use vfs::{FsResult, LookupFolded};

async fn find(desk: &Desk<'_>, text: &str) -> FsResult<(String, FileId)> {
    let found = desk.vfs.lookup_folded(&desk.ctx, LookupFolded { dir: desk.dir, name: name(text) }).await?;
    Ok((found.name.to_string(), found.attr.file))
}

pub(crate) async fn run(desk: &Desk<'_>) {
    refused("empty directory", find(desk, "readme").await, FsError::NotFound);
    let mixed = desk.file("ReadMe").await;
    for text in ["ReadMe", "readme", "README"] {
        assert_eq!(must(text, find(desk, text).await), ("ReadMe".to_owned(), mixed));
    }
    refused("a prefix", find(desk, "readm").await, FsError::NotFound);

    let lower = desk.file("readme").await;
    assert_eq!(must("exact match", find(desk, "readme").await).1, lower);
    assert_eq!(must("exact match", find(desk, "ReadMe").await).1, mixed);
    must("unlink", desk.unlink("ReadMe").await);
    assert_eq!(must("the remaining variant", find(desk, "ReadMe").await).1, lower);

    let german = desk.file("Ärger-straße").await;
    assert_eq!(must("not ASCII", find(desk, "äRGER-STRAßE").await).1, german);
    refused("ß is not SS", find(desk, "ÄRGER-STRASSE").await, FsError::NotFound);

    for (stored, other) in [("kır", "kir"), ("5\u{B5}m", "5\u{3BC}m"), ("ſ", "S"), ("ς", "σ"), ("𐐨", "𐐀")]
    {
        desk.file(stored).await;
        refused("another letter", find(desk, other).await, FsError::NotFound);
    }
    assert_eq!(must("in another case", find(desk, "KıR").await).0, name::<types::Name>("kır").to_string());

    refused("in a file", find(&desk.at(lower), "x").await, FsError::NotDirectory);
    let private = desk.at(must("mkdir", desk.mkdir("private", 0o700).await).file);
    private.file("Secret").await;
    let other = private.by(Cred { uid: 4711, gid: 4711, groups: [].into() });
    refused("without search permission", find(&other, "secret").await, FsError::AccessDenied);
}
