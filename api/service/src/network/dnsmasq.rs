//! Checks `raw.dnsmasq` before it is saved.

use basalt_model::access::Need;
use basalt_model::keys::bridge::RAW_DNSMASQ;
use basalt_model::network::Network;
use basalt_port::PortError;

use crate::call::Call;
use crate::error::Error;

/// Validates `raw.dnsmasq` of a network that is about to be saved, using this member's dnsmasq.
///
/// # Errors
/// The caller is not an administrator, or dnsmasq rejects a line.
pub(super) async fn check(call: &Call, network: &Network) -> Result<(), Error> {
    if network.config_value(RAW_DNSMASQ.name()).is_none() {
        return Ok(());
    }
    // Lines in `raw.dnsmasq` can name programs, and dnsmasq runs those even when it only checks the configuration.
    if !call.caller.rights.has_on_server(Need::EditCluster) {
        return Err(Error::Forbidden(format!(
            "{RAW_DNSMASQ} gives access to the host: ask an administrator to set it"
        )));
    }
    // `telemetry` is the port through which the API queries its own member.
    call.ports.telemetry.check_dnsmasq(network).await.map_err(|error| {
        if let PortError::Invalid(why) = error {
            Error::invalid(format!("config.{RAW_DNSMASQ}"), why)
        } else {
            error.into()
        }
    })
}
