//! Bounds the work of evaluating a policy for one request.
//!
//! Both the policy and the request come from clients. Patterns, variables and headers within their limits could
//! otherwise keep a thread of the runtime busy for minutes.

use super::keys::Lookup;
use std::cell::Cell;

/// Characters that are copied or compared. A thousand resources and the longest key take a thirtieth of this.
const STEPS_MAX: usize = 1 << 25;

/// The values of one request, and the steps that are left for it.
pub(super) struct Evaluation<'a> {
    lookup: Lookup<'a>,
    /// `None` once more were needed.
    steps: Cell<Option<usize>>,
}

impl<'a> Evaluation<'a> {
    pub(super) fn new(lookup: Lookup<'a>) -> Evaluation<'a> {
        Evaluation { lookup, steps: Cell::new(Some(STEPS_MAX)) }
    }

    /// The values of a normalized key.
    pub(super) fn values(&self, key: &str) -> Vec<String> {
        if self.is_exhausted() {
            return Vec::new();
        }
        let values = (self.lookup)(key);
        self.spend(values.iter().map(String::len).sum());
        values
    }

    /// Whether the work may go on.
    pub(super) fn spend(&self, steps: usize) -> bool {
        self.steps.set(self.steps.get().and_then(|left| left.checked_sub(steps)));
        !self.is_exhausted()
    }

    /// Whether some comparison was abandoned, so that no result can be relied on.
    pub(super) fn is_exhausted(&self) -> bool {
        self.steps.get().is_none()
    }
}
