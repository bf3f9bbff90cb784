//! The options of the administration's HTTPS port.

use crate::Config;
use crate::option::{OptionSpec, Reload, read_file_or_own, show_file_or_own};

pub(crate) const TLS_LISTEN: OptionSpec<Config> = OptionSpec {
    key: "admin.tls_listen",
    flag: None,
    default: "\"none\"",
    unit: "",
    meaning: "The listen address of the administration API for HTTPS; port 0 picks a free port, \"none\" turns \
              HTTPS off.",
    fits: "\"none\", or an address and a port such as \"0.0.0.0:443\"",
    reload: Reload::Cold,
    read: |config, value| {
        config.admin_tls_listen = if value.is("none") { None } else { Some(value.listen_address()?) };
        Some(())
    },
    show: |config| config.admin_tls_listen.map_or("\"none\"".to_owned(), |address| format!("\"{address}\"")),
};

pub(crate) const TLS_CERTIFICATE: OptionSpec<Config> = OptionSpec {
    key: "admin.tls_certificate",
    flag: None,
    default: "\"own\"",
    unit: "",
    meaning: "A PEM file with the certificate of admin.tls_listen and its chain, read again when it changes; \
              \"own\" uses a self-signed certificate, admin-certificate.pem in the data directory. Set together \
              with admin.tls_key.",
    fits: "\"own\", or a path",
    reload: Reload::Cold,
    read: |config, value| {
        config.admin_tls_certificate = read_file_or_own(value)?;
        Some(())
    },
    show: |config| show_file_or_own(config.admin_tls_certificate.as_ref()),
};

pub(crate) const TLS_KEY: OptionSpec<Config> = OptionSpec {
    key: "admin.tls_key",
    flag: None,
    default: "\"own\"",
    unit: "",
    meaning: "A file with the private key of admin.tls_certificate, in PEM.",
    fits: "\"own\", or a path",
    reload: Reload::Cold,
    read: |config, value| {
        config.admin_tls_key = read_file_or_own(value)?;
        Some(())
    },
    show: |config| show_file_or_own(config.admin_tls_key.as_ref()),
};
