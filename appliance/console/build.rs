//! Lists the files that `packaging/build-console` has left in `dist`, for the library to embed.

use std::fmt::Write;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo::rerun-if-changed=dist");
    let built = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("dist/web");
    let mut files: Vec<PathBuf> = Vec::new();
    // Without its page the build is missing or incomplete.
    if built.join("index.html").is_file() {
        for entry in std::fs::read_dir(&built)? {
            files.push(entry?.path());
        }
    }
    files.sort();
    let mut table = String::from("&[\n");
    for path in files {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        writeln!(table, "    ({name:?}, include_bytes!({path:?})),")?;
    }
    Ok(std::fs::write(Path::new(&std::env::var("OUT_DIR")?).join("assets.rs"), table + "]\n")?)
}
