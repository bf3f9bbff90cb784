//! The Network Lock Manager protocol, version 4 (RFC 1813 appendix II; X/Open XNFS chapter 10).
#![expect(missing_docs, reason = "types and fields are named and explained in the specifications")]

use xdr::{Decode, Decoder, Encode, Encoder, Opaque, XdrError, xdr_enum, xdr_struct};

/// The RPC program.
pub const PROGRAM: u32 = 100_021;
/// The version that goes with NFSv3.
pub const VERSION: u32 = 4;
/// Tells a client that it has the lock for which it waits.
pub const PROC_GRANTED: u32 = 5;
/// The same as a message, which GRANTED_RES answers.
pub const PROC_GRANTED_MSG: u32 = 10;
/// What is added to the number of a `_MSG` procedure to get that of its `_RES`.
pub const MSG_TO_RES: u32 = 5;

/// netobj, and the name of a host.
pub type Netobj = Opaque<1024>;

xdr_enum! {
    /// nlm4_stats.
    pub enum Stat {
        Granted = 0, Denied = 1, DeniedNolocks = 2, Blocked = 3, DeniedGracePeriod = 4, Deadlck = 5, Rofs = 6,
        StaleFh = 7, Fbig = 8, Failed = 9,
    }
}

xdr_struct! {
    /// nlm4_lock; a length of 0 means to the end of the file.
    pub struct Lock {
        pub caller_name: Netobj,
        pub fh: Netobj,
        pub oh: Netobj,
        pub svid: u32,
        pub offset: u64,
        pub length: u64,
    }
    pub struct Holder { pub exclusive: bool, pub svid: u32, pub oh: Netobj, pub offset: u64, pub length: u64 }
    /// The arguments of TEST and of GRANTED.
    pub struct TestArgs { pub cookie: Netobj, pub exclusive: bool, pub lock: Lock }
    pub struct LockArgs {
        pub cookie: Netobj,
        pub block: bool,
        pub exclusive: bool,
        pub lock: Lock,
        pub reclaim: bool,
        pub state: u32,
    }
    pub struct CancelArgs { pub cookie: Netobj, pub block: bool, pub exclusive: bool, pub lock: Lock }
    pub struct UnlockArgs { pub cookie: Netobj, pub lock: Lock }
    /// nlm4_res. In the results of TEST, a [`Holder`] follows [`Stat::Denied`].
    pub struct Res { pub cookie: Netobj, pub stat: Stat }
    pub struct Notify { pub name: Netobj, pub state: u32 }
}

procedures! {
    0 => Null(()), 1 => Test(TestArgs), 2 => Lock(LockArgs), 3 => Cancel(CancelArgs), 4 => Unlock(UnlockArgs),
    6 => TestMsg(TestArgs), 7 => LockMsg(LockArgs), 8 => CancelMsg(CancelArgs), 9 => UnlockMsg(UnlockArgs),
    15 => GrantedRes(Res), 22 => NmLock(LockArgs), 23 => FreeAll(Notify),
}
