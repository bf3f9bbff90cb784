//! Removing a filesystem: asked for twice, and waited for.

use crate::failure::Failure;
use crate::printable::printable;
use admin::{Client, ClientError, Removal};
use std::io::{self, Write};
use std::time::Duration;

/// Time between two looks.
const PERIOD: Duration = Duration::from_millis(200);

/// Whether who is asked says yes.
pub(crate) fn confirmed(name: &str) -> io::Result<bool> {
    let (mut out, name) = (io::stderr(), printable(name));
    write!(out, "Remove the filesystem {name} with everything in it? This cannot be undone. [y/N] ")?;
    is_answer_yes()
}

/// Reads the answer to a question on standard error.
pub(crate) fn is_answer_yes() -> io::Result<bool> {
    let mut out = io::stderr();
    out.flush()?;
    let mut answer = String::new();
    if io::stdin().read_line(&mut answer)? == 0 {
        writeln!(out)?;
    }
    Ok(matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes"))
}

/// Waits until nothing is left of it; people see how far it is.
pub(crate) async fn wait(client: &Client, begun: &Removal) -> Result<(), Failure> {
    let progress = crate::progress::bar("removing", 100);
    let mut most = begun.clone();
    loop {
        let all = removals(client).await.map_err(|error| {
            let name = printable(&begun.name);
            io::Error::other(format!(
                "filesystem {name} is deleted, but waiting for its space failed: {error}"
            ))
        })?;
        let left = all.iter().find(|removal| removal.id == begun.id);
        if let Some(left) = left {
            if let Some(error) = &left.error {
                let why =
                    format!("filesystem {} is deleted, but its space does not return: {error}", begun.name);
                return Err(io::Error::other(printable(&why) + " (the daemon keeps trying)").into());
            }
            most.inodes = most.inodes.max(left.inodes);
            most.left = most.left.max(left.left);
        }
        progress.set_position(percent(&most, left));
        if left.is_none() {
            return Ok(());
        }
        tokio::time::sleep(PERIOD).await;
    }
}

/// A daemon of an older release lists them only in the cluster's status.
async fn removals(client: &Client) -> Result<Vec<Removal>, ClientError> {
    match client.removals().await {
        Ok(all) => Ok(all.removals),
        Err(error) => client.status().await.map(|status| status.removing).map_err(|_| error),
    }
}

/// How much of `most` is gone.
fn percent(most: &Removal, left: Option<&Removal>) -> u64 {
    let part = |left: u64, most: u64| if most == 0 { 0.0 } else { left as f64 / most as f64 };
    let left = left.map_or(0.0, |now| (part(now.inodes, most.inodes) + part(now.left, most.left)) / 2.0);
    ((1.0 - left.clamp(0.0, 1.0)) * 100.0) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_fills_and_never_overflows() {
        let of = |inodes, left| Removal { id: 1, name: "f".to_owned(), inodes, left, error: None };
        let most = of(10, 100);
        let steps = [Some(most.clone()), Some(of(0, 100)), None, Some(of(1000, 1000))];
        assert_eq!(steps.map(|left| percent(&most, left.as_ref())), [0, 50, 100, 0]);
        assert_eq!(percent(&of(0, 0), Some(&of(0, 0))), 100);
    }
}
