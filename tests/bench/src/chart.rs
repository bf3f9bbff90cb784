//! Draws the geometric means as SVG. The axis is logarithmic, so half as fast and twice as fast get equal bars.

use crate::rows::Class;
use crate::summary::Mean;
use crate::table::number;

const WIDTH: f64 = 900.0;
/// The positions of the ends of the axis. Labels are to its left, and values to its right.
const AXIS: (f64, f64) = (430.0, 830.0);
const TOP: f64 = 60.0;
const LINE: f64 = 20.0;

/// One bar for each mean.
#[must_use]
pub fn svg(means: &[Mean]) -> String {
    let exponents = || means.iter().map(|mean| mean.ratio.log2());
    let (low, high) =
        (exponents().fold(-1.0_f64, f64::min).floor(), exponents().fold(1.0_f64, f64::max).ceil());
    let position = |exponent: f64| AXIS.0 + (AXIS.1 - AXIS.0) * (exponent - low) / (high - low);
    let height = TOP + LINE * means.len() as f64 + 10.0;
    let mut parts = vec![
        format!(
            "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 {WIDTH} {height}' font-family='sans-serif' font-size='12'>"
        ),
        rectangle((0.0, WIDTH), (0.0, height), "white"),
        text(
            WIDTH / 2.0,
            20.0,
            "middle",
            "Speed divided by the peer's: geometric means, without cached rows",
        ),
    ];
    for exponent in (low as i32)..=(high as i32) {
        let (x, factor) = (position(f64::from(exponent)), 2.0_f64.powi(exponent.abs()));
        let label = if exponent < 0 { format!("1/{factor}") } else { factor.to_string() };
        parts.push(text(x, TOP - 8.0, "middle", &label));
        parts.push(rectangle(
            (x - 0.5, x + 0.5),
            (TOP, height),
            if exponent == 0 { "black" } else { "#ddd" },
        ));
    }
    for (line, mean) in means.iter().enumerate() {
        let y = TOP + LINE * line as f64;
        let label = format!("{} ÷ {}: {}", mean.kind.title(), mean.peer.title(), mean.class.title());
        let colour = if mean.class == Class::Data { "#0072b2" } else { "#e69f00" };
        parts.push(text(AXIS.0 - 10.0, y + 14.0, "end", &label));
        parts.push(rectangle((position(0.0), position(mean.ratio.log2())), (y + 3.0, y + 17.0), colour));
        parts.push(text(WIDTH - 20.0, y + 14.0, "end", &number(mean.ratio)));
    }
    parts.join("\n") + "\n</svg>\n"
}

fn rectangle((from, to): (f64, f64), (top, bottom): (f64, f64), colour: &str) -> String {
    let (x, width, height) = (from.min(to), (to - from).abs(), bottom - top);
    format!("<rect x='{x:.1}' width='{width:.1}' y='{top}' height='{height}' fill='{colour}'/>")
}

fn text(x: f64, y: f64, anchor: &str, content: &str) -> String {
    format!("<text x='{x:.1}' y='{y}' text-anchor='{anchor}'>{content}</text>")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::Row;
    use crate::systems::Kind;

    #[test]
    fn inverse_ratios_get_equal_bars_on_opposite_sides() {
        let (kind, peer, class) = (Kind::PlexusCluster, Kind::Ceph, Class::Data);
        let chart =
            svg(&[0.25, 4.0].map(|ratio| Mean { kind, peer, class, ratio, lowest: (Row::ColdRead, ratio) }));
        for part in ["x='430.0' width='200.0'", "x='630.0' width='200.0'", ">1/4<", "÷ CephFS 2+1: data"] {
            assert!(chart.contains(part), "{part} is not in {chart}");
        }
    }
}
