//! What benchmarks run on: the drives of a daemon, and the pages of a large file.

/// The flags of a daemon with one drive, or with `six` and 4+2, of so many MiB together.
#[must_use]
pub fn drive_flags(six: bool, mebibytes: u64) -> Vec<String> {
    let (drives, protection) = if six { (6, "4+2") } else { (1, "none") };
    let (each, drives) = (format!("{}M", mebibytes / drives), drives.to_string());
    ["--drives", &drives, "--protection", protection, "--drive-size", &each].map(String::from).to_vec()
}

/// The `number`th of so many `pages`: each about as often as any other, in no order.
#[must_use]
pub fn scattered(number: u64, pages: u64) -> u64 {
    (number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16) % pages.max(1)
}
