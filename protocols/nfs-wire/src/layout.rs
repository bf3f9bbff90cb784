//! pNFS: the layout operations (RFC 8881 section 12, RFC 7862) and the flexible file layout (RFC 8435).
#![expect(missing_docs, reason = "fields are named and explained in the RFCs, without their prefixes")]

use crate::{Bitmap, FileHandle, Netaddr, Stateid, Time};
use xdr::{List, Opaque, xdr_struct, xdr_union};

/// LAYOUT4_FLEX_FILES.
pub const FLEX_FILES: u32 = 4;
pub const IOMODE_READ: u32 = 1;
pub const IOMODE_RW: u32 = 2;
pub const IOMODE_ANY: u32 = 3;
pub const FF_FLAGS_NO_LAYOUTCOMMIT: u32 = 1;
pub const FF_FLAGS_NO_READ_IO: u32 = 4;
/// A device_addr4 with one address and one version is no longer.
pub const DEVICE_BYTES_MAX: u32 = 128;

/// deviceid4.
pub type DeviceId = [u8; 16];
/// Content that the layout type defines.
pub type Body = Opaque<65_536>;
/// The start of ff_layoutreturn4. Statistics follow.
pub type ErrorReports = List<LayouterrorArgs, 1024>;

xdr_struct! {
    /// layout_content4, layoutupdate4 and device_addr4.
    pub struct Content { pub kind: u32, pub body: Body }
    /// layout4.
    pub struct Layout { pub offset: u64, pub length: u64, pub iomode: u32, pub content: Content }
    /// threshold_item4.
    pub struct Threshold { pub kind: u32, pub hintset: Bitmap, pub hintlist: Body }
    /// device_error4. The status may be one of NFSv3.
    pub struct DeviceError { pub device: DeviceId, pub status: u32, pub opnum: u32 }
    /// io_info4.
    pub struct IoInfo { pub count: u64, pub bytes: u64 }

    pub struct GetdeviceinfoArgs { pub device: DeviceId, pub kind: u32, pub maxcount: u32, pub notify: Bitmap }
    pub struct GetdeviceinfoOk { pub address: Content, pub notification: Bitmap }
    pub struct LayoutcommitArgs {
        pub offset: u64,
        pub length: u64,
        pub reclaim: bool,
        pub stateid: Stateid,
        pub last_write_offset: Option<u64>,
        pub time_modify: Option<Time>,
        pub update: Content,
    }
    pub struct LayoutcommitOk { pub new_size: Option<u64> }
    pub struct LayoutgetArgs {
        pub signal_available: bool,
        pub kind: u32,
        pub iomode: u32,
        pub offset: u64,
        pub length: u64,
        pub minlength: u64,
        pub stateid: Stateid,
        pub maxcount: u32,
    }
    pub struct LayoutgetOk { pub return_on_close: bool, pub stateid: Stateid, pub layouts: List<Layout, 1> }
    pub struct LayoutreturnArgs { pub reclaim: bool, pub kind: u32, pub iomode: u32, pub returned: Returned }
    /// layoutreturn_file4.
    pub struct ReturnedFile { pub offset: u64, pub length: u64, pub stateid: Stateid, pub body: Body }
    pub struct LayoutreturnOk { pub stateid: Option<Stateid> }
    /// Also ff_ioerr4.
    pub struct LayouterrorArgs {
        pub offset: u64,
        pub length: u64,
        pub stateid: Stateid,
        pub errors: List<DeviceError, 64>,
    }
    pub struct LayoutstatsArgs {
        pub offset: u64,
        pub length: u64,
        pub stateid: Stateid,
        pub read: IoInfo,
        pub write: IoInfo,
        pub device: DeviceId,
        pub update: Content,
    }
    pub struct CbLayoutrecallArgs { pub kind: u32, pub iomode: u32, pub changed: bool, pub recalled: Recalled }
    /// layoutrecall_file4.
    pub struct RecalledFile { pub object: FileHandle, pub offset: u64, pub length: u64, pub stateid: Stateid }

    /// ff_layout4, without mirroring or striping.
    pub struct FlexLayout {
        pub stripe_unit: u64,
        pub mirrors: List<List<FlexDataServer, 1>, 1>,
        pub flags: u32,
        pub stats_collect_hint: u32,
    }
    /// ff_data_server4.
    pub struct FlexDataServer {
        pub device: DeviceId,
        pub efficiency: u32,
        pub stateid: Stateid,
        pub handles: List<FileHandle, 1>,
        pub user: Opaque<1024>,
        pub group: Opaque<1024>,
    }
    /// ff_device_addr4.
    pub struct FlexDevice { pub addresses: List<Netaddr, 1>, pub versions: List<FlexVersion, 1> }
    /// ff_device_versions4.
    pub struct FlexVersion {
        pub version: u32,
        pub minor: u32,
        pub rsize: u32,
        pub wsize: u32,
        pub tightly_coupled: bool,
    }
}

xdr_union! {
    /// layoutreturn4.
    pub enum Returned { 1 => File(ReturnedFile), 2 => Fsid(()), 3 => All(()) }
    /// layoutrecall4, as far as this server uses it.
    pub enum Recalled { 1 => File(RecalledFile) }
}
