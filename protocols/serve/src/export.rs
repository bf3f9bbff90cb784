//! What clients may mount, who may, and as whom: the words of the configuration and of every head.

use crate::peer::{Origin, PRIVILEGED_PORTS_END, Peer};
use crate::security::Security;
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// A path that clients may mount, and the rules for them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Export {
    /// The path as clients mount it, such as `/default`; absolute, without `.`, `..` or empty parts.
    pub path: String,
    /// The filesystem behind it, by its name in the cluster, or `NAME/DIR` for a directory in it.
    pub filesystem: String,
    /// Who may mount it; nobody when empty.
    pub clients: Vec<ClientRule>,
    /// Which users become the anonymous one.
    pub squash: Squash,
    /// Who the anonymous one is.
    pub anonymous: Anonymous,
    /// Whether clients may write.
    pub access: ExportAccess,
    /// From which ports clients may come.
    pub ports: ClientPorts,
    /// How clients may authenticate, the preferred way first; never empty.
    pub security: Vec<Security>,
}

impl Export {
    /// An export of a filesystem with the defaults: this machine may mount it, the superuser is squashed.
    #[must_use]
    pub fn new(path: impl Into<String>, filesystem: impl Into<String>) -> Export {
        Export {
            path: path.into(),
            filesystem: filesystem.into(),
            clients: ClientRule::loopback(),
            squash: Squash::Root,
            anonymous: Anonymous::NOBODY,
            access: ExportAccess::ReadWrite,
            ports: ClientPorts::Any,
            security: vec![Security::Sys],
        }
    }

    /// The export of the filesystem `default` that a daemon has unless its configuration names the
    /// path `/default` itself: to privileged clients on this machine only, nobody squashed.
    #[must_use]
    pub fn default_filesystem() -> Export {
        Export {
            squash: Squash::None,
            ports: ClientPorts::LocalPrivileged,
            ..Export::new("/default", "default")
        }
    }

    /// `path` without doubled and trailing slashes.
    #[must_use]
    pub fn normal_path(path: &str) -> String {
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).collect();
        format!("{}{}", if path.starts_with('/') { "/" } else { "" }, parts.join("/"))
    }

    /// The name of the filesystem, without a directory.
    #[must_use]
    pub fn filesystem_name(&self) -> &str {
        self.filesystem.split_once('/').map_or(&self.filesystem, |(name, _)| name)
    }

    /// Whether it accepts any flavor of Kerberos.
    #[must_use]
    pub fn uses_kerberos(&self) -> bool {
        self.security != [Security::Sys]
    }

    /// Whether only one directory of the filesystem is exported.
    #[must_use]
    pub fn is_of_subdirectory(&self) -> bool {
        self.filesystem.contains('/')
    }

    /// Whether the export is there for a client at this address.
    #[must_use]
    pub fn shows_to(&self, address: IpAddr) -> bool {
        self.clients.iter().any(|rule| rule.admits(address))
    }

    /// Whether requests of this client are served.
    ///
    /// # Errors
    /// Why they are not.
    pub fn check(&self, peer: &Peer) -> Result<(), Refusal> {
        if !self.shows_to(peer.address.ip()) {
            return Err(Refusal::Address);
        }
        match (self.ports, peer.origin) {
            (ClientPorts::Privileged, _) if peer.address.port() >= PRIVILEGED_PORTS_END => Err(Refusal::Port),
            (ClientPorts::LocalPrivileged, Origin::LocalUser(uid)) => Err(Refusal::LocalUser(uid)),
            (ClientPorts::LocalPrivileged, Origin::LocalUnknown) => Err(Refusal::LocalUnknown),
            _ => Ok(()),
        }
    }
}

/// Why an export refuses a client, with a hint for the administrator.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Refusal {
    /// No client rule matches.
    #[error(
        "its address is not among the export's `clients`; set them with `plexus export set PATH --client RULE`"
    )]
    Address,
    /// See [`ClientPorts::Privileged`].
    #[error(
        "its port is not below 1024; mount with `resvport`, or allow it with `plexus export set PATH --ports any`"
    )]
    Port,
    /// See [`ClientPorts::LocalPrivileged`].
    #[error(
        "local user {0} is neither root nor the daemon's user, and its port is not privileged; \
         `plexus export set PATH --ports any` lets every local user act as any user"
    )]
    LocalUser(u32),
    /// See [`ClientPorts::LocalPrivileged`].
    #[error(
        "its port is not privileged and sock_diag did not name its user (the daemon needs AF_NETLINK and the \
         kernel tcp_diag); `plexus export set PATH --ports any` lets every local user act as any user"
    )]
    LocalUnknown,
    /// The export does not list this flavor. An NFSv4 client then asks for those that it does.
    #[error("it uses sec={0}, which is not in the export's `security`; the client may try another flavor")]
    Security(Security),
}

/// Addresses that a rule speaks of.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ClientRule {
    /// Every address.
    Any,
    /// One address, or a network. The host bits stay as they were written.
    Net(IpNet),
}

impl ClientRule {
    /// This machine, by both protocols.
    #[must_use]
    pub fn loopback() -> Vec<ClientRule> {
        let v4 = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
        vec![ClientRule::Net(v4.into()), ClientRule::Net(Ipv6Net::from(Ipv6Addr::LOCALHOST).into())]
    }

    /// Whether the rule speaks of this address; an IPv4 address inside IPv6 counts as IPv4.
    #[must_use]
    pub fn admits(&self, address: IpAddr) -> bool {
        match self {
            ClientRule::Any => true,
            ClientRule::Net(net) => net.contains(&address.to_canonical()),
        }
    }
}

/// `IpNet`'s own parser takes no bare address, brackets or netmask, and accepts leading zeros in an IPv4 address.
impl FromStr for ClientRule {
    type Err = ();

    fn from_str(text: &str) -> Result<ClientRule, ()> {
        if text == "*" {
            return Ok(ClientRule::Any);
        }
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let address = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
        let address: IpAddr = address.parse().map_err(|_| ())?;
        let net = match bits {
            None => Ok(IpNet::from(address)),
            Some(bits) if bits.bytes().all(|b| b.is_ascii_digit()) => {
                IpNet::new(address, bits.parse().map_err(|_| ())?)
            }
            // A netmask such as `255.255.0.0`, which exports(5) allows.
            Some(mask) if address.is_ipv4() => {
                IpNet::with_netmask(address, IpAddr::V4(mask.parse().map_err(|_| ())?))
            }
            Some(_) => return Err(()),
        };
        // A mapped IPv4 network would match nobody, since clients' addresses are compared as IPv4.
        net.ok().filter(|_| address.to_canonical() == address).map(ClientRule::Net).ok_or(())
    }
}

impl fmt::Display for ClientRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ClientRule::Any => f.write_str("*"),
            ClientRule::Net(net) if net.prefix_len() == net.max_prefix_len() => write!(f, "{}", net.addr()),
            ClientRule::Net(net) => write!(f, "{net}"),
        }
    }
}

/// Which users of a client become the anonymous one.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Squash {
    /// None: clients are believed.
    None,
    /// The superuser.
    Root,
    /// All.
    All,
}

impl Squash {
    /// As the configuration writes them.
    pub const NAMES: [(&'static str, Squash); 3] =
        [("none", Squash::None), ("root", Squash::Root), ("all", Squash::All)];
}

/// What clients of an export may do.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ExportAccess {
    /// Read and write.
    ReadWrite,
    /// Read.
    ReadOnly,
}

impl ExportAccess {
    /// As the configuration writes them.
    pub const NAMES: [(&'static str, ExportAccess); 2] =
        [("rw", ExportAccess::ReadWrite), ("ro", ExportAccess::ReadOnly)];
}

/// From which ports clients may come.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum ClientPorts {
    /// All.
    Any,
    /// Those below 1,024, which only the superuser of the client's machine has.
    Privileged,
    /// From loopback, only privileged ports and sockets of root or of the daemon's user; from elsewhere, all.
    LocalPrivileged,
}

impl ClientPorts {
    /// As the configuration writes them.
    pub const NAMES: [(&'static str, ClientPorts); 3] = [
        ("any", ClientPorts::Any),
        ("privileged", ClientPorts::Privileged),
        ("local-privileged", ClientPorts::LocalPrivileged),
    ];
}

/// Who the squashed are, written `UID:GID`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Anonymous {
    /// User.
    pub uid: u32,
    /// Group; they are in no other.
    pub gid: u32,
}

impl Anonymous {
    /// nobody and nogroup.
    pub const NOBODY: Anonymous = Anonymous { uid: 65_534, gid: 65_534 };
}

impl FromStr for Anonymous {
    type Err = ();

    fn from_str(text: &str) -> Result<Anonymous, ()> {
        let number = |text: &str| {
            let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
            // The largest number means "nobody in particular" to system calls.
            text.parse().ok().filter(|number| digits && *number != u32::MAX).ok_or(())
        };
        let (uid, gid) = text.split_once(':').ok_or(())?;
        Ok(Anonymous { uid: number(uid)?, gid: number(gid)? })
    }
}

impl fmt::Display for Anonymous {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.uid, self.gid)
    }
}

/// The name of `value` in a list like [`Squash::NAMES`].
pub(crate) fn name_of<T: Copy + PartialEq>(names: &[(&'static str, T)], value: T) -> &'static str {
    names.iter().find(|(_, other)| *other == value).map_or("?", |(name, _)| name)
}

impl fmt::Display for Squash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(&Squash::NAMES, *self))
    }
}

impl fmt::Display for ExportAccess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(&ExportAccess::NAMES, *self))
    }
}

impl fmt::Display for ClientPorts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(name_of(&ClientPorts::NAMES, *self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admits(rule: &str, address: &str) -> bool {
        let rule: ClientRule = rule.parse().expect(rule);
        rule.admits(address.parse().expect(address))
    }

    #[test]
    fn rules_admit_whom_they_name_and_nobody_else() {
        assert!(admits("*", "8.8.8.8") && admits("*", "::1"));
        assert!(admits("10.1.0.0/16", "10.1.255.3") && !admits("10.1.0.0/16", "10.2.0.0"));
        assert!(admits("10.1.2.3", "10.1.2.3") && !admits("10.1.2.3", "10.1.2.2"));
        assert!(admits("10.1.2.3", "::ffff:10.1.2.3"));
        assert!(admits("0.0.0.0/0", "200.1.1.1") && !admits("0.0.0.0/0", "2001:db8::1"));
        assert!(admits("2001:db8::/32", "2001:db8:1::1") && !admits("2001:db8::/32", "2001:db9::1"));
        assert!(admits("::/0", "2001:db9::1"));
    }

    #[test]
    fn rules_are_printed_with_their_host_bits_and_a_prefix_length() {
        for (text, printed) in [
            ("10.1.2.3/255.255.0.0", "10.1.2.3/16"),
            ("10.1.2.3/0.0.0.0", "10.1.2.3/0"),
            ("10.1.2.3/032", "10.1.2.3"),
            ("[fe80::1]/10", "fe80::1/10"),
            ("[::1]", "::1"),
        ] {
            assert_eq!(text.parse::<ClientRule>().unwrap().to_string(), printed);
        }
        assert!(admits("10.1.2.3/16", "10.1.0.0") && !admits("::/0", "::ffff:10.1.2.3"));
    }

    #[test]
    fn what_is_no_rule_is_refused() {
        for text in [
            "",
            "localhost",
            "10.0.0.0/33",
            "10.0.0.0/",
            "10.0.0.0/+8",
            "::1/129",
            "1.2.3",
            "010.0.0.0/8",
            "10.0.0.0/255.0.255.0",
            "10.0.0.0/ffff::",
            "fe80::/255.0.0.0",
            "::ffff:1.2.3.4/96",
        ] {
            assert_eq!(text.parse::<ClientRule>(), Err(()), "{text}");
        }
    }

    #[test]
    fn who_the_squashed_are_is_two_numbers() {
        assert_eq!("7:8".parse(), Ok(Anonymous { uid: 7, gid: 8 }));
        assert_eq!(Anonymous::NOBODY.to_string().parse(), Ok(Anonymous::NOBODY));
        for text in ["", "7", "7:", ":8", "7:+8", "7:8:9", "root:root", "4294967295:0", "4294967296:0"] {
            assert_eq!(text.parse::<Anonymous>(), Err(()), "{text}");
        }
    }

    fn check(export: &Export, address: &str, origin: Origin) -> Result<(), Refusal> {
        export.check(&Peer { address: address.parse().unwrap(), origin })
    }

    #[test]
    fn high_ports_are_refused_where_only_the_superuser_may_come() {
        let mut export = Export::new("/p", "p");
        assert_eq!(check(&export, "127.0.0.1:1024", Origin::LocalUser(7)), Ok(()));
        export.ports = ClientPorts::Privileged;
        assert_eq!(check(&export, "127.0.0.1:1023", Origin::LocalPrivileged), Ok(()));
        assert_eq!(check(&export, "127.0.0.1:1024", Origin::LocalPrivileged), Err(Refusal::Port));
        assert_eq!(check(&export, "10.0.0.1:1", Origin::Remote), Err(Refusal::Address));
    }

    #[test]
    fn the_built_in_export_refuses_other_and_unknown_local_users() {
        let export = Export { clients: vec![ClientRule::Any], ..Export::default_filesystem() };
        assert_eq!(check(&export, "127.0.0.1:5000", Origin::LocalPrivileged), Ok(()));
        assert_eq!(check(&export, "127.0.0.1:5000", Origin::LocalUser(7)), Err(Refusal::LocalUser(7)));
        assert_eq!(check(&export, "[::1]:5000", Origin::LocalUnknown), Err(Refusal::LocalUnknown));
        assert_eq!(check(&export, "10.0.0.1:5000", Origin::Remote), Ok(()));
    }
}
