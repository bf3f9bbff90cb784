//! The results of calls (MS-ERREF): NTSTATUS for lsarpc and samr, and Win32 errors for the other services.

pub(crate) const SUCCESS: u32 = 0;

pub(crate) const MORE_ENTRIES: u32 = 0x105;
const SOME_NOT_MAPPED: u32 = 0x107;
pub(crate) const NO_MORE_ENTRIES: u32 = 0x8000_001a;
pub(crate) const INVALID_INFO_CLASS: u32 = 0xc000_0003;
pub(crate) const INVALID_PARAMETER: u32 = 0xc000_000d;
pub(crate) const NO_LOGON_SERVERS: u32 = 0xc000_005e;
pub(crate) const NO_SUCH_USER: u32 = 0xc000_0064;
pub(crate) const NO_SUCH_GROUP: u32 = 0xc000_0066;
pub(crate) const NONE_MAPPED: u32 = 0xc000_0073;
pub(crate) const INSUFFICIENT_RESOURCES: u32 = 0xc000_009a;
pub(crate) const NO_SUCH_DOMAIN: u32 = 0xc000_00df;
pub(crate) const NO_SUCH_ALIAS: u32 = 0xc000_0151;

pub(crate) const ERROR_ACCESS_DENIED: u32 = 5;
pub(crate) const ERROR_INVALID_PARAMETER: u32 = 87;
pub(crate) const ERROR_INVALID_LEVEL: u32 = 124;
pub(crate) const NERR_NET_NAME_NOT_FOUND: u32 = 2310;

/// The status of a translation of several names or ids.
pub(crate) fn of_lookup<T>(found: &[Option<T>]) -> u32 {
    match found.iter().flatten().count() {
        mapped if mapped == found.len() => SUCCESS,
        0 => NONE_MAPPED,
        _ => SOME_NOT_MAPPED,
    }
}
