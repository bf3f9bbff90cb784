//! The benchmark programs. They are in the library so that they can be linted and tested without linking each.

pub mod agent;
pub mod compare;
pub mod s3_keys;
pub mod s3_speed;
pub mod scale;
pub mod tail;
