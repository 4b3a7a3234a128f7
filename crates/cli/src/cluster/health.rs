//! `evermint health`: calls the standard gRPC health check of a gateway.

use anyhow::Result;
use evermint_process::exit::advised;
use evermint_process::stdio;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use crate::common::gateways::{ClientArgs, Gateways};

#[derive(clap::Args, Debug)]
pub struct HealthArgs {
    /// Check one gRPC service, such as evermint.v1.Bundles; the whole gateway if not given.
    #[arg(long, value_name = "NAME")]
    service: Option<String>,
}

impl HealthArgs {
    /// Asks the first reachable gateway.
    pub async fn run(self, client: &ClientArgs) -> Result<()> {
        let gateways = Gateways::new(client)?.without_probes();
        check(&gateways, self.service.unwrap_or_default()).await?;
        stdio::write(&format!("{} is serving\n", gateways.first()))
    }
}

/// Fails unless the gateway serves `service`. An empty name stands for the whole gateway.
pub async fn check(gateways: &Gateways, service: String) -> Result<()> {
    let request = HealthCheckRequest { service };
    let answer = gateways
        .open(async |connection| HealthClient::new(connection).check(request.clone()).await)
        .await?;
    let url = gateways.first();
    match answer.status() {
        ServingStatus::Serving => Ok(()),
        status => Err(advised(
            format!("{url} answers {}", status.as_str_name()),
            "`evermint cluster status --gateway OTHER_URL` shows the state of this replica",
        )),
    }
}
