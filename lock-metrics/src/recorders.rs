//! Reports to the recorders of both versions of the `metrics` crate.
//!
//! Each version has its own global recorder, and an exporter installs only one of them. The other
//! modules describe their labels with the types of 0.24.

use std::time::Duration;

use metrics::Label;

use crate::catalogue::{CATALOGUE, Kind, Metric};

/// Defines a handle that updates one series in all recorders.
macro_rules! handle {
    ($handle:ident, $register:ident, $($update:ident($value:ty)),+) => {
        #[derive(Clone)]
        pub(crate) struct $handle {
            v024: metrics::$handle,
            v025: metrics025::$handle,
        }

        impl $handle {
            pub(crate) fn register(name: &'static str, labels: Vec<Label>) -> Self {
                Self {
                    v025: metrics025::$register!(name, labels_for_025(&labels)),
                    v024: metrics::$register!(name, labels),
                }
            }

            $(pub(crate) fn $update(&self, value: $value) {
                self.v024.$update(value);
                self.v025.$update(value);
            })+
        }
    };
}

handle!(Counter, counter, increment(u64));
handle!(Gauge, gauge, increment(f64), set(f64));
handle!(Histogram, histogram, record(Duration));

fn labels_for_025(labels: &[Label]) -> Vec<metrics025::Label> {
    let convert =
        |label: &Label| metrics025::Label::new(label.key().to_owned(), label.value().to_owned());
    labels.iter().map(convert).collect()
}

/// Registers each metric's unit and description with all recorders.
pub(crate) fn describe() {
    macro_rules! describe_to {
        ($version:ident) => {{
            use $version::{Unit, describe_counter, describe_gauge, describe_histogram};

            for Metric { name, kind, help, .. } in CATALOGUE {
                match kind {
                    Kind::Counter => describe_counter!(*name, Unit::Count, *help),
                    Kind::Gauge if name.ends_with("_seconds") => {
                        describe_gauge!(*name, Unit::Seconds, *help);
                    }
                    Kind::Gauge => describe_gauge!(*name, Unit::Count, *help),
                    Kind::Histogram => describe_histogram!(*name, Unit::Seconds, *help),
                }
            }
        }};
    }

    describe_to!(metrics);
    describe_to!(metrics025);
}
