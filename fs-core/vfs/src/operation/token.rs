//! What a mount token must allow for an operation.

use crate::{ClientId, OpenId};
use types::FileId;

/// The tokens that allow an operation, with the fields that the server must translate and check.
pub enum TokenRule<'a> {
    /// No token.
    Refused,
    /// Every token, also a read-only one.
    Any(Names<'a>),
    /// Tokens that are not read-only.
    Writable(Names<'a>),
}

impl<'a> TokenRule<'a> {
    pub(crate) fn writable_if(writes: bool, names: Names<'a>) -> TokenRule<'a> {
        if writes { TokenRule::Writable(names) } else { TokenRule::Any(names) }
    }
}

/// The fields of a request that name something.
#[derive(Default)]
pub struct Names<'a> {
    /// Inodes of any kind.
    pub files: [Option<&'a mut FileId>; 2],
    /// Directories, which must be inside the token's subtree.
    pub dirs: [Option<&'a mut FileId>; 2],
    /// Opens.
    pub opens: [Option<&'a mut OpenId>; 2],
    /// A client, which must be the mount itself.
    pub client: Option<&'a mut ClientId>,
}

impl<'a> Names<'a> {
    pub(crate) fn file(file: &'a mut FileId) -> Names<'a> {
        Names { files: [Some(file), None], ..Names::default() }
    }

    pub(crate) fn dir(dir: &'a mut FileId) -> Names<'a> {
        Names { dirs: [Some(dir), None], ..Names::default() }
    }

    pub(crate) fn open_file(file: &'a mut FileId, open: &'a mut Option<OpenId>) -> Names<'a> {
        Names { opens: [open.as_mut(), None], ..Names::file(file) }
    }
}
