//! The options of encryption at rest.

use crate::Config;
use crate::option::{OptionSpec, Reload, read_file_or_own, show_file_or_own};

pub(crate) const KEY_FILE: OptionSpec<Config> = OptionSpec {
    key: "encryption.key_file",
    flag: None,
    default: "\"own\"",
    unit: "",
    meaning: "The file with the master key, which the daemon writes when encryption is enabled; \"own\" is \
              encryption.key in the data directory. It must not be on the disk of a drive.",
    fits: "\"own\", or a path",
    reload: Reload::Cold,
    read: |config, value| {
        config.encryption_key_file = read_file_or_own(value)?;
        Some(())
    },
    show: |config| show_file_or_own(config.encryption_key_file.as_ref()),
};
