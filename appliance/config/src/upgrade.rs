//! The option that decides when a single node switches to a new format.

use crate::Config;
use crate::option::{OptionSpec, Reload};

pub(crate) const AUTOMATIC: OptionSpec<Config> = OptionSpec {
    key: "upgrade.automatic",
    flag: None,
    default: "true",
    unit: "",
    meaning: "A single node switches its data to this release's format when it starts; older releases then \
              refuse them. With false, new features wait for `plexus upgrade finish`. A cluster always waits.",
    fits: "true or false",
    reload: Reload::Cold,
    read: |config, value| {
        config.upgrade_automatic = value.boolean()?;
        Some(())
    },
    show: |config| config.upgrade_automatic.to_string(),
};
