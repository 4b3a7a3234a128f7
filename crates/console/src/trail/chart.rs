//! The geometry of a bar chart. All lengths are percentages, so the SVG fits any width while its
//! text keeps its size.

/// The part of its slot that a bar fills.
const FILL: f64 = 0.8;
/// Least height of a bar that is not 0, in percent.
const HEIGHT_MIN: f64 = 1.5;

pub(super) struct Chart {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    /// The chart in a sentence.
    pub(super) summary: String,
    pub(super) bars: Vec<Bar>,
    /// The horizontal lines: position and label.
    pub(super) levels: Vec<(String, u64)>,
    /// The labels of the horizontal axis: position, alignment and text.
    pub(super) ticks: Vec<(String, &'static str, String)>,
    /// The width of the left part of the chart, for which there is no data.
    pub(super) unknown: Option<String>,
}

pub(super) struct Bar {
    pub(super) x: String,
    pub(super) y: String,
    pub(super) width: String,
    pub(super) height: String,
    pub(super) value: Value,
}

/// What a bar shows.
pub(super) struct Value {
    pub(super) label: String,
    pub(super) count: u64,
    pub(super) tone: &'static str,
}

pub(super) fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

/// The end of an axis for `max`: the next of 2, 4, 6, 8, 10, 20, 40 and so on. Its half is a whole
/// number.
fn axis_end(max: u64) -> u64 {
    let powers = (0..u64::MAX.ilog10()).map(|power| 10_u64.pow(power));
    let mut ends = powers.flat_map(|power| [2, 4, 6, 8, 10].map(|step| step * power));
    ends.find(|end| *end >= max).unwrap_or(max)
}

impl Chart {
    pub(super) fn new(
        id: &'static str,
        title: &'static str,
        summary: String,
        values: Vec<Value>,
    ) -> Self {
        let end = axis_end(values.iter().map(|value| value.count).max().unwrap_or(0));
        let slot = 1.0 / values.len() as f64;
        let bars = values.into_iter().enumerate().map(|(n, value)| {
            let height = (value.count as f64 / end as f64).max(HEIGHT_MIN / 100.0);
            Bar {
                x: percent((n as f64 + (1.0 - FILL) / 2.0) * slot),
                y: percent(1.0 - height),
                width: percent(FILL * slot),
                height: percent(height),
                value,
            }
        });
        let levels = [(0.0, end), (0.5, end / 2), (1.0, 0)];
        Self {
            id,
            title,
            summary,
            bars: bars.filter(|bar| bar.value.count > 0).collect(),
            levels: levels.map(|(y, count)| (percent(y), count)).into(),
            ticks: Vec::new(),
            unknown: None,
        }
    }
}
