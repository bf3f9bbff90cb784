//! The values of `fabric.transport`, an option that has no effect any more.

use std::fmt;

/// A value of `fabric.transport`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Transport {
    /// The default.
    Local,
    /// Selected loopback TCP in earlier releases.
    Tcp,
}

impl Transport {
    /// As the configuration writes them.
    pub const NAMES: [(&'static str, Transport); 2] = [("local", Transport::Local), ("tcp", Transport::Tcp)];
}

impl fmt::Display for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Transport::Local => "local",
            Transport::Tcp => "tcp",
        })
    }
}
