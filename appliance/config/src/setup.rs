//! The option that lets a new daemon wait for its drives.

use crate::Config;
use crate::option::{OptionSpec, Reload};

pub(crate) const WAIT: OptionSpec<Config> = OptionSpec {
    key: "wait_for_setup",
    flag: None,
    default: "false",
    unit: "",
    meaning: "If the data directory is new and none of drives, drive_size and protection is given, serve only the \
              console and the API until `plexus setup` chooses the drives.",
    fits: "true or false",
    reload: Reload::Cold,
    read: |config, value| {
        config.wait_for_setup = value.boolean()?;
        Some(())
    },
    show: |config| config.wait_for_setup.to_string(),
};
