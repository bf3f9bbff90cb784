//! Texts that an administrator writes.

use config::{Config, Overrides, reference_page};
use serve::ClientRule;

pub(crate) fn config(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let _ = Config::from_text("plexus.toml", &text, &Overrides::default());
    let _ = text.trim().parse::<ClientRule>();
}

pub(crate) fn config_seeds() -> Vec<Vec<u8>> {
    let page = reference_page();
    let whole = "data = \"d\"\ndrives = 6\ndrive-size = \"64GiB\"\nprotection = \"4+2\"\n[nfs]\nlisten = \"127.0.0.1:1\"\n\
        lease = \"45s\"\n[[export]]\npath = \"/a\"\nfilesystem = \"default\"\nclients = [\"10.0.0.0/8\", \"::1\"]\n\
        squash = \"root\"\naccess = \"read-only\"\n";
    [whole, &page, "10.0.0.0/8", "fe80::/10"].map(|text| text.as_bytes().to_vec()).into()
}
