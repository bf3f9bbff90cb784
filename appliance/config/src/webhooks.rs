//! Where events of S3 can be sent to: `[[s3.webhook]]`.

use crate::fits::is_webhook_name;
use crate::load::{ConfigError, Entries, Source};
use crate::option::{OptionSpec, Reload};
use crate::value::quoted;
use http::Uri;
use std::ops::Range;
use std::path::PathBuf;
use toml::de::DeValue;

/// Targets of one daemon.
const WEBHOOKS_MAX: usize = 64;

/// A target of bucket notifications.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Webhook {
    /// Its name in ARNs.
    pub name: String,
    /// Where events are posted.
    pub url: Uri,
    /// The authorities of its certificate, in PEM; those of the system where none is given.
    pub ca: Option<PathBuf>,
    /// Sent along as a bearer's token, unless it is empty.
    pub token: String,
}

/// All options of one `[[s3.webhook]]`, in the order of the reference page.
pub const WEBHOOK_OPTIONS: &[OptionSpec<Webhook>] = &[
    OptionSpec {
        key: "name",
        flag: None,
        default: "",
        unit: "",
        meaning: "The name of the target: buckets refer to it as arn:plexus:sqs::NAME:webhook. Required \
                  and unique.",
        fits: "1 to 64 letters, digits, \"-\" or \"_\"",
        reload: Reload::Cold,
        read: |webhook, value| {
            webhook.name = value.text().filter(|name| is_webhook_name(name))?.to_owned();
            Some(())
        },
        show: |webhook| format!("{:?}", webhook.name),
    },
    OptionSpec {
        key: "url",
        flag: None,
        default: "",
        unit: "",
        meaning: "The URL that events are posted to, one per request; USER:PASSWORD@ in it is sent as \
                  Basic authentication. Required.",
        fits: "a URL such as \"http://127.0.0.1:8080/events\" or \"https://example.com/events\", without a user if `token` is given",
        reload: Reload::Cold,
        read: |webhook, value| {
            let url: Uri = value.parse()?;
            let web = matches!(url.scheme_str(), Some("http" | "https"));
            let somewhere = url.host().is_some_and(|host| !host.is_empty());
            let fits =
                web && somewhere && has_valid_port(&url) && (webhook.token.is_empty() || !has_user(&url));
            webhook.url = fits.then_some(url)?;
            Some(())
        },
        show: |webhook| quoted(&webhook.url.to_string()),
    },
    OptionSpec {
        key: "ca",
        flag: None,
        default: "\"\"",
        unit: "",
        meaning: "The CA certificates that verify an https server, in PEM; the system's CA certificates \
                  if empty.",
        fits: "a path",
        reload: Reload::Cold,
        read: |webhook, value| {
            webhook.ca = if value.text()?.is_empty() { None } else { Some(value.local_path()?) };
            Some(())
        },
        show: |webhook| match &webhook.ca {
            Some(path) => quoted(&path.to_string_lossy()),
            None => "\"\"".to_owned(),
        },
    },
    OptionSpec {
        key: "token",
        flag: None,
        default: "\"\"",
        unit: "",
        meaning: "Sent as \"Authorization: Bearer TOKEN\"; no header is sent if empty.",
        fits: "up to 1024 visible characters of ASCII, and empty if `url` has a user",
        reload: Reload::Cold,
        read: |webhook, value| {
            let fits = |text: &&str| text.len() <= 1024 && text.bytes().all(|byte| byte.is_ascii_graphic());
            webhook.token = value
                .text()
                .filter(fits)
                .filter(|text| text.is_empty() || !has_user(&webhook.url))?
                .to_owned();
            Some(())
        },
        show: |webhook| quoted(&webhook.token),
    },
];

fn has_user(url: &Uri) -> bool {
    url.authority().is_some_and(|authority| authority.as_str().contains('@'))
}

/// [`Uri`] takes a port that is no 16-bit number for an absent one, which would send events to port 80.
fn has_valid_port(url: &Uri) -> bool {
    let host_and_port = url.authority().and_then(|authority| authority.as_str().rsplit('@').next());
    url.port_u16().is_some() || host_and_port.map(|text| text.trim_end_matches(':')) == url.host()
}

impl Source<'_> {
    pub(crate) fn webhooks(
        &self,
        value: &DeValue<'_>,
        span: Range<usize>,
    ) -> Result<Vec<Webhook>, ConfigError> {
        let list = Entries {
            name: "s3.webhook",
            most: WEBHOOKS_MAX,
            options: WEBHOOK_OPTIONS,
            begun: Webhook::default,
            given: |webhook| [("name", !webhook.name.is_empty()), ("url", webhook.url.host().is_some())],
            same: |a, b| (a.name == b.name).then(|| format!("there are two webhooks named {}", b.name)),
        };
        self.entries(&list, value, span)
    }
}
