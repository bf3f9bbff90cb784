//! The ways in which an NFS client can authenticate.

use std::fmt;

/// A security flavor, named as in exports(5).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Security {
    /// AUTH_SYS: the client states the user.
    Sys,
    /// Kerberos proves the user.
    Krb5,
    /// Arguments and results are also signed.
    Krb5i,
    /// They are also encrypted.
    Krb5p,
}

impl Security {
    /// As the configuration writes them.
    pub const NAMES: [(&'static str, Security); 4] = [
        ("sys", Security::Sys),
        ("krb5", Security::Krb5),
        ("krb5i", Security::Krb5i),
        ("krb5p", Security::Krb5p),
    ];

    /// The service of RPCSEC_GSS (RFC 2203 section 5); `None` for AUTH_SYS.
    #[must_use]
    pub fn service(self) -> Option<u32> {
        match self {
            Security::Sys => None,
            Security::Krb5 => Some(1),
            Security::Krb5i => Some(2),
            Security::Krb5p => Some(3),
        }
    }

    /// The inverse of [`Security::service`].
    #[must_use]
    pub fn of_service(service: u32) -> Option<Security> {
        Security::NAMES.into_iter().map(|(_, security)| security).find(|it| it.service() == Some(service))
    }
}

impl fmt::Display for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(crate::export::name_of(&Security::NAMES, *self))
    }
}
