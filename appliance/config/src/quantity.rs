//! Decimal numbers with units, the common part of sizes and durations.

/// Seconds in each unit of time, by its names.
const TIME_UNITS: [(u64, &[&str]); 5] = [
    (1, &["s", "sec", "secs", "second", "seconds"]),
    (60, &["m", "min", "mins", "minute", "minutes"]),
    (3600, &["h", "hr", "hrs", "hour", "hours"]),
    (86_400, &["d", "day", "days"]),
    (604_800, &["w", "week", "weeks"]),
];

/// A number such as `1.5` and the letters that follow it.
pub(crate) struct Quantity<'a> {
    /// The digits, without the point.
    digits: u128,
    /// The power of ten that divides them.
    divisor: u128,
    pub(crate) unit: &'a str,
}

impl Quantity<'_> {
    /// The quantity at the start of `text`, and the rest. Blanks may surround the number and the unit.
    pub(crate) fn split(text: &str) -> Option<(Quantity<'_>, &str)> {
        let (number, rest) = split_while(text, |c| c.is_ascii_digit() || c == '.');
        let (unit, rest) = split_while(rest, |c| c.is_ascii_alphabetic());
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let digits = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(u32::try_from(fraction.len()).ok()?)?;
        Some((Quantity { digits, divisor, unit }, rest.trim_start()))
    }

    /// The number times `factor`, rounded down, and whether that is exact.
    pub(crate) fn times(&self, factor: u64) -> Option<(u64, bool)> {
        let product = self.digits.checked_mul(factor.into())?;
        Some((u64::try_from(product / self.divisor).ok()?, product.is_multiple_of(self.divisor)))
    }
}

fn split_while(text: &str, takes: impl Fn(char) -> bool) -> (&str, &str) {
    let text = text.trim_start();
    text.split_at(text.find(|c| !takes(c)).unwrap_or(text.len()))
}

/// The whole seconds of a duration such as `90s`, `1.5 h` or `1h30m`. Every number needs a unit.
#[must_use]
pub fn seconds(mut text: &str) -> Option<u64> {
    let mut total: u64 = 0;
    loop {
        let (quantity, rest) = Quantity::split(text)?;
        // systemd and others read "M" as months.
        let is_unit = |name: &&str| quantity.unit != "M" && name.eq_ignore_ascii_case(quantity.unit);
        let (factor, _) = TIME_UNITS.iter().find(|(_, names)| names.iter().any(is_unit))?;
        let (seconds, _) = quantity.times(*factor).filter(|(_, exact)| *exact)?;
        total = total.checked_add(seconds)?;
        if rest.is_empty() {
            return Some(total);
        }
        text = rest;
    }
}
