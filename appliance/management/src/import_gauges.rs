//! The metrics of imports. Reference: docs/reference/metrics.md.

use admin::{ImportState, Imports};
use telemetry::Scrape;

pub(super) fn add(scrape: &Scrape, all: &Imports) {
    for import in &all.imports {
        let (id, counts) = (import.id.to_string(), import.counts);
        let is = |state: ImportState| u64::from(import.state == state);
        for (name, help, value) in [
            ("plexus_import_running", "1 while a pass runs.", is(ImportState::Running)),
            (
                "plexus_import_complete",
                "1 if the last pass has copied everything.",
                is(ImportState::Complete),
            ),
            ("plexus_import_found_entries", "Entries that the pass has found.", counts.found),
            ("plexus_import_copied_entries", "Entries that the pass has copied.", counts.copied),
            ("plexus_import_copied_bytes", "Bytes that the pass has written.", counts.bytes),
            ("plexus_import_problems", "Entries that the pass could not copy whole.", counts.problems),
        ] {
            scrape.add(
                name,
                help,
                &[("import", id.as_str()), ("target", import.target.as_str())],
                value as f64,
            );
        }
    }
}
