//! The Prometheus metrics page. Metrics of instances can have the names that LXD or Incus use (`NamingScheme`). The
//! metrics that Basalt's components register in the `prometheus::Registry` always have Basalt's names.

// Metrics for the run state of instances, and for the health of their failover, standby copies and backups.
pub(crate) mod protection;
mod text;

use std::time::Duration;

use http::{Method, StatusCode};
use prometheus::{HistogramOpts, HistogramVec, Registry};

pub(crate) use text::{DaemonSample, InstanceSample, NamingScheme, render_page};

/// Time from receiving a request to the head of its response.
pub(crate) const REQUEST_DURATION_METRIC: &str = "basalt_api_request_duration_seconds";

/// Metrics of the API itself.
#[derive(Debug, Clone)]
pub(crate) struct ApiMetrics {
    request_durations: Option<HistogramVec>,
}

impl ApiMetrics {
    /// Registers the metrics. If that fails, for example because the registry already has them, the error is logged
    /// and the returned value records nothing.
    pub(crate) fn register(registry: &Registry) -> Self {
        let options = HistogramOpts::new(
            REQUEST_DURATION_METRIC,
            "Time from receiving a request to sending the response headers.",
        )
        .buckets(vec![0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0]);
        let histogram = HistogramVec::new(options, &["class", "method"])
            .and_then(|histogram| registry.register(Box::new(histogram.clone())).map(|()| histogram))
            .inspect_err(|error| tracing::error!(%error, "API metrics are not available"))
            .ok();
        ApiMetrics { request_durations: histogram }
    }

    pub(crate) fn record_response(&self, method: &Method, status: StatusCode, duration: Duration) {
        // Each label has a fixed set of values, so that callers cannot create new time series.
        let method = match method.as_str() {
            standard_method @ ("GET" | "HEAD" | "PUT" | "POST" | "PATCH" | "DELETE") => standard_method,
            _ => "other",
        };
        let class = match status.as_u16() / 100 {
            2 => "2xx",
            4 => "4xx",
            5 => "5xx",
            _ => "other",
        };
        if let Some(histogram) = &self.request_durations {
            histogram.with_label_values(&[class, method]).observe(duration.as_secs_f64());
        }
    }
}
