//! Codes and flag bits, grouped by the field that carries them.

/// Command codes (MS-SMB2 2.2.1).
pub mod command {
    pub const NEGOTIATE: u16 = 0;
    pub const SESSION_SETUP: u16 = 1;
    pub const LOGOFF: u16 = 2;
    pub const TREE_CONNECT: u16 = 3;
    pub const TREE_DISCONNECT: u16 = 4;
    pub const CREATE: u16 = 5;
    pub const CLOSE: u16 = 6;
    pub const FLUSH: u16 = 7;
    pub const READ: u16 = 8;
    pub const WRITE: u16 = 9;
    pub const LOCK: u16 = 10;
    pub const IOCTL: u16 = 11;
    pub const CANCEL: u16 = 12;
    pub const ECHO: u16 = 13;
    pub const QUERY_DIRECTORY: u16 = 14;
    pub const CHANGE_NOTIFY: u16 = 15;
    pub const QUERY_INFO: u16 = 16;
    pub const SET_INFO: u16 = 17;
    pub const OPLOCK_BREAK: u16 = 18;
}

/// Header flags (MS-SMB2 2.2.1).
pub mod header {
    pub const REPLY: u32 = 0x1;
    pub const ASYNC: u32 = 0x2;
    pub const RELATED: u32 = 0x4;
    pub const SIGNED: u32 = 0x8;
    pub const REPLAY: u32 = 0x2000_0000;
}

/// Security modes (MS-SMB2 2.2.3).
pub mod security_mode {
    pub const SIGNING_ENABLED: u16 = 0x1;
    pub const SIGNING_REQUIRED: u16 = 0x2;
}

/// Global capabilities (MS-SMB2 2.2.4).
pub mod capability {
    pub const LEASING: u32 = 0x2;
    pub const LARGE_MTU: u32 = 0x4;
    pub const MULTI_CHANNEL: u32 = 0x8;
    pub const PERSISTENT_HANDLES: u32 = 0x10;
    pub const DIRECTORY_LEASING: u32 = 0x20;
    pub const ENCRYPTION: u32 = 0x40;
}

/// Access mask bits (MS-SMB2 2.2.13.1).
pub mod access {
    pub const READ_DATA: u32 = 0x1;
    pub const WRITE_DATA: u32 = 0x2;
    pub const APPEND_DATA: u32 = 0x4;
    pub const READ_EA: u32 = 0x8;
    pub const WRITE_EA: u32 = 0x10;
    pub const EXECUTE: u32 = 0x20;
    pub const DELETE_CHILD: u32 = 0x40;
    pub const READ_ATTRIBUTES: u32 = 0x80;
    pub const WRITE_ATTRIBUTES: u32 = 0x100;
    pub const DELETE: u32 = 0x1_0000;
    pub const READ_CONTROL: u32 = 0x2_0000;
    pub const SYNCHRONIZE: u32 = 0x10_0000;
    pub const SYSTEM_SECURITY: u32 = 0x100_0000;
    pub const MAXIMUM_ALLOWED: u32 = 0x200_0000;
    pub const GENERIC_ALL: u32 = 0x1000_0000;
    pub const GENERIC_EXECUTE: u32 = 0x2000_0000;
    pub const GENERIC_WRITE: u32 = 0x4000_0000;
    pub const GENERIC_READ: u32 = 0x8000_0000;
    pub const RESERVED: u32 = 0x0CE0_FE00;
    pub const FILE_ALL: u32 = 0x1F_01FF;
    pub const FILE_READ: u32 = 0x12_0089;
    pub const FILE_WRITE: u32 = 0x12_0116;
    pub const FILE_EXECUTE: u32 = 0x12_00A0;
    pub const ANY_READ: u32 = READ_DATA | EXECUTE;
    pub const ANY_WRITE: u32 = WRITE_DATA | APPEND_DATA;

    /// The mask with the rights that its generic rights stand for.
    pub fn expand_generic(mask: u32) -> u32 {
        let generic = [
            (GENERIC_ALL, FILE_ALL),
            (GENERIC_READ, FILE_READ),
            (GENERIC_WRITE, FILE_WRITE),
            (GENERIC_EXECUTE, FILE_EXECUTE),
        ];
        generic
            .into_iter()
            .fold(mask, |mask, (bit, rights)| if mask & bit == 0 { mask } else { mask & !bit | rights })
    }
}

/// Share access (MS-SMB2 2.2.13).
pub mod sharing {
    pub const READ: u32 = 0x1;
    pub const WRITE: u32 = 0x2;
    pub const DELETE: u32 = 0x4;
    pub const ALL: u32 = 0x7;
}

/// Create options (MS-SMB2 2.2.13).
pub mod option {
    pub const DIRECTORY: u32 = 0x1;
    pub const WRITE_THROUGH: u32 = 0x2;
    /// FILE_SYNCHRONOUS_IO_ALERT and FILE_SYNCHRONOUS_IO_NONALERT, which exclude each other.
    pub const SYNCHRONOUS: u32 = 0x30;
    pub const NON_DIRECTORY: u32 = 0x40;
    pub const COMPLETE_IF_OPLOCKED: u32 = 0x100;
    pub const DELETE_ON_CLOSE: u32 = 0x1000;
    pub const OPEN_BY_FILE_ID: u32 = 0x2000;
    pub const BACKUP_INTENT: u32 = 0x4000;
    pub const RESERVE_OPFILTER: u32 = 0x10_0000;
    pub const OPEN_REPARSE_POINT: u32 = 0x20_0000;
    pub const RESERVED: u32 = 0xFF00_0000;
    pub const MODE: u32 = 0x103E;
}

/// File attributes (MS-FSCC 2.6).
pub mod attribute {
    pub const READONLY: u32 = 0x1;
    pub const HIDDEN: u32 = 0x2;
    pub const VOLUME: u32 = 0x8;
    pub const DIRECTORY: u32 = 0x10;
    pub const ARCHIVE: u32 = 0x20;
    pub const NORMAL: u32 = 0x80;
    pub const TEMPORARY: u32 = 0x100;
    pub const SPARSE: u32 = 0x200;
    pub const REPARSE_POINT: u32 = 0x400;
}

/// Lock element flags (MS-SMB2 2.2.26.1).
pub mod lock {
    pub const SHARED: u32 = 0x1;
    pub const EXCLUSIVE: u32 = 0x2;
    pub const UNLOCK: u32 = 0x4;
    pub const FAIL_IMMEDIATELY: u32 = 0x10;
}

/// Information types (MS-SMB2 2.2.37).
pub mod info_type {
    pub const FILE: u8 = 1;
    pub const FILESYSTEM: u8 = 2;
    pub const SECURITY: u8 = 3;
    pub const QUOTA: u8 = 4;
}

/// Control codes (MS-SMB2 2.2.31).
pub mod fsctl {
    pub const DFS_GET_REFERRALS: u32 = 0x0006_0194;
    pub const DFS_GET_REFERRALS_EX: u32 = 0x0006_01B0;
    pub const PIPE_TRANSCEIVE: u32 = 0x0011_C017;
    pub const PIPE_WAIT: u32 = 0x0011_0018;
    pub const QUERY_NETWORK_INTERFACE_INFO: u32 = 0x0014_01FC;
    pub const VALIDATE_NEGOTIATE_INFO: u32 = 0x0014_0204;
    pub const ENUMERATE_SNAPSHOTS: u32 = 0x0014_4064;
}
