//! Dates in the forms that clients send.

use time::format_description::well_known::{Iso8601, Rfc2822, Rfc3339};
use time::macros::format_description;
use time::{Date, OffsetDateTime, PrimitiveDateTime};

/// Seconds since 1970 of an HTTP date (RFC 9110 5.6.7), an RFC 2822 date or an ISO 8601 date. The default zone is UTC.
pub(crate) fn parse(text: &str) -> Option<i64> {
    let text = text.trim();
    if let Ok(time) = httpdate::parse_http_date(text) {
        return Some(OffsetDateTime::from(time).unix_timestamp());
    }
    let numeric_zone = text.strip_suffix(" UTC").map(|rest| format!("{rest} +0000"));
    let time = OffsetDateTime::parse(numeric_zone.as_deref().unwrap_or(text), &Rfc2822)
        .or_else(|_| OffsetDateTime::parse(text, &Rfc3339))
        .or_else(|_| OffsetDateTime::parse(text, &Iso8601::PARSING))
        .or_else(|_| PrimitiveDateTime::parse(text, &Iso8601::PARSING).map(PrimitiveDateTime::assume_utc))
        .or_else(|_| {
            Date::parse(text, format_description!("[year]-[month]-[day]"))
                .map(|date| date.midnight().assume_utc())
        });
    time.ok().map(OffsetDateTime::unix_timestamp)
}

/// `Sun, 06 Nov 1994 08:49:37 GMT`
pub(crate) fn format_http(seconds: i64) -> Option<String> {
    let format = format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    OffsetDateTime::from_unix_timestamp(seconds).ok()?.format(format).ok()
}

/// `1994-11-06T08:49:37Z`
pub(crate) fn format_iso(seconds: i64) -> Option<String> {
    OffsetDateTime::from_unix_timestamp(seconds).ok()?.format(&Rfc3339).ok()
}

/// `19941106T084937Z`
pub(crate) fn format_compact(seconds: i64) -> Option<String> {
    format_iso(seconds).map(|iso| iso.replace(['-', ':'], ""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_gives_the_same_time() {
        for text in [
            "Sun, 06 Nov 1994 08:49:37 GMT",
            "Sun, 6 Nov 1994 08:49:37 GMT",
            "Sun, 06 Nov 1994 08:49:37 UTC",
            "Sun, 06 Nov 1994 09:49:37 +0100",
            "Sunday, 06-Nov-94 08:49:37 GMT",
            "Sun Nov  6 08:49:37 1994",
            "1994-11-06T08:49:37.250Z",
            "1994-11-06T10:49:37+02:00",
            "1994-11-06T08:49:37",
            "19941106T084937Z",
        ] {
            assert_eq!(parse(text), Some(784_111_777), "{text}");
        }
        assert_eq!(parse("1970-01-02"), Some(86_400));
        assert_eq!(parse("yesterday"), None);
        assert_eq!(format_compact(784_111_777).as_deref(), Some("19941106T084937Z"));
    }
}
