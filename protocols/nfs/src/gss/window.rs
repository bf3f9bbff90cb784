//! The sequence window of a context, which lets each call run once (RFC 2203 section 5.3.3.1).

/// A client's connections share a context, so its calls can overtake each other by many.
pub(super) const WINDOW: u32 = 4096;

pub(super) struct Window {
    highest: u32,
    /// A bit for each number in the window, at the number modulo its size.
    seen: [u64; WINDOW as usize / 64],
}

impl Default for Window {
    fn default() -> Window {
        Window { highest: 0, seen: [0; _] }
    }
}

impl Window {
    fn bit(&mut self, sequence: u32) -> (&mut u64, u64) {
        (&mut self.seen[(sequence % WINDOW / 64) as usize], 1 << (sequence % 64))
    }

    /// Records a number. Returns false if it was seen before, or is below the window.
    pub(super) fn admit(&mut self, sequence: u32) -> bool {
        if self.highest.saturating_sub(sequence) >= WINDOW {
            return false;
        }
        for before in (self.highest..sequence).take(WINDOW as usize) {
            let (word, bit) = self.bit(before + 1);
            *word &= !bit;
        }
        self.highest = self.highest.max(sequence);
        let (word, bit) = self.bit(sequence);
        let is_new = *word & bit == 0;
        *word |= bit;
        is_new
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_admitted_once_in_any_order_within_the_window() {
        let mut window = Window::default();
        let mut admit = |sequence| window.admit(sequence);
        assert_eq!([0, 5, 3, 5, 0, 3].map(&mut admit), [true, true, true, false, false, false]);
        assert_eq!([WINDOW + 3, 3, 4, 5, WINDOW].map(&mut admit), [true, false, true, false, true]);
        assert_eq!([9 * WINDOW, 8 * WINDOW + 5, 8 * WINDOW, 6].map(&mut admit), [true, true, false, false]);
    }
}
