//! The flags word of an inode.

use serde::{Deserialize, Serialize};

/// Flags of an inode. The values are stored. Those below 0x10000 have the values of the DOS attributes
/// (MS-FSCC 2.6). 0x100000 and 0x200000 are reserved for streams.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub struct Flags(pub u32);

impl Flags {
    /// Only the superuser may write the file's data.
    pub const READ_ONLY: Flags = Flags(0x1);
    /// Hidden from ordinary listings on Windows.
    pub const HIDDEN: Flags = Flags(0x2);
    /// Used by the client's operating system.
    pub const SYSTEM: Flags = Flags(0x4);
    /// The archive attribute of a directory. Files have it unless they are [`Self::BACKED_UP`].
    pub const ARCHIVE: Flags = Flags(0x20);
    /// Used for temporary storage.
    pub const TEMPORARY: Flags = Flags(0x100);
    /// Marked as sparse by an SMB client. Any file may have holes.
    pub const SPARSE: Flags = Flags(0x200);
    /// Marked as offline by an SMB client.
    pub const OFFLINE: Flags = Flags(0x1000);
    /// Excluded from the client's search index.
    pub const NOT_INDEXED: Flags = Flags(0x2000);
    /// A file's archive attribute was cleared. The next change of content clears this flag.
    pub const BACKED_UP: Flags = Flags(0x1_0000);
    /// Nobody may change, link, rename or remove the inode (`chattr +i`).
    pub const IMMUTABLE: Flags = Flags(0x2_0000);
    /// As [`Self::IMMUTABLE`], but data or directory entries may be added (`chattr +a`).
    pub const APPEND_ONLY: Flags = Flags(0x4_0000);
    /// Excluded from backups (`chattr +d`).
    pub const NO_DUMP: Flags = Flags(0x8_0000);

    /// The flags that only the superuser changes.
    pub const PROTECTING: Flags = Flags::IMMUTABLE.union(Flags::APPEND_ONLY);
    /// The flags that a [`FlagChange`] may name.
    pub const SETTABLE: Flags = Flags(0xf_3327);

    /// Whether any flag of `other` is set.
    #[must_use]
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 != 0
    }

    /// The flags of both.
    #[must_use]
    pub const fn union(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// These flags without those of `other`.
    #[must_use]
    pub const fn without(self, other: Flags) -> Flags {
        Flags(self.0 & !other.0)
    }
}

/// Gives the flags in `mask` the values that they have in `values`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FlagChange {
    /// The flags to change.
    pub mask: Flags,
    /// Their new values.
    pub values: Flags,
}

impl FlagChange {
    /// Sets or clears `flags`.
    #[must_use]
    pub const fn of(flags: Flags, on: bool) -> FlagChange {
        FlagChange { mask: flags, values: if on { flags } else { Flags(0) } }
    }

    /// The flags after the change.
    #[must_use]
    pub const fn apply(self, flags: Flags) -> Flags {
        Flags(flags.0 & !self.mask.0 | self.values.0 & self.mask.0)
    }
}
