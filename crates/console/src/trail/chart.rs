//! The geometry of a bar chart. All lengths are percentages, so the SVG fits any width while its
//! text keeps its size.

/// The part of its slot that a bar fills.
const FILL: f64 = 0.8;
/// Least height of a bar that is not 0, as a part of the chart's.
const HEIGHT_MIN: f64 = 0.015;

pub(super) struct Chart {
    pub(super) id: &'static str,
    pub(super) title: &'static str,
    /// The chart in a sentence.
    pub(super) summary: String,
    pub(super) bars: Vec<Bar>,
    /// The labels of the horizontal axis: position, alignment and text.
    pub(super) ticks: Vec<(String, &'static str, String)>,
    /// The width of the left part of the chart, for which there is no data.
    pub(super) unknown: Option<String>,
}

pub(super) struct Bar {
    pub(super) label: String,
    pub(super) count: u64,
    pub(super) tone: &'static str,
}

pub(super) fn percent(share: f64) -> String {
    format!("{:.2}%", share * 100.0)
}

impl Chart {
    /// The end of the vertical axis: the next of 2, 4, 6, 8, 10, 20, 40 and so on. Its half is a
    /// whole number.
    fn axis_end(&self) -> u64 {
        let max = self.bars.iter().map(|bar| bar.count).max().unwrap_or(0);
        let powers = (0..u64::MAX.ilog10()).map(|power| 10_u64.pow(power));
        let mut ends = powers.flat_map(|power| [2, 4, 6, 8, 10].map(|step| step * power));
        ends.find(|end| *end >= max).unwrap_or(max)
    }

    /// The horizontal lines: position and label.
    pub(super) fn levels(&self) -> [(&'static str, u64); 3] {
        let end = self.axis_end();
        [("0%", end), ("50%", end / 2), ("100%", 0)]
    }

    /// The bars that are not 0, each with its x, y, width and height.
    pub(super) fn shapes(&self) -> Vec<(&Bar, [String; 4])> {
        let (end, slot) = (self.axis_end() as f64, 1.0 / self.bars.len() as f64);
        let shown = self.bars.iter().enumerate().filter(|(_, b)| b.count > 0);
        let shapes = shown.map(|(n, bar)| {
            let x = (n as f64 + (1.0 - FILL) / 2.0) * slot;
            let height = (bar.count as f64 / end).max(HEIGHT_MIN);
            (bar, [x, 1.0 - height, FILL * slot, height].map(percent))
        });
        shapes.collect()
    }
}
