//! Sends spans and log records to an OpenTelemetry collector, by OTLP over HTTP.

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, Result};
use evermint_runtime::catch_panic;
use evermint_runtime::incidents::Incident;
use opentelemetry::logs::{Logger as _, LoggerProvider as _};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_otlp::{
    LogExporter, RetryPolicy, SpanExporter, WithExportConfig, WithHttpConfig,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::logs::{LogBatch, LogExporter as _, SdkLogRecord, SdkLoggerProvider};
use opentelemetry_sdk::trace::{SpanData, SpanExporter as _};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// Spans that wait for the export. Further ones are dropped.
const WAITING_MAX: usize = 4_096;
/// Spans in one request.
const BATCH_MAX: usize = 512;
/// Time for one request.
pub const EXPORT: Duration = Duration::from_secs(5);
/// Time for all attempts of one export.
const ATTEMPTS: Duration = Duration::from_mins(1);
/// Longest pause between attempts, unless the collector names one.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The exporter repeats a request after a lost connection, and after the statuses that the
/// specification lists.
fn configured<B: WithExportConfig + WithHttpConfig>(builder: B, endpoint: &str) -> Result<B> {
    let http = evermint_net::http::client().timeout(EXPORT);
    let retries = RetryPolicy::default()
        .with_max_retries(usize::MAX)
        .with_max_delay(PAUSE_MAX);
    Ok(builder
        .with_http_client(http.build().context("an HTTP client for OTLP")?)
        .with_retry_policy(retries)
        .with_timeout(ATTEMPTS)
        .with_endpoint(endpoint))
}

/// An endpoint for log records.
#[derive(Debug)]
pub struct Logs {
    exporter: LogExporter,
    /// A blank record to clone, because only a logger can create one.
    empty: SdkLogRecord,
}

impl Logs {
    /// `resource` describes the source of all records.
    ///
    /// # Errors
    /// If the endpoint is not a URL.
    pub fn new(endpoint: &str, resource: Vec<KeyValue>) -> Result<Self> {
        let mut exporter = configured(LogExporter::builder().with_http(), endpoint)?.build()?;
        exporter.set_resource(&Resource::builder_empty().with_attributes(resource).build());
        let empty = SdkLoggerProvider::builder()
            .build()
            .logger("evermint")
            .create_log_record();
        Ok(Self { exporter, empty })
    }

    /// Sends one record for each item, in one request.
    ///
    /// # Errors
    /// If the collector refuses them, or is unavailable for a minute.
    pub async fn send<T: Sync>(&self, items: &[T], fill: fn(&T, &mut SdkLogRecord)) -> Result<()> {
        let mut records = vec![self.empty.clone(); items.len()];
        for (item, record) in items.iter().zip(&mut records) {
            fill(item, record);
        }
        let scope = InstrumentationScope::builder("evermint").build();
        let batch: Vec<_> = records.iter().map(|record| (record, &scope)).collect();
        Ok(self.exporter.export(LogBatch::new(&batch)).await?)
    }
}

/// Exports the spans of a service to `endpoint`. The task ends after the last span when all senders
/// are gone.
///
/// # Errors
/// If the endpoint is not a URL.
pub fn start_export(
    endpoint: &str,
    service: &'static str,
    instance: String,
) -> Result<(mpsc::Sender<SpanData>, JoinHandle<()>)> {
    let exporter = configured(SpanExporter::builder().with_http(), endpoint)?.build();
    let mut exporter = exporter.with_context(|| format!("trace_endpoint {endpoint:?}"))?;
    let resource = Resource::builder_empty()
        .with_service_name(service)
        .with_attribute(KeyValue::new("service.instance.id", instance));
    exporter.set_resource(&resource.build());
    let (spans, mut waiting) = mpsc::channel(WAITING_MAX);
    let task = tokio::spawn(async move {
        while catch_panic("trace export", export(&exporter, &mut waiting))
            .await
            .is_none()
        {}
    });
    Ok((spans, task))
}

/// Sends spans in batches until the channel is closed. Warns once for each run of failures.
async fn export(exporter: &SpanExporter, waiting: &mut mpsc::Receiver<SpanData>) {
    let mut works = true;
    loop {
        let mut batch = Vec::new();
        if waiting.recv_many(&mut batch, BATCH_MAX).await == 0 {
            return;
        }

        // The exporter retries for a minute, but operators should see the problem sooner.
        let mut exporting = pin!(exporter.export(batch));
        let exported = match timeout(EXPORT, &mut exporting).await {
            Ok(exported) => exported,
            Err(_) => {
                Incident::Traces.record("the trace collector is slow or unavailable");
                exporting.await
            }
        };

        if exported.is_err() {
            Incident::Traces.record("the trace collector did not accept spans");
        }
        if let Err(error) = &exported
            && works
        {
            tracing::warn!(%error, "cannot export traces; they are lost until this works again");
        }
        works = exported.is_ok();
    }
}
