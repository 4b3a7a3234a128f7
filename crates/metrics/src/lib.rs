//! Metrics of replicas and agents, in the text format of Prometheus.
//!
//! [`metrics!`] declares a struct of metrics. Names follow the
//! [conventions](https://prometheus.io/docs/practices/naming/): counters end in `_total`, and units
//! are seconds and bytes. No label may have an unbounded number of values.
//!
//! `docs/concepts/README.md` defines the product's terms.

use prometheus::core::Collector;
use prometheus::{Encoder as _, HistogramOpts, Opts, Registry, TextEncoder};
pub use prometheus::{
    Gauge, GaugeVec, Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec,
};

/// The content type of [`render`]'s text.
pub const CONTENT_TYPE: &str = prometheus::TEXT_FORMAT;

/// Upper bounds of histograms, in seconds: from a disk write to a slow issuer.
const SECONDS: [f64; 12] = [
    0.000_5, 0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0, 2.5, 10.0, 30.0,
];

/// One type of metric.
pub trait Metric: Clone + Collector + 'static {
    /// Creates a metric that counts nothing yet.
    fn create(name: &str, help: &str, labels: &[&str]) -> Self;
}

macro_rules! metric {
    ($($type:ty: $options:ident, $labels:ident => $new:expr;)*) => {$(
        impl Metric for $type {
            fn create(name: &str, help: &str, $labels: &[&str]) -> Self {
                let $options = Opts::new(name, help);
                $new.expect("names of metrics and labels are valid")
            }
        }
    )*};
}

metric! {
    IntCounter: options, _labels => Self::with_opts(options);
    IntCounterVec: options, labels => Self::new(options, labels);
    IntGauge: options, _labels => Self::with_opts(options);
    IntGaugeVec: options, labels => Self::new(options, labels);
    Gauge: options, _labels => Self::with_opts(options);
    GaugeVec: options, labels => Self::new(options, labels);
    Histogram: options, _labels => Self::with_opts(HistogramOpts::from(options).buckets(SECONDS.into()));
    HistogramVec: options, labels => Self::new(HistogramOpts::from(options).buckets(SECONDS.into()), labels);
}

/// Declares a struct of metrics. The comment of a field is the metric's description.
///
/// ```
/// evermint_metrics::metrics! {
///     /// Metrics of a kitchen.
///     pub struct Kitchen {
///         /// Meals that were served.
///         meals: IntCounterVec = "kitchen_meals_total", "dish";
///     }
/// }
/// let kitchen = Kitchen::default();
/// kitchen.meals.with_label_values(&["soup"]).inc();
/// let text = evermint_metrics::render(kitchen.collectors());
/// assert!(text.ends_with("\nkitchen_meals_total{dish=\"soup\"} 1\n"));
/// ```
#[macro_export]
macro_rules! metrics {
    (
        $(#[$meta:meta])* $vis:vis struct $name:ident {
            $($(#[doc = $help:literal])+ $field:ident: $type:ident = $metric:literal $(, $label:literal)*;)*
        }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug)]
        $vis struct $name {
            $($(#[doc = $help])+ $vis $field: $crate::$type,)*
        }

        impl Default for $name {
            fn default() -> Self {
                Self {
                    $($field: $crate::Metric::create($metric, concat!($($help),+).trim_ascii(), &[$($label),*]),)*
                }
            }
        }

        impl $name {
            /// All metrics of the struct, for [`render`]($crate::render).
            $vis fn collectors(&self) -> $crate::Collectors {
                vec![$(Box::new(self.$field.clone()),)*]
            }
        }
    };
}

/// Metrics that are written together.
pub type Collectors = Vec<Box<dyn Collector>>;

/// Writes metrics in the text format. Metrics without a value are left out.
///
/// # Panics
/// If two metrics have the same name.
pub fn render(metrics: Collectors) -> String {
    let registry = Registry::new();
    for metric in metrics {
        let registered = registry.register(metric);
        registered.expect("names of metrics are unique");
    }
    let mut text = Vec::new();
    let encoded = TextEncoder::new().encode(&registry.gather(), &mut text);
    encoded.expect("metrics can be encoded, and a vector accepts every write");
    String::from_utf8_lossy(&text).into_owned()
}

/// A table in Markdown with the name, the labels and the description of each metric, by name.
pub fn reference(metrics: &Collectors) -> String {
    let descriptions = metrics.iter().flat_map(|metric| metric.desc());
    let mut rows: Vec<String> = descriptions
        .map(|metric| {
            let labels: Vec<String> = metric
                .variable_labels
                .iter()
                .map(|l| format!("`{l}`"))
                .collect();
            format!(
                "| `{}` | {} | {} |\n",
                metric.fq_name,
                labels.join(", "),
                metric.help
            )
        })
        .collect();
    rows.sort();
    format!(
        "| metric | labels | meaning |\n| --- | --- | --- |\n{}",
        rows.concat()
    )
}

/// The sum of the series of `counters` in which a label has this value.
pub fn total(counters: &IntCounterVec, value: &str) -> f64 {
    let families = counters.collect();
    let series = families.iter().flat_map(|family| family.get_metric());
    let meant = series.filter(|series| {
        series
            .get_label()
            .iter()
            .any(|label| label.value() == value)
    });
    meant.map(|series| series.get_counter().get_value()).sum()
}

/// Counts something in a gauge until it is dropped.
#[derive(Debug)]
pub struct Counted(IntGauge);

impl Counted {
    /// Adds one to the gauge.
    pub fn new(gauge: &IntGauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.dec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn something_is_counted_while_it_lasts() {
        let gauge = IntGauge::create("running", "Running calls.", &[]);
        let call = Counted::new(&gauge);
        assert_eq!(gauge.get(), 1);
        drop(call);
        assert_eq!(gauge.get(), 0);
    }
}
