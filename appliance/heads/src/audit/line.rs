//! An audit record as JSON. Its fields: docs/reference/access.md.

use serde_json::{Map, Value};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use vfs::audit::{Outcome, Record};

pub(super) type Fields = Map<String, Value>;

/// The fields that every record has, except those that its outbox adds.
pub(super) fn marker(operation: &str) -> Fields {
    let time = OffsetDateTime::now_utc().format(&Rfc3339).unwrap_or_default();
    Fields::from_iter([("time".to_owned(), time.into()), ("operation".to_owned(), operation.into())])
}

pub(super) fn fields(record: &Record) -> Fields {
    let mut fields = marker(record.operation);
    let mut add =
        |name: &str, value: Option<Value>| fields.extend(value.map(|value| (name.to_owned(), value)));
    let time = record.time.and_then(|time| {
        let seconds = OffsetDateTime::from_unix_timestamp(time.seconds).ok()?;
        seconds.replace_nanosecond(time.nanoseconds).ok()?.format(&Rfc3339).ok()
    });
    add("time", time.map(Value::from));
    add("protocol", serde_json::to_value(record.origin.protocol).ok());
    add("client", record.origin.address.map(|address| address.to_string().into()));
    add("user", record.origin.user.as_deref().map(Value::from));
    add("uid", record.cred.as_ref().map(|cred| cred.uid.into()));
    add("gid", record.cred.as_ref().map(|cred| cred.gid.into()));
    // As text, because JSON readers round numbers beyond 2^53.
    add("inode", record.file.map(|file| file.ino.0.to_string().into()));
    add("details", record.details.as_deref().map(Value::from));
    for (name, path) in [("path", &record.path), ("new_path", &record.new_path)] {
        let Some(path) = path else { continue };
        add(name, Some(String::from_utf8_lossy(path).into()));
        add(&format!("{name}_hex"), str::from_utf8(path).is_err().then(|| hex::encode(path).into()));
    }
    let (result, reason) = match &record.outcome {
        Outcome::Done => ("ok", None),
        Outcome::Refused(reason) => ("refused", Some(reason.as_str())),
        Outcome::Unknown(reason) => ("unknown", Some(reason.as_str())),
    };
    add("result", Some(result.into()));
    add("reason", reason.map(Value::from));
    fields
}
