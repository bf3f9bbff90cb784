//! The record of the stripes that are damaged beyond repair: a document in a cluster, and a file on a single node.
//!
//! It is only a list of what to report and to try again. If it is lost, the next scrub finds the stripes again.

use control::snapshot;
use std::collections::BTreeSet;
use types::StripeId;

/// The name of the document and of the file.
pub(crate) const NAME: &str = "lost-stripes";

/// The content of the record.
pub type LostStripes = BTreeSet<StripeId>;

/// A change of the record.
pub type LostEdit<'a> = dyn Fn(&mut LostStripes) + Send + Sync + 'a;

pub(crate) fn decode(bytes: &[u8]) -> LostStripes {
    snapshot::decode(bytes).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_is_frozen() {
        let (lost, bytes) = (LostStripes::from([StripeId(5), StripeId(300)]), [1, 2, 5, 172, 2]);
        assert_eq!(snapshot::encode(&lost)[..], bytes);
        assert_eq!(decode(&bytes), lost);
    }
}
