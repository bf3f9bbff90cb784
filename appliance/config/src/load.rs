//! From a file and the command line to a valid configuration, or to one line that says what is wrong.

use crate::export_option::EXPORT_OPTIONS;
use crate::fits::{LIST_MAX, is_signable_region};
use crate::option::{FORMER_NAMES, OPTIONS, OptionSpec, current_name};
use crate::value::Value;
use crate::{Config, Protection, SmbListen, expand_home};
use serve::Export;
use std::collections::BTreeMap;
use std::io::Read;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// A configuration file of more bytes than this is refused.
pub(crate) const FILE_BYTES_MAX: u64 = 1 << 20;
pub(crate) const EXPORTS_MAX: usize = 4096;

/// The table whose options apply only where the cluster has no setting.
const DEFAULTS: &str = "defaults";

/// Appliances before release 0.8 were installed with these lines. Unless they were edited they count as defaults,
/// because an upgrade keeps the file for a rollback, and the administrator may have no shell.
const FORMER_APPLIANCE_DEFAULTS: &str = r#"

nfs.listen = "0.0.0.0:2049"
smb.listen = "0.0.0.0:445"
s3.listen = "0.0.0.0:9000"
s3.tls_listen = "0.0.0.0:9443"
admin.tls_listen = "0.0.0.0:443"

# Not encrypted: keep it on loopback.
"#;

/// What is wrong, where, and what fits: one line. The daemon ends with status 2.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct ConfigError {
    /// `file:line` or the flag.
    pub place: String,
    /// What is wrong and what fits.
    pub problem: String,
}

/// What the command line says: pairs of a flag of [`OptionSpec::flag`] (without dashes) and its text.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Overrides(pub Vec<(&'static str, String)>);

fn read_file(path: &Path) -> Result<String, ConfigError> {
    let failed = |problem: String| ConfigError { place: path.display().to_string(), problem };
    let expanded = expand_home(path).unwrap_or_else(|| path.to_owned());
    let file = std::fs::File::open(expanded).map_err(|err| failed(format!("cannot be read: {err}")))?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX + 1)
        .read_to_end(&mut bytes)
        .map_err(|err| failed(format!("cannot be read: {err}")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(failed("is over 1 MiB, too large for a configuration".to_owned()));
    }
    String::from_utf8(bytes).map_err(|err| {
        let line = line_at(err.as_bytes(), err.utf8_error().valid_up_to());
        failed(format!("cannot be read: line {line} is not UTF-8; save the file as UTF-8"))
    })
}

/// The keys of the options that the file or the command line sets, even to their defaults. They override the
/// settings of the cluster. The table `defaults` does not count.
#[must_use]
pub fn given_options(file: Option<&Path>, overrides: &Overrides) -> Vec<&'static str> {
    let text = file.and_then(|file| read_file(file).ok()).unwrap_or_default();
    let source = Source { name: "", text: &text };
    let table = source.table().ok();
    let in_file = table.as_ref().and_then(|table| source.options(table.get_ref()).ok()).unwrap_or_default();
    let shipped =
        text.find(FORMER_APPLIANCE_DEFAULTS).map_or(0..0, |at| at..at + FORMER_APPLIANCE_DEFAULTS.len());
    let is_given = |spec: &&OptionSpec<Config>| {
        in_file.iter().any(|(key, _, span)| *key == spec.key && !shipped.contains(&span.start))
            || overrides.0.iter().any(|(flag, _)| spec.flag == Some(flag))
    };
    OPTIONS.iter().filter(is_given).map(|spec| spec.key).collect()
}

impl Config {
    /// The defaults, then the file, then the command line.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn load(file: Option<&Path>, overrides: &Overrides) -> Result<Config, ConfigError> {
        let Some(path) = file else { return Config::from_text("", "", overrides) };
        Config::from_text(&path.display().to_string(), &read_file(path)?, overrides)
    }

    /// As [`Config::load`], with the text of a file that is called `name` in errors.
    ///
    /// # Errors
    /// The first thing that is wrong.
    pub fn from_text(name: &str, text: &str, overrides: &Overrides) -> Result<Config, ConfigError> {
        let source = Source { name, text };
        let table = source.table()?;
        let mut config = Config::default();
        let mut given = Lines::default();
        let mut place_of_scheme = name.to_owned();
        for (key, value, span) in
            source.defaults(table.get_ref())?.into_iter().chain(source.options(table.get_ref())?)
        {
            let spec = source.spec_of(OPTIONS, &key, span.clone())?;
            source.read(&mut config, spec, value, span.clone())?;
            given.0.insert(spec.key, line_at(text.as_bytes(), span.start));
            if spec.key == "protection" || spec.key == "drives" {
                place_of_scheme = source.place(Some(span));
            }
        }
        if let Some(exports) = table.get_ref().get("export") {
            config.exports = with_default(source.exports(exports.get_ref(), exports.span())?);
        }
        let s3 = table.get_ref().get("s3").and_then(|s3| s3.get_ref().as_table());
        if let Some(webhooks) = s3.and_then(|s3| s3.get("webhook")) {
            config.s3_webhooks = source.webhooks(webhooks.get_ref(), webhooks.span())?;
        }
        for (flag, text) in &overrides.0 {
            let place = format!("--{flag}");
            let spec = OPTIONS.iter().find(|spec| spec.flag == Some(flag));
            let spec = spec.ok_or_else(|| ConfigError {
                place: place.clone(),
                problem: "there is no such option".to_owned(),
            })?;
            read_into(&mut config, spec, &Value::Flag(text.clone()), &place)?;
            if spec.key == "protection" || spec.key == "drives" {
                place_of_scheme = place;
            }
        }
        if given.0.contains_key("nfs.lease") && !given.0.contains_key("nfs.grace") {
            config.nfs_grace = config.nfs_lease;
        }
        config.check(&source, &given, &place_of_scheme)?;
        Ok(config)
    }

    /// Checks that there are enough drives for the protection.
    ///
    /// # Errors
    /// If not; `place_of_scheme` says where the options were given.
    pub fn check_protection(&self, place_of_scheme: &str) -> Result<(), ConfigError> {
        if self.protection.domains_min() > self.drives {
            let fits: Vec<String> =
                Protection::fitting(self.drives).iter().map(ToString::to_string).collect();
            return Err(ConfigError {
                place: place_of_scheme.to_owned(),
                problem: format!(
                    "protection {} needs {} drives, and `drives` is {}; with {} fit at most: {}",
                    self.protection,
                    self.protection.domains_min(),
                    self.drives,
                    self.drives,
                    fits.join(", "),
                ),
            });
        }
        Ok(())
    }

    /// The options that name a listen address, with their values.
    pub(crate) fn listeners(&self) -> [(&'static str, Option<SocketAddr>); 8] {
        [
            ("smb.listen", self.smb_listen.address().filter(|_| self.smb_listen != SmbListen::Default)),
            ("s3.listen", self.s3_listen),
            ("s3.tls_listen", self.s3_tls_listen),
            ("nfs.listen", self.nfs_listen),
            ("admin.listen", Some(self.admin_listen)),
            ("admin.tls_listen", self.admin_tls_listen),
            ("cluster.listen", self.cluster_listen),
            ("cluster.second_listen", self.cluster_second_listen),
        ]
    }

    /// What no option can say alone.
    fn check(&self, source: &Source<'_>, lines: &Lines, place_of_scheme: &str) -> Result<(), ConfigError> {
        // An existing data directory has its own drives and protection.
        if !self.data.join("cluster").exists() {
            self.check_protection(place_of_scheme)?;
        }
        let conflict = |keys: &[&str], problem: String| Err(source.error(None, problem + &lines.of(keys)));
        if self.nfs_grace < self.nfs_lease {
            let (grace, lease) = (self.nfs_grace.as_secs(), self.nfs_lease.as_secs());
            let problem = format!(
                "`nfs.grace` is {grace} and must not be less than `nfs.lease`, which is {lease} (seconds)"
            );
            return conflict(&["nfs.lease", "nfs.grace"], problem);
        }
        if self.s3_tls_certificate.is_some() != self.s3_tls_key.is_some() {
            let problem = "`s3.tls_certificate` and `s3.tls_key` must be given together";
            return conflict(&["s3.tls_certificate", "s3.tls_key"], problem.to_owned());
        }
        if self.admin_tls_certificate.is_some() != self.admin_tls_key.is_some() {
            let problem = "`admin.tls_certificate` and `admin.tls_key` must be given together";
            return conflict(&["admin.tls_certificate", "admin.tls_key"], problem.to_owned());
        }
        if self.s3_listen.or(self.s3_tls_listen).is_some() && !is_signable_region(&self.s3_region) {
            let problem = format!(
                "`s3.region` is {:?}, but clients can sign only for lower-case letters, digits and \"-\"",
                self.s3_region
            );
            return conflict(&["s3.region"], problem);
        }
        let listeners = self.listeners();
        for (at, &(key, address)) in listeners.iter().enumerate() {
            let Some(address) = address.filter(|address| address.port() != 0) else { continue };
            if let Some(&(other, _)) = listeners[at + 1..].iter().find(|(_, other)| *other == Some(address)) {
                return conflict(
                    &[key, other],
                    format!("`{key}` and `{other}` are both {address}; they must differ"),
                );
            }
        }
        Ok(())
    }
}

/// The line of each option that the file gives.
#[derive(Default)]
struct Lines(BTreeMap<&'static str, usize>);

impl Lines {
    /// The end of a message about these options.
    fn of(&self, keys: &[&str]) -> String {
        keys.iter()
            .filter_map(|key| self.0.get(*key).map(|line| format!("; `{key}` is in line {line}")))
            .collect::<Vec<_>>()
            .concat()
    }
}

/// The number of the line that holds the byte at `offset`.
fn line_at(text: &[u8], offset: usize) -> usize {
    text.iter().take(offset).filter(|byte| **byte == b'\n').count() + 1
}

/// The filesystem `default` is exported to this machine unless something else is said of its path.
fn with_default(mut exports: Vec<Export>) -> Vec<Export> {
    let default = Export::default_filesystem();
    if !exports.iter().any(|export| export.path == default.path) {
        exports.insert(0, default);
    }
    exports
}

pub(crate) fn read_into<T: Clone>(
    target: &mut T,
    spec: &OptionSpec<T>,
    value: &Value,
    place: &str,
) -> Result<(), ConfigError> {
    (spec.read)(target, value).ok_or_else(|| {
        let unit = match spec.unit {
            "" => String::new(),
            "seconds" => " (seconds), or as long with a unit: s, m, h, d or w".to_owned(),
            unit => format!(" ({unit})"),
        };
        let mut problem = format!("`{}` is {value}, but must be {}{unit}", spec.key, spec.fits);
        if let Some((index, entry)) = refused_entry(target, spec, value) {
            problem += &format!("; entry {}, {}, does not fit", index + 1, Value::Text(entry.to_owned()));
        } else if matches!(value, Value::List(entries) if entries.len() > LIST_MAX) {
            problem += &format!("; a list has at most {LIST_MAX} entries");
        }
        ConfigError { place: place.to_owned(), problem }
    })
}

/// The first entry of a list that the option refuses on its own, with its index.
fn refused_entry<'v, T: Clone>(
    target: &T,
    spec: &OptionSpec<T>,
    value: &'v Value,
) -> Option<(usize, &'v str)> {
    let Value::List(entries) = value else { return None };
    let mut scratch = target.clone();
    (spec.read)(&mut scratch, &Value::List(Vec::new()))?;
    let index = entries
        .iter()
        .position(|entry| (spec.read)(&mut scratch, &Value::List(vec![entry.clone()])).is_none())?;
    Some((index, entries[index].as_str()))
}

/// A list of tables, each with options of its own.
pub(crate) struct Entries<T: 'static> {
    /// Its name in the file; of more than one of them, an `s` follows.
    pub(crate) name: &'static str,
    pub(crate) most: usize,
    pub(crate) options: &'static [OptionSpec<T>],
    /// One of which nothing is said yet.
    pub(crate) begun: fn() -> T,
    /// Options that must be given, and whether they are.
    pub(crate) given: fn(&T) -> [(&'static str, bool); 2],
    /// What is wrong with two that may not both be there.
    pub(crate) same: fn(&T, &T) -> Option<String>,
}

/// An option's full key, its value, and where the key stands.
type Written<'t, 'a> = (String, &'t DeValue<'a>, Range<usize>);

/// A file's name and text, for places.
pub(crate) struct Source<'a> {
    pub(crate) name: &'a str,
    pub(crate) text: &'a str,
}

impl<'a> Source<'a> {
    pub(crate) fn table(&self) -> Result<Spanned<DeTable<'a>>, ConfigError> {
        DeTable::parse(self.text).map_err(|err| {
            let message: String = err.message().split_whitespace().collect::<Vec<_>>().join(" ");
            let line = err
                .span()
                .and_then(|span| self.text.lines().nth(line_at(self.text.as_bytes(), span.start) - 1));
            // Text that was pasted from a web page or a word processor looks right and is not.
            let pasted =
                line.and_then(|line| line.chars().find(|c| "\u{a0}\u{200b}\u{feff}‘’“”„".contains(*c)));
            let hint = pasted.map_or_else(String::new, |c| {
                format!("; the line has U+{:04X}: use plain spaces and quotes", u32::from(c))
            });
            self.error(err.span(), format!("invalid TOML: {message}{hint}"))
        })
    }

    pub(crate) fn place(&self, span: Option<Range<usize>>) -> String {
        match (span, self.name) {
            (_, "") => "configuration".to_owned(),
            (None, name) => name.to_owned(),
            (Some(span), name) => format!("{name}:{}", line_at(self.text.as_bytes(), span.start)),
        }
    }

    pub(crate) fn error(&self, span: Option<Range<usize>>, problem: String) -> ConfigError {
        ConfigError { place: self.place(span), problem }
    }

    /// Reads one option. An error has the line of the list entry that does not fit, else that of the key.
    fn read<T: Clone>(
        &self,
        target: &mut T,
        spec: &OptionSpec<T>,
        written: &DeValue<'_>,
        key: Range<usize>,
    ) -> Result<(), ConfigError> {
        let value = value_of(written);
        read_into(target, spec, &value, "").map_err(|error| {
            let entry = match written {
                DeValue::Array(entries) => match refused_entry(target, spec, &value) {
                    Some((index, _)) => entries.get(index),
                    None => entries.iter().find(|entry| entry.get_ref().as_str().is_none()),
                },
                _ => None,
            };
            self.error(Some(entry.map_or(key, Spanned::span)), error.problem)
        })
    }

    /// All keys of the file but `export` and `s3.webhook`, with the table before the dot, in the order of the file.
    fn options<'t>(&self, table: &'t DeTable<'a>) -> Result<Vec<Written<'t, 'a>>, ConfigError> {
        let mut found: Vec<Written<'t, 'a>> = Vec::new();
        for (key, value) in table {
            if key.get_ref() == "export" || key.get_ref() == DEFAULTS {
                continue;
            }
            match value.get_ref() {
                DeValue::Table(inner) => {
                    let group = format!("{}.", key.get_ref());
                    let mut names =
                        OPTIONS.iter().map(|spec| spec.key).chain(FORMER_NAMES.map(|(former, _)| former));
                    if !names.any(|name| name.starts_with(&group)) {
                        return Err(self.unknown(OPTIONS, key.get_ref(), key.span()));
                    }
                    for (inner_key, inner_value) in inner {
                        if group == "s3." && inner_key.get_ref() == "webhook" {
                            continue;
                        }
                        let name = format!("{group}{}", inner_key.get_ref());
                        found.push((name, inner_value.get_ref(), inner_key.span()));
                    }
                }
                other => found.push((key.get_ref().to_string(), other, key.span())),
            }
        }
        found.sort_by_key(|(_, _, span)| span.start);
        for (former, current) in FORMER_NAMES {
            if let Some((.., span)) = found.iter().find(|(name, ..)| name == former)
                && found.iter().any(|(name, ..)| name == current)
            {
                let problem = format!("`{former}` is the former name of `{current}`; give only one of them");
                return Err(self.error(Some(span.clone()), problem));
            }
        }
        Ok(found
            .into_iter()
            .map(|(name, value, span)| (current_name(&name).to_owned(), value, span))
            .collect())
    }

    /// The options in the table `defaults`, which must all be settings.
    fn defaults<'t>(&self, table: &'t DeTable<'a>) -> Result<Vec<Written<'t, 'a>>, ConfigError> {
        let Some(value) = table.get(DEFAULTS) else { return Ok(Vec::new()) };
        let has_lists = |inner: &DeTable<'a>| {
            let s3 = inner.get("s3").and_then(|s3| s3.get_ref().as_table());
            inner.get("export").or(inner.get(DEFAULTS)).or(s3.and_then(|s3| s3.get("webhook"))).is_some()
        };
        let found = match value.get_ref() {
            DeValue::Table(inner) if !has_lists(inner) => self.options(inner)?,
            _ => {
                return Err(
                    self.error(Some(value.span()), "`defaults` must be a table of settings".to_owned())
                );
            }
        };
        for (name, _, span) in &found {
            crate::setting::find(name)
                .map_err(|why| self.error(Some(span.clone()), format!("in `defaults`: {why}")))?;
        }
        Ok(found)
    }

    pub(crate) fn spec_of<T>(
        &self,
        specs: &'static [OptionSpec<T>],
        key: &str,
        span: Range<usize>,
    ) -> Result<&'static OptionSpec<T>, ConfigError> {
        specs.iter().find(|spec| spec.key == key).ok_or_else(|| self.unknown(specs, key, span))
    }

    fn unknown<T>(&self, specs: &[OptionSpec<T>], key: &str, span: Range<usize>) -> ConfigError {
        let group = key.split_once('.').map_or("", |(group, _)| group);
        let all: Vec<&str> = specs.iter().map(|spec| spec.key).collect();
        let near: Vec<&str> = all
            .iter()
            .copied()
            .filter(|name| !group.is_empty() && name.split_once('.').is_some_and(|(of, _)| of == group))
            .collect();
        let names = if near.is_empty() { all } else { near };
        self.error(
            Some(span),
            format!("there is no option `{}`; there are {}", key.escape_debug(), names.join(", ")),
        )
    }

    pub(crate) fn exports(
        &self,
        value: &DeValue<'_>,
        span: Range<usize>,
    ) -> Result<Vec<Export>, ConfigError> {
        let list = Entries {
            name: "export",
            most: EXPORTS_MAX,
            options: EXPORT_OPTIONS,
            begun: || Export::new("", ""),
            given: |export| {
                [("path", !export.path.is_empty()), ("filesystem", !export.filesystem.is_empty())]
            },
            same: |a, b| (a.path == b.path).then(|| format!("{} is exported twice", b.path)),
        };
        self.entries(&list, value, span)
    }

    /// The entries of a list, with what is wrong with the first that is.
    pub(crate) fn entries<T: Clone>(
        &self,
        list: &Entries<T>,
        value: &DeValue<'_>,
        span: Range<usize>,
    ) -> Result<Vec<T>, ConfigError> {
        let Entries { name, most, .. } = list;
        let own = name.rsplit('.').next().unwrap_or(name);
        let form = |span| self.error(Some(span), format!("`{own}` must be written as [[{name}]]"));
        let DeValue::Array(entries) = value else { return Err(form(span)) };
        if entries.len() > *most {
            return Err(self.error(Some(span), format!("there are over {most} {own}s")));
        }
        let mut read: Vec<T> = Vec::new();
        for entry in entries {
            let DeValue::Table(table) = entry.get_ref() else { return Err(form(entry.span())) };
            let wrong = |problem| Err(self.error(Some(entry.span()), problem));
            let mut new = (list.begun)();
            let mut keys: Vec<_> = table.iter().collect();
            keys.sort_by_key(|(key, _)| key.span().start);
            for (key, value) in keys {
                let spec = self.spec_of(list.options, key.get_ref(), key.span())?;
                self.read(&mut new, spec, value.get_ref(), key.span())?;
            }
            if let Some((key, _)) = (list.given)(&new).into_iter().find(|(_, given)| !given) {
                return wrong(format!("an [[{name}]] must have `{key}`"));
            }
            if let Some(problem) = read.iter().find_map(|other| (list.same)(other, &new)) {
                return wrong(problem);
            }
            read.push(new);
        }
        Ok(read)
    }
}

pub(crate) fn value_of(value: &DeValue<'_>) -> Value {
    match value {
        DeValue::String(text) => Value::Text(text.to_string()),
        DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
            Ok(number) => Value::Integer(number),
            Err(_) => Value::Other("number beyond 64 bits"),
        },
        DeValue::Array(entries) => {
            let texts: Option<Vec<String>> =
                entries.iter().map(|entry| entry.get_ref().as_str().map(str::to_owned)).collect();
            texts.map_or(Value::Other("list with non-string entries"), Value::List)
        }
        DeValue::Boolean(value) => Value::Boolean(*value),
        other => Value::Other(other.type_str()),
    }
}
