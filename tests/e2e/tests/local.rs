//! One node and its protocol servers, with clients on this machine. A few tests add a guest or more nodes.

mod daemon;
mod damage;
mod data_cache;
mod drives;
mod failed_map;
mod failing_calls;
mod fixtures;
mod full_disk;
mod fuse_mount;
mod fuse_remote;
mod killed_mount;
mod local_users;
mod mount;
pub(crate) mod nfs;
mod old_nfs;
mod repair;
mod restarts;
mod s3;
mod s3_heads;
pub(crate) mod smb;
mod space;
mod start;
mod two_mounts;
mod workload;
mod written_behind;
