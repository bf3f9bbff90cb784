//! Condenses the ratios to each peer into geometric means for data and for metadata.

use crate::results::Results;
use crate::rows::{Class, Row};
use crate::systems::Kind;

/// The speed of one system divided by that of a peer, over all its rows of one class.
#[derive(Clone, Copy, Debug)]
pub struct Mean {
    /// The system.
    pub kind: Kind,
    /// The peer.
    pub peer: Kind,
    /// The rows.
    pub class: Class,
    /// The geometric mean of the ratios.
    pub ratio: f64,
    /// The row with the lowest ratio, and that ratio.
    pub lowest: (Row, f64),
}

/// All means whose rows are complete. Leaving out a failed row would flatter the system that failed.
#[must_use]
pub fn means(results: &Results) -> Vec<Mean> {
    let mut all = Vec::new();
    for &kind in Kind::all() {
        for &peer in kind.peers() {
            for class in [Class::Data, Class::Metadata] {
                all.extend(mean(results, kind, peer, class));
            }
        }
    }
    all
}

fn mean(results: &Results, kind: Kind, peer: Kind, class: Class) -> Option<Mean> {
    let mut ratios: Vec<(Row, f64)> = Vec::new();
    for row in kind.rows().into_iter().filter(|row| row.class() == Some(class)) {
        ratios.push((row, results.ratio(row, kind, peer)?));
    }
    let lowest = *ratios.iter().min_by(|a, b| a.1.total_cmp(&b.1))?;
    let logarithms: f64 = ratios.iter().map(|(_, ratio)| ratio.ln()).sum();
    Some(Mean { kind, peer, class, ratio: (logarithms / ratios.len() as f64).exp(), lowest })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::Traffic;
    use crate::names::NameWork;
    use crate::results::Sample;
    use crate::rows::Work;

    #[test]
    fn a_mean_leaves_out_cached_rows_and_needs_all_others() {
        let mut results = Results::default();
        for row in Row::all() {
            let ours = match row {
                Row::ColdRead => continue,
                Row::Names(NameWork::Restat | NameWork::List, _) => 1000.0,
                Row::Untar => 0.5,
                Row::Remove => 8.0,
                _ => 2.0,
            };
            for (kind, operations) in [(Kind::PlexusCluster, ours), (Kind::Ceph, 1.0)] {
                let work = Work { operations, seconds: 1.0, user_bytes: None };
                results.add(row, kind, Sample { work, cpu: None, traffic: Traffic::default() });
            }
        }
        let all = means(&results);
        assert_eq!((all.len(), all[0].class, all[0].lowest), (1, Class::Metadata, (Row::Untar, 0.5)));
        assert!((all[0].ratio - 2.0).abs() < 1e-9, "{all:?}");
    }
}
