//! The computer account in Active Directory: its creation, the change of its password, and its deletion.
//!
//! Passwords are set through LDAP, because Windows Server 2025 refuses the Kerberos way to several Unix tools.

use crate::connection::{Connection, Entry, equals};
use crate::servers::{Servers, is_dns_name};
use crate::{Account, Error, Machine, Secret, Site};
use env::Random;
use ldap3::Mod;
use std::collections::HashSet;

const WORKSTATION_TRUST_ACCOUNT: u32 = 0x1000;
/// AES128 and AES256.
const ENCRYPTION_TYPES: &str = "24";
/// The well-known GUID of the default container of computers (MS-ADTS 6.1.1.4).
const COMPUTERS: &str = "AA312825768811D1ADED00C04FD8D5CD";
const ALIASES_MAX: usize = 32;

/// A domain user who may create or delete the account. It is not stored.
#[derive(Clone, Debug)]
pub struct Credentials {
    /// `name`, `name@domain`, `DOMAIN\name` or a distinguished name.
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
}

async fn connect(site: &Site, Credentials { user, password }: Credentials) -> Result<Connection, Error> {
    let dn = if user.contains(['@', '\\', '=']) { user } else { format!("{user}@{}", site.domain) };
    Servers::new(site, true)?.connect(&Account::Reader { dn, password }, None).await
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
    let attributes = ["userAccountControl", "msDS-KeyVersionNumber"];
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

/// Creates the computer account, or takes it over, with a new password.
#[env::boxed]
pub async fn join(
    site: &Site,
    credentials: Credentials,
    enrolment: Enrolment,
    random: &dyn Random,
) -> Result<Machine, Error> {
    let Enrolment { name, aliases, container, reuse } = enrolment;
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
    let connection = connect(site, credentials).await?;
    let (short_domain, domain_sid) = identify(&connection, site).await?;
    let (password, rotated) = (Secret::random(random), crate::unix_now());
    let mut machine =
        Machine { name, hosts, short_domain, domain_sid, passwords: Vec::new(), rotating: false, rotated };

    let one = |value: &str| HashSet::from([value.as_bytes().to_vec()]);
    let mut attributes = vec![
        (b"userAccountControl".to_vec(), one(&WORKSTATION_TRUST_ACCOUNT.to_string())),
        (b"dNSHostName".to_vec(), one(&machine.hosts[0])),
        (
            b"servicePrincipalName".to_vec(),
            machine.service_principals().into_iter().map(String::into_bytes).collect(),
        ),
        (b"msDS-SupportedEncryptionTypes".to_vec(), one(ENCRYPTION_TYPES)),
        (b"unicodePwd".to_vec(), unicode_password(&password)),
    ];
    let (name, mut ldap) = (&machine.name, connection.ldap.clone());
    if let Some(account) = find_account(&connection, site, name).await? {
        if account
            .number("userAccountControl")
            .is_none_or(|flags: u32| flags & WORKSTATION_TRUST_ACCOUNT == 0)
        {
            return Err(Error::Invalid(format!("{name} is a domain controller; choose another --name")));
        }
        if !reuse {
            return Err(Error::Invalid(format!(
                "the domain already has a computer {name}: choose another --name, or take it over with --reuse-account, \
                 which disconnects any machine that uses it"
            )));
        }
        let changes = attributes.into_iter().map(|(name, values)| Mod::Replace(name, values)).collect();
        connection.request(&format!("change {}", account.dn), ldap.modify(&account.dn, changes)).await?;
    } else {
        let container = match container {
            Some(container) => container,
            None => {
                let default = connection
                    .read(&format!("<WKGUID={COMPUTERS},{}>", naming_context(site)), &["cn"])
                    .await?;
                default.map_or_else(|| format!("CN=Computers,{}", naming_context(site)), |entry| entry.dn)
            }
        };
        attributes.push((b"objectClass".to_vec(), one("computer")));
        attributes.push((b"sAMAccountName".to_vec(), one(&format!("{name}$"))));
        let dn = format!("CN={name},{container}");
        connection.request(&format!("create {dn}"), ldap.add(&dn, attributes)).await?;
    }
    // The password must be stored now, whatever else fails. Every key is tried, so a wrong version does no harm.
    let kvno = key_version(&connection, site, name).await.ok().flatten().unwrap_or(1);
    machine.passwords.push((kvno, password));
    Ok(machine)
}

/// Deletes the computer account, if it exists.
#[env::boxed]
pub async fn delete_account(site: &Site, credentials: Credentials, machine: &Machine) -> Result<(), Error> {
    let connection = connect(site, credentials).await?;
    let Some(account) = find_account(&connection, site, &machine.name).await? else { return Ok(()) };
    connection.request(&format!("delete {}", account.dn), connection.ldap.clone().delete(&account.dn)).await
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
    let connection = servers.connect(&Account::Machine(machine.clone()), None).await?;
    let account = find_account(&connection, site, &machine.name).await?;
    let account =
        account.ok_or_else(|| Error::Refused("the machine account cannot read its own entry".to_owned()))?;
    let attribute = || b"unicodePwd".to_vec();
    let changes =
        vec![Mod::Delete(attribute(), unicode_password(old)), Mod::Add(attribute(), unicode_password(new))];
    let mut ldap = connection.ldap.clone();
    let changed =
        connection.request("change the machine account's password", ldap.modify(&account.dn, changes)).await;
    // Another node, or an attempt whose reply was lost, may have been first. The bind decides.
    let bound = connection.bind(&format!("{}$@{}", machine.name, site.domain), new).await;
    bound.map_err(|error| changed.err().unwrap_or(error))?;
    Ok((key_version(&connection, site, &machine.name).await?.unwrap_or(*kvno), new.clone()))
}
