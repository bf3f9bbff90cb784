//! Who may depend on whom: the table of the architecture page as data.

use serde_json::Value;
use std::collections::BTreeMap;

/// A crate's place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    /// Its name.
    pub name: &'static str,
    /// Its ring; it sees all lower ones.
    pub ring: u8,
    /// What it sees of its own ring.
    pub beside: &'static [&'static str],
    /// When given, it sees nothing but this, whatever the rings say.
    pub only: Option<&'static [&'static str]>,
    /// No clock, no randomness, no I/O, no async.
    pub pure: bool,
}

const fn place(name: &'static str, ring: u8, beside: &'static [&'static str]) -> Place {
    Place { name, ring, beside, only: None, pure: false }
}

const fn pure(name: &'static str, ring: u8, beside: &'static [&'static str]) -> Place {
    Place { name, ring, beside, only: None, pure: true }
}

const fn only(name: &'static str, ring: u8, only: &'static [&'static str]) -> Place {
    Place { name, ring, beside: &[], only: Some(only), pure: false }
}

/// The table (docs/internals/architecture.md, Layers).
pub const PLACES: &[Place] = &[
    pure("types", 0, &[]),
    place("boxed", 0, &[]),
    place("allocator", 0, &[]),
    pure("map", 1, &[]),
    pure("locking", 1, &[]),
    pure("access", 1, &[]),
    pure("xdr", 1, &[]),
    pure("dcerpc", 1, &[]),
    pure("namespace", 1, &["locking", "access", "map"]),
    place("env", 1, &[]),
    place("crypto", 1, &[]),
    place("tls", 1, &[]),
    place("rdma", 1, &[]),
    place("keys", 2, &[]),
    place("telemetry", 1, &[]),
    place("vfs", 2, &[]),
    pure("nfs-wire", 2, &[]),
    pure("smb-wire", 2, &[]),
    place("serve", 2, &[]),
    pure("mechs", 2, &[]),
    place("oidc", 2, &[]),
    place("kerberos", 3, &["identity"]),
    place("fabric", 2, &[]),
    place("drive", 2, &[]),
    place("objects", 2, &[]),
    place("placement", 3, &[]),
    place("rpc", 3, &[]),
    place("identity", 3, &[]),
    place("import", 3, &[]),
    place("directory", 4, &[]),
    place("metadata", 4, &[]),
    place("data", 4, &[]),
    place("direct", 4, &["data"]),
    place("control", 4, &[]),
    only("fsck", 4, &["types", "map", "drive", "placement"]),
    place("frontend", 5, &[]),
    place("server", 5, &["frontend"]),
    place("archive", 5, &["frontend", "server"]),
    place("node", 5, &["frontend"]),
    place("repair", 5, &["frontend", "node"]),
    only("client", 5, &["types", "access", "locking", "env", "vfs", "fabric", "rpc", "direct"]),
    only(
        "nfs",
        5,
        &[
            "types",
            "access",
            "env",
            "telemetry",
            "vfs",
            "xdr",
            "nfs-wire",
            "serve",
            "identity",
            "mechs",
            "kerberos",
        ],
    ),
    only(
        "smb",
        5,
        &[
            "types",
            "access",
            "env",
            "telemetry",
            "vfs",
            "smb-wire",
            "dcerpc",
            "serve",
            "identity",
            "mechs",
            "kerberos",
        ],
    ),
    only(
        "s3",
        5,
        &["types", "access", "env", "crypto", "telemetry", "vfs", "serve", "identity", "mechs", "oidc"],
    ),
    only("fuse", 5, &["types", "access", "env", "telemetry", "vfs", "serve", "identity"]),
    place("config", 6, &[]),
    place("admin", 6, &["config"]),
    place("plexus-client", 6, &["config"]),
    only("plexus-csi", 6, &[]),
    place("web-console", 6, &[]),
    place("import-sources", 6, &[]),
    place("addresses", 7, &[]),
    place("settings", 7, &[]),
    place("disks", 7, &["settings"]),
    place("heads", 8, &[]),
    place("management", 8, &[]),
    place("operations", 8, &["heads"]),
    place("plexusd", 9, &[]),
    place("plexus", 6, &["config", "admin"]),
];

/// Crates beside the rings: they see everything, nobody sees them but as a dev-dependency.
pub const TESTS: &[&str] = &["model", "suites", "sim", "tidy", "harness", "e2e", "system", "bench", "fuzz"];

/// What a pure crate may take from the registry.
const PURE_PACKAGES: &[&str] =
    &["bytes", "serde", "thiserror", "postcard", "siphasher", "crc-fast", "hmac", "md-5", "md4", "rc4"];

/// Complaints about the dependencies in `cargo metadata --no-deps`.
#[must_use]
pub fn complaints(metadata: &Value) -> Vec<String> {
    let places: BTreeMap<&str, &Place> = PLACES.iter().map(|place| (place.name, place)).collect();
    let mut complaints = Vec::new();
    for package in metadata["packages"].as_array().into_iter().flatten() {
        let name = package["name"].as_str().unwrap_or_default();
        if TESTS.contains(&name) {
            continue;
        }
        let Some(place) = places.get(name) else {
            complaints.push(format!("{name} has no place in the rings"));
            continue;
        };
        for dependency in package["dependencies"].as_array().into_iter().flatten() {
            let other = dependency["name"].as_str().unwrap_or_default();
            let dev = dependency["kind"].as_str() == Some("dev");
            let ours = dependency["path"].is_string();
            if ours && !sees(place, other, dev, &places) {
                complaints.push(format!("{name} may not see {other}"));
            }
            if !ours && !dev && place.pure && !PURE_PACKAGES.contains(&other) {
                complaints.push(format!("{name} is pure and may not use {other}"));
            }
        }
    }
    complaints
}

fn sees(place: &Place, other: &str, dev: bool, places: &BTreeMap<&str, &Place>) -> bool {
    if TESTS.contains(&other) {
        return dev;
    }
    match (place.only, places.get(other)) {
        (_, None) => false,
        (Some(only), _) => only.contains(&other),
        (None, Some(other)) => other.ring < place.ring || place.beside.contains(&other.name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn package(name: &str, dependency: &str, kind: Option<&str>, path: Option<&str>) -> Value {
        let dependency = json!({ "name": dependency, "kind": kind, "path": path });
        json!({ "packages": [{ "name": name, "dependencies": [dependency] }] })
    }

    #[test]
    fn what_points_up_or_sideways_is_found() {
        for (name, other) in [
            ("types", "map"),
            ("nfs", "server"),
            ("fuse", "nfs"),
            ("metadata", "data"),
            ("fsck", "namespace"),
            ("server", "nfs"),
            ("access", "locking"),
            ("nfs", "metadata"),
            ("admin", "plexusd"),
            ("settings", "heads"),
            ("management", "operations"),
            ("node", "repair"),
            ("metadata", "model"),
            ("metadata", "unheard-of"),
        ] {
            assert_eq!(
                complaints(&package(name, other, None, Some("/x"))),
                [format!("{name} may not see {other}")]
            );
        }
        assert_eq!(
            complaints(&package("locking", "tokio", None, None)),
            ["locking is pure and may not use tokio"]
        );
        assert_eq!(
            complaints(&package("util", "types", None, Some("/x"))),
            ["util has no place in the rings"]
        );
    }

    #[test]
    fn what_points_down_is_not() {
        for (name, other, kind) in [
            ("namespace", "access", None),
            ("server", "vfs", None),
            ("nfs", "vfs", None),
            ("server", "model", Some("dev")),
            ("e2e", "plexusd", None),
        ] {
            assert_eq!(complaints(&package(name, other, kind, Some("/x"))), Vec::<String>::new());
        }
        assert_eq!(complaints(&package("locking", "proptest", Some("dev"), None)), Vec::<String>::new());
    }
}
