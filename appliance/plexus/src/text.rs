//! Reports for people.

use crate::printable::printable;
use admin::{ChunkPlaces, Drives, Exports, Filesystems, FsckReport, Removal, S3KeyReport, S3Keys};
use serde::Serialize;
use std::fmt::Write as _;

/// A word of a report as JSON writes it, so that both outputs use the same words.
pub(crate) fn word<T: Serialize>(value: &T) -> String {
    serde_json::to_value(value).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

/// Bytes with three digits that count, in powers of 1,024.
pub(crate) fn bytes(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = bytes as f64;
    let mut unit = "B";
    for next in UNITS {
        if value < 1024.0 {
            break;
        }
        value /= 1024.0;
        unit = next;
    }
    if unit == "B" || value >= 100.0 { format!("{value:.0} {unit}") } else { format!("{value:.1} {unit}") }
}

pub(crate) fn maybe_bytes(value: Option<u64>) -> String {
    value.map_or_else(|| "not counted yet".to_owned(), bytes)
}

/// Rows under a heading, each column as wide as its widest cell.
pub(crate) fn table<const N: usize>(heading: [&str; N], rows: &[[String; N]]) -> String {
    let rows: &[[String; N]] =
        &rows.iter().map(|row| row.each_ref().map(|cell| printable(cell))).collect::<Vec<_>>();
    let mut widths = heading.map(|cell| cell.chars().count());
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.chars().count());
        }
    }
    let mut text = String::new();
    let mut line = |cells: &[&str]| {
        let padded: Vec<String> =
            cells.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        text.push_str(padded.join("  ").trim_end());
        text.push('\n');
    };
    line(&heading);
    for row in rows {
        line(&row.each_ref().map(String::as_str));
    }
    text
}

pub(crate) fn drives(drives: &Drives) -> String {
    let rows = drives.drives.iter().map(|drive| {
        [drive.id.to_string(), word(&drive.state), bytes(drive.size), bytes(drive.used), drive.path.clone()]
    });
    let Some(nodes) = drives.drives.iter().map(|drive| drive.node).collect::<Option<Vec<u32>>>() else {
        return table(["ID", "STATE", "SIZE", "USED", "PATH"], &rows.collect::<Vec<_>>());
    };
    let with_node = |([id, state, size, used, path], node): ([String; 5], u32)| {
        [id, node.to_string(), state, size, used, path]
    };
    table(
        ["ID", "NODE", "STATE", "SIZE", "USED", "PATH"],
        &rows.zip(nodes).map(with_node).collect::<Vec<_>>(),
    )
}

pub(crate) fn fsck(report: &FsckReport) -> String {
    let mut text = String::new();
    for damage in &report.damage {
        let _ = writeln!(text, "{}: {}", damage.kind, printable(&damage.what));
    }
    let verdict = match report.damage.len() {
        0 => "clean".to_owned(),
        count => format!("{count} damaged"),
    };
    let _ = writeln!(
        text,
        "{verdict}: {} inodes, {} entries, {} chunks checked",
        report.inodes, report.entries, report.chunks
    );
    for name in &report.receiving {
        let _ = writeln!(text, "not checked: the tree of {}, which is receiving a snapshot", printable(name));
    }
    for path in &report.given_up {
        let _ = writeln!(text, "partly unreadable since a repair: {}", printable(path));
    }
    if report.removing > 0 {
        let _ = writeln!(text, "{} records of filesystems that are being removed", report.removing);
    }
    text
}

pub(crate) fn placement(places: &ChunkPlaces) -> String {
    if places.chunks.is_empty() {
        return "no chunks: the file is inside its inode, or empty\n".to_owned();
    }
    let rows: Vec<_> = places
        .chunks
        .iter()
        .map(|chunk| {
            [
                chunk.stripe.to_string(),
                chunk.index.to_string(),
                chunk.drive.to_string(),
                chunk.offset.to_string(),
                chunk.length.to_string(),
                chunk.file.clone(),
            ]
        })
        .collect();
    table(["STRIPE", "INDEX", "DRIVE", "OFFSET", "LENGTH", "FILE"], &rows)
}

/// Of a filesystem that was removed, and of which nothing is left where that was waited for.
pub(crate) fn removed(removal: &Removal, waited: bool) -> String {
    let Removal { name, inodes, left, .. } = removal;
    let name = printable(name);
    match waited {
        true => format!("filesystem {name} is removed, and nothing is left of it\n"),
        false => format!(
            "filesystem {name} is removed; {inodes} inodes and {} on drives go in the background\n",
            bytes(*left)
        ),
    }
}

pub(crate) fn filesystems(filesystems: &Filesystems) -> String {
    let rows: Vec<_> = filesystems
        .filesystems
        .iter()
        .map(|filesystem| {
            let inodes = filesystem.inodes.map_or_else(|| "not counted yet".to_owned(), |n| n.to_string());
            let [compression, encryption] = crate::encryption::columns(filesystem.encoding.as_ref());
            [
                filesystem.id.to_string(),
                filesystem.name.clone(),
                maybe_bytes(filesystem.used),
                inodes,
                compression,
                encryption,
            ]
        })
        .collect();
    table(["ID", "NAME", "USED", "INODES", "COMPRESSION", "ENCRYPTION"], &rows)
}

pub(crate) fn exports(exports: &Exports) -> String {
    let rows: Vec<_> = exports
        .exports
        .iter()
        .map(|export| {
            [
                export.path.clone(),
                export.filesystem.clone(),
                word(&export.source),
                export.access.clone(),
                export.squash.clone(),
                export.anonymous.clone(),
                export.ports.clone(),
                export.security.join(","),
                export.clients.join(" "),
            ]
        })
        .collect();
    table(
        ["PATH", "FILESYSTEM", "SOURCE", "ACCESS", "SQUASH", "ANONYMOUS", "PORTS", "SECURITY", "CLIENTS"],
        &rows,
    )
}

pub(crate) fn s3_key(key: &S3KeyReport) -> String {
    let secret = key.secret_key.as_deref().unwrap_or_default();
    format!(
        "access key    {}\nsecret key    {secret}\naccount       {}\ncanonical id  {}\nuser          {}\n",
        key.access_key,
        printable(&key.name),
        key.canonical_id,
        printable(&key.user)
    )
}

pub(crate) fn s3_keys(keys: &S3Keys) -> String {
    let rows: Vec<_> = keys
        .keys
        .iter()
        .map(|key| [key.name.clone(), key.access_key.clone(), key.user.clone(), key.canonical_id.clone()])
        .collect();
    table(["ACCOUNT", "ACCESS KEY", "USER", "CANONICAL ID"], &rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use admin::{Damage, Drive, DriveState};

    #[test]
    fn tables_line_up() {
        let drive = |id, path: &str| Drive {
            id,
            path: path.to_owned(),
            state: DriveState::Serving,
            size: 8 << 30,
            used: 1536,
            node: None,
        };
        assert_eq!(
            drives(&Drives { drives: vec![drive(1, "/a"), drive(10, "/b")] }),
            "ID  STATE    SIZE     USED     PATH\n\
             1   serving  8.0 GiB  1.5 KiB  /a\n\
             10  serving  8.0 GiB  1.5 KiB  /b\n"
        );
        assert_eq!(
            drives(&Drives { drives: vec![Drive { node: Some(2), ..drive(1, "/a") }] }),
            "ID  NODE  STATE    SIZE     USED     PATH\n1   2     serving  8.0 GiB  1.5 KiB  /a\n"
        );
    }

    #[test]
    fn damage_is_named_line_by_line() {
        let damage = Damage { kind: "link_count".to_owned(), what: "inode 7 has 2, counted 1".to_owned() };
        let report = FsckReport {
            inodes: 3,
            entries: 2,
            chunks: 1,
            removing: 9,
            receiving: Vec::new(),
            given_up: Vec::new(),
            damage: vec![damage],
        };
        assert_eq!(
            fsck(&report),
            "link_count: inode 7 has 2, counted 1\n1 damaged: 3 inodes, 2 entries, 1 chunks checked\n\
             9 records of filesystems that are being removed\n"
        );
    }

    #[test]
    fn names_cannot_add_lines_or_escape_sequences() {
        let name = "a\n\x1b[2J".to_owned();
        let removal = Removal { id: 1, name: name.clone(), inodes: 0, left: 0, error: None };
        for (text, lines) in [(table(["NAME"], &[[name]]), 2), (removed(&removal, true), 1)] {
            assert!(text.lines().count() == lines && !text.contains('\x1b'), "{text:?}");
        }
    }

    #[test]
    fn sizes_read_well() {
        for (value, text) in [(0, "0 B"), (1023, "1023 B"), (1024, "1.0 KiB"), (200 << 20, "200 MiB")] {
            assert_eq!(bytes(value), text);
        }
    }
}
