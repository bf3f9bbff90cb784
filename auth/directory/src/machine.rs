//! The computer account in Active Directory: its creation, the change of its password, and its deletion.
//!
//! Passwords are set through LDAP, because Windows Server 2025 refuses the Kerberos way to several Unix tools.

use crate::connection::{Connection, Entry, equals, is_below};
use crate::dns_records::DnsName;
use crate::servers::{Servers, is_dns_name};
use crate::{Account, Error, Machine, Secret, Site};
use env::Random;
use ldap3::Mod;
use std::collections::HashSet;
use std::net::IpAddr;

const WORKSTATION_TRUST_ACCOUNT: u32 = 0x1000;
const DISABLED: u32 = 2;
/// No password required, only DES, and no pre-authentication.
const WEAKENING_FLAGS: u32 = 0x20 | 0x20_0000 | 0x40_0000;
const READ_ONLY_CONTROLLER: u32 = 0x400_0000;
/// AES128 and AES256.
const AES: u32 = 24;
/// DES and RC4. The attribute also holds options, such as that for SID compression.
const WEAK_CIPHERS: u32 = 7;
const FLAGS: &str = "userAccountControl";
const HOST: &str = "dNSHostName";
const PRINCIPALS: &str = "servicePrincipalName";
const ENCRYPTION_TYPES: &str = "msDS-SupportedEncryptionTypes";
const PASSWORD: &str = "unicodePwd";
/// The well-known GUID of the default container of computers (MS-ADTS 6.1.1.4).
const COMPUTERS: &str = "AA312825768811D1ADED00C04FD8D5CD";
const ALIASES_MAX: usize = 32;

/// A domain user who may create or delete the account. It is not stored.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// `name`, `name@domain`, `DOMAIN\name`, or with TLS a distinguished name.
    pub user: String,
    /// The user's password.
    pub password: Secret,
}

/// The computer account to create.
#[derive(Clone, Debug)]
pub struct Enrolment {
    /// Its NetBIOS name.
    pub name: String,
    /// Further DNS names of the server.
    pub aliases: Vec<String>,
    /// The distinguished name of its container, if not the domain's default.
    pub container: Option<String>,
    /// Whether an existing account of this name is taken over.
    pub reuse: bool,
    /// The account as an earlier join left it. Only its service principals are ever removed.
    pub earlier: Option<Machine>,
    /// The addresses for its name in DNS; `None` for the one from which this node reaches the controller.
    pub addresses: Option<Vec<IpAddr>>,
}

type Change = Mod<Vec<u8>>;

async fn connect(
    servers: &Servers,
    Credentials { user, password }: Credentials,
) -> Result<Connection, Error> {
    servers.connect_writable(&Account::Reader { dn: user, password }).await
}

fn one(value: impl ToString) -> HashSet<Vec<u8>> {
    HashSet::from([value.to_string().into_bytes()])
}

async fn modify(connection: &Connection, dn: &str, what: &str, changes: Vec<Change>) -> Result<(), Error> {
    connection.request(&format!("set the {what} of {dn}"), connection.ldap.clone().modify(dn, changes)).await
}

/// The entry that holds the whole domain, whatever part of it users are searched in.
fn naming_context(site: &Site) -> String {
    Site::base_of(&site.domain)
}

impl Site {
    /// `dc=corp,dc=test` for `corp.test`.
    #[must_use]
    pub fn base_of(domain: &str) -> String {
        format!("dc={}", domain.replace('.', ",dc="))
    }
}

async fn find_account(connection: &Connection, site: &Site, name: &str) -> Result<Option<Entry>, Error> {
    let filter = format!("(&(objectClass=computer){})", equals("sAMAccountName", &format!("{name}$")));
    let attributes = [FLAGS, HOST, PRINCIPALS, ENCRYPTION_TYPES, "msDS-KeyVersionNumber"];
    Ok(connection.search(&naming_context(site), &filter, &attributes).await?.pop())
}

async fn key_version(connection: &Connection, site: &Site, name: &str) -> Result<Option<u32>, Error> {
    Ok(find_account(connection, site, name)
        .await?
        .and_then(|account| account.number("msDS-KeyVersionNumber")))
}

/// A value of unicodePwd (MS-ADTS 3.1.1.3.1.5.1).
fn unicode_password(Secret(password): &Secret) -> HashSet<Vec<u8>> {
    HashSet::from([format!("\"{password}\"").encode_utf16().flat_map(u16::to_le_bytes).collect()])
}

/// The NetBIOS name and the SID of the domain.
async fn identify(connection: &Connection, site: &Site) -> Result<(String, [u32; 3]), Error> {
    let context = naming_context(site);
    let unfit = || {
        Error::Invalid(format!(
            "{} is no Active Directory domain controller of {}",
            connection.url, site.domain
        ))
    };
    let root = connection
        .read("", &["defaultNamingContext", "configurationNamingContext"])
        .await?
        .unwrap_or_default();
    let is_ours = root.text("defaultNamingContext").is_some_and(|own| own.eq_ignore_ascii_case(&context));
    let configuration = root.text("configurationNamingContext").filter(|_| is_ours).ok_or_else(unfit)?;
    let (partitions, filter) = (format!("CN=Partitions,{configuration}"), equals("nCName", &context));
    let partition =
        connection.search(&partitions, &filter, &["nETBIOSName"]).await?.pop().unwrap_or_default();
    let domain = connection.read(&context, &["objectSid"]).await?.unwrap_or_default();
    let sid = domain.sids("objectSid").next().ok_or_else(unfit)?;
    let (Some(name), &[21, a, b, c]) = (partition.text("nETBIOSName"), &*sid.parts) else {
        return Err(unfit());
    };
    Ok((name.to_uppercase(), [a, b, c]))
}

/// Fails unless the domain has this entry.
async fn require(connection: &Connection, site: &Site, what: &str, dn: &str) -> Result<(), Error> {
    if is_below(dn, &naming_context(site)) && connection.read(dn, &["objectClass"]).await?.is_some() {
        return Ok(());
    }
    Err(Error::Invalid(format!("the {what} {dn:?} does not exist in {} or may not be read", site.domain)))
}

/// Creates the account with only the attributes that delegates and the machine account quota allow.
async fn create(
    connection: &Connection,
    site: &Site,
    container: Option<String>,
    machine: &Machine,
    password: &Secret,
) -> Result<(), Error> {
    let container = match container {
        Some(container) => container,
        None => {
            let default =
                connection.read(&format!("<WKGUID={COMPUTERS},{}>", naming_context(site)), &["cn"]).await?;
            default.map_or_else(|| format!("CN=Computers,{}", naming_context(site)), |entry| entry.dn)
        }
    };
    let attributes: Vec<(Vec<u8>, HashSet<Vec<u8>>)> = vec![
        ("objectClass".into(), one("computer")),
        ("sAMAccountName".into(), one(format!("{}$", machine.name))),
        (FLAGS.into(), one(WORKSTATION_TRUST_ACCOUNT)),
        (HOST.into(), one(&machine.hosts[0])),
        (PRINCIPALS.into(), machine.service_principals().into_iter().map(String::into_bytes).collect()),
        (PASSWORD.into(), unicode_password(password)),
    ];
    let dn = format!("CN={},{container}", machine.name);
    connection.request(&format!("create {dn}"), connection.ldap.clone().add(&dn, attributes)).await
}

/// The computer's service principals that its entry lacks.
fn missing_principals(account: &Entry, machine: &Machine) -> HashSet<Vec<u8>> {
    let mut wanted = machine.service_principals();
    wanted.retain(|name| !account.texts(PRINCIPALS).any(|present| present.eq_ignore_ascii_case(name)));
    wanted.into_iter().map(String::into_bytes).collect()
}

/// Sets the password of an existing account, in one request with what the computer may not set itself.
async fn take_over(
    connection: &Connection,
    account: &Entry,
    machine: &Machine,
    password: &Secret,
) -> Result<(), Error> {
    let mut changes: Vec<Change> = vec![Mod::Replace(PASSWORD.into(), unicode_password(password))];
    if let Some(flags) = account.number::<u32>(FLAGS).filter(|flags| flags & DISABLED != 0) {
        changes.push(Mod::Replace(FLAGS.into(), one(flags & !DISABLED)));
    }
    let without_aliases = Machine { hosts: machine.hosts[..1].to_vec(), ..machine.clone() };
    let of_aliases = &missing_principals(account, machine) - &missing_principals(account, &without_aliases);
    let what =
        if of_aliases.is_empty() { "password" } else { "password and the aliases' service principals" };
    if !of_aliases.is_empty() {
        changes.push(Mod::Add(PRINCIPALS.into(), of_aliases));
    }
    modify(connection, &account.dn, what, changes).await
}

/// What the entry still lacks, by attribute. The flags, host name and service principals of others stay.
fn amendments(account: &Entry, machine: &Machine, earlier: Option<&Machine>) -> Vec<(&'static str, Change)> {
    let mut changes: Vec<(&'static str, Change)> = Vec::new();
    if let Some(flags) = account.number::<u32>(FLAGS).filter(|flags| flags & WEAKENING_FLAGS != 0) {
        changes.push((FLAGS, Mod::Replace(FLAGS.into(), one(flags & !WEAKENING_FLAGS))));
    }
    let types = account.number::<u32>(ENCRYPTION_TYPES).unwrap_or(0);
    if types & AES == 0 {
        changes.push((
            ENCRYPTION_TYPES,
            Mod::Replace(ENCRYPTION_TYPES.into(), one((types & !WEAK_CIPHERS) | AES)),
        ));
    }
    if account.text(HOST).is_none() {
        changes.push((HOST, Mod::Replace(HOST.into(), one(&machine.hosts[0]))));
    }
    let missing = missing_principals(account, machine);
    if !missing.is_empty() {
        changes.push((PRINCIPALS, Mod::Add(PRINCIPALS.into(), missing)));
    }
    let (wanted, mut dropped) =
        (machine.service_principals(), earlier.map(Machine::service_principals).unwrap_or_default());
    dropped.retain(|name| {
        !wanted.contains(name) && account.texts(PRINCIPALS).any(|present| present == name.as_str())
    });
    if !dropped.is_empty() {
        changes.push((
            PRINCIPALS,
            Mod::Delete(PRINCIPALS.into(), dropped.into_iter().map(String::into_bytes).collect()),
        ));
    }
    changes
}

/// Gives the computer's name its addresses, unless it has some: those may be an administrator's.
async fn register_new(
    own: &Connection,
    site: &Site,
    machine: &Machine,
    addresses: &[IpAddr],
) -> Result<(), Error> {
    let name = DnsName::find(own, site, machine).await?;
    if !name.is_in_use() {
        return name.set(addresses).await;
    }
    match addresses.iter().find(|address| !name.has(**address)) {
        Some(address) => Err(Error::Refused(format!(
            "it has records, but none for {address}; `plexus directory register` replaces them"
        ))),
        None => Ok(()),
    }
}

/// Replaces the addresses of the computer's name in DNS, and returns them. See [`Enrolment::addresses`].
#[env::boxed]
pub async fn register(
    site: &Site,
    machine: &Machine,
    addresses: Option<Vec<IpAddr>>,
) -> Result<Vec<IpAddr>, Error> {
    let own = Servers::new(site, true)?.connect_writable(&Account::Machine(machine.clone())).await?;
    let addresses = addresses.unwrap_or_else(|| vec![own.local_address]);
    DnsName::find(&own, site, machine).await?.set(&addresses).await?;
    Ok(addresses)
}

/// Creates the computer account, or takes it over, with a new password. Returns it with warnings.
#[env::boxed]
pub async fn join(
    site: &Site,
    credentials: Credentials,
    enrolment: Enrolment,
    random: &dyn Random,
) -> Result<(Machine, Vec<String>), Error> {
    let Enrolment { name, aliases, container, reuse, earlier, addresses } = enrolment;
    if name.len() > 15 || name.contains('.') || !is_dns_name(&name) {
        return Err(Error::Invalid("a computer's name has 1 to 15 letters, digits and hyphens".to_owned()));
    }
    if aliases.len() > ALIASES_MAX || !aliases.iter().all(|alias| is_dns_name(alias)) {
        return Err(Error::Invalid(format!("give at most {ALIASES_MAX} aliases, each a DNS name")));
    }
    let (name, mut hosts) =
        (name.to_ascii_uppercase(), vec![format!("{}.{}", name.to_ascii_lowercase(), site.domain)]);
    for alias in aliases.iter().map(|alias| alias.to_ascii_lowercase()) {
        if !hosts.contains(&alias) && !alias.eq_ignore_ascii_case(&name) {
            hosts.push(alias);
        }
    }
    let servers = Servers::new(site, true)?;
    let connection = connect(&servers, credentials).await?;
    let (short_domain, domain_sid) = identify(&connection, site).await?;
    require(&connection, site, "search base", &site.base).await?;
    if let Some(container) = &container {
        require(&connection, site, "container", container).await?;
    }
    let (password, rotated) = (Secret::random(random), crate::unix_now());
    let mut machine =
        Machine { name, hosts, short_domain, domain_sid, passwords: Vec::new(), rotating: false, rotated };

    let name = machine.name.clone();
    if let Some(account) = find_account(&connection, site, &name).await? {
        let kind =
            account.number::<u32>(FLAGS).unwrap_or(0) & (WORKSTATION_TRUST_ACCOUNT | READ_ONLY_CONTROLLER);
        if kind != WORKSTATION_TRUST_ACCOUNT {
            return Err(Error::Invalid(format!("{name} is a domain controller; choose another --name")));
        }
        if !reuse {
            return Err(Error::Invalid(format!(
                "the domain already has a computer {name}: choose another --name, or take it over with --reuse-account, \
                 which disconnects any machine that uses it"
            )));
        }
        take_over(&connection, &account, &machine, &password).await?;
    } else {
        create(&connection, site, container, &machine, &password).await?;
    }

    // The password must be stored now, so every later failure is a warning. Every key is tried, so a wrong version
    // does no harm.
    let kvno = key_version(&connection, site, &name).await.ok().flatten().unwrap_or(1);
    machine.passwords.push((kvno, password));
    let mut warnings = Vec::new();
    let complete = async {
        let own = servers.connect_to(&connection.server, &Account::Machine(machine.clone())).await;
        let account = find_account(&connection, site, &name).await?.unwrap_or_default();
        for (attribute, change) in amendments(&account, &machine, earlier.as_ref()) {
            let mut changed = modify(&connection, &account.dn, attribute, vec![change.clone()]).await;
            // The computer may write some attributes that a delegate may not.
            if let (true, Ok(own)) = (changed.is_err(), &own) {
                changed = modify(own, &account.dn, attribute, vec![change]).await;
            }
            warnings.extend(changed.err().map(|error| error.to_string()));
        }
        let (own, addresses) = (own?, addresses.unwrap_or_else(|| vec![connection.local_address]));
        if addresses.is_empty() {
            return Ok(());
        }
        let registered = register_new(&own, site, &machine, &addresses).await;
        registered.map_err(|error| error.within(&format!("{} was not registered in DNS", machine.hosts[0])))
    };
    let completed: Result<(), Error> = complete.await;
    warnings.extend(completed.err().map(|error| error.to_string()));
    Ok((machine, warnings))
}

/// Deletes the computer account, if it exists, and the addresses that it has registered.
#[env::boxed]
pub async fn delete_account(site: &Site, credentials: Credentials, machine: &Machine) -> Result<(), Error> {
    let servers = Servers::new(site, true)?;
    let connection = connect(&servers, credentials).await?;
    let Some(account) = find_account(&connection, site, &machine.name).await? else { return Ok(()) };
    // A bind outlives its account, so a refused deletion leaves the addresses too.
    let own = servers.connect_to(&connection.server, &Account::Machine(machine.clone())).await;
    connection
        .request(&format!("delete {}", account.dn), connection.ldap.clone().delete(&account.dn))
        .await?;
    let unregister = async { DnsName::find(&own?, site, machine).await?.set(&[]).await };
    if let Err(error) = unregister.await {
        tracing::warn!("the addresses of {} stay in DNS: {error}", machine.name);
    }
    Ok(())
}

/// Makes the newest password the domain's, unless it is already, and returns it with its key version.
pub(crate) async fn send_password(
    servers: &Servers,
    site: &Site,
    machine: &Machine,
) -> Result<(u32, Secret), Error> {
    let [(kvno, new), (_, old), ..] = &machine.passwords[..] else {
        return Err(Error::Invalid("no change of the machine account's password has begun".to_owned()));
    };
    let connection = servers.connect_writable(&Account::Machine(machine.clone())).await?;
    let account = find_account(&connection, site, &machine.name).await?;
    let account =
        account.ok_or_else(|| Error::Refused("the machine account cannot read its own entry".to_owned()))?;
    let attribute = || PASSWORD.as_bytes().to_vec();
    let changes =
        vec![Mod::Delete(attribute(), unicode_password(old)), Mod::Add(attribute(), unicode_password(new))];
    let mut ldap = connection.ldap.clone();
    let changed =
        connection.request("change the machine account's password", ldap.modify(&account.dn, changes)).await;
    // Another node, or an attempt whose reply was lost, may have been first. The bind decides.
    let renewed = Account::Machine(Machine { passwords: vec![(*kvno, new.clone())], ..machine.clone() });
    let bound = servers.connect_to(&connection.server, &renewed).await;
    bound.map_err(|error| changed.err().unwrap_or(error))?;
    Ok((key_version(&connection, site, &machine.name).await?.unwrap_or(*kvno), new.clone()))
}
