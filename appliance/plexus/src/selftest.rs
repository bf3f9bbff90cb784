//! `plexus selftest`: writes the scripts with which a site tries a share from its own clients.

use crate::output::Output;
use std::io;
use std::path::Path;

const SCRIPTS: [(&str, &str); 2] = [
    ("plexus-selftest.ps1", include_str!("../selftest/plexus-selftest.ps1")),
    ("plexus-selftest.sh", include_str!("../selftest/plexus-selftest.sh")),
];

const USAGE: &str = r"Copy them to a client, and run one as an ordinary user against a writable share:
  Windows:       powershell -ExecutionPolicy Bypass -File plexus-selftest.ps1 \\SERVER\SHARE
  macOS, Linux:  sh plexus-selftest.sh MOUNTPOINT
";

pub(crate) fn write_scripts(directory: &Path, out: &Output) -> io::Result<()> {
    let mut written = Vec::new();
    for (name, text) in SCRIPTS {
        let path = directory.join(name);
        std::fs::write(&path, text.replace("@RELEASE@", env!("CARGO_PKG_VERSION")))
            .map_err(|error| io::Error::other(format!("cannot write {}: {error}", path.display())))?;
        written.push(path.display().to_string());
    }
    out.report(&serde_json::json!({ "scripts": written }), |_| {
        format!("wrote {}\n{USAGE}", written.join(" and "))
    })
}
