//! Maintains the settings that make this host an OVN chassis. Settings from the agent's configuration are written to
//! the Open vSwitch database; the other settings are read from it. `Overlay` is the part of the agent that connects
//! this host to logical networks.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_ovn::vswitch::{Error, SwitchSettings};
use basalt_runtime::{Backoff, Shutdown, error_chain};

use super::{DATAPATH_TYPE_KEY, Overlay};

impl Overlay {
    /// Keeps the chassis settings in Open vSwitch equal to the configuration, and publishes the chassis name on the
    /// watch channel `chassis_name`. Ends at shutdown.
    pub async fn run(&self, shutdown: Shutdown) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
        let mut watch = self.switch.watch();
        loop {
            let retry_delay = match self.write_identity_and_read_settings().await {
                Ok(settings) => {
                    backoff.reset();
                    self.publish_chassis_name(&settings);
                    None
                }
                Err(error) => {
                    let error = error_chain(&error);
                    tracing::warn!(error, "cannot configure this host for logical networks; trying again");
                    Some(backoff.next_delay())
                }
            };
            tokio::select! {
                () = shutdown.cancelled() => return,
                () = watch.changed(), if retry_delay.is_none() => {}
                () = tokio::time::sleep(retry_delay.unwrap_or_default()), if retry_delay.is_some() => {}
            }
        }
    }

    async fn write_identity_and_read_settings(&self) -> Result<SwitchSettings, Error> {
        let options = &self.options;
        let external_ids = [
            ("system-id", options.chassis.clone()),
            ("ovn-encap-type", options.encap_type.clone()),
            ("ovn-encap-ip", options.encap_address.map(|ip| ip.to_string())),
            ("ovn-remote", options.southbound.clone()),
            (DATAPATH_TYPE_KEY, options.datapath.clone()),
        ];
        // A key that is not configured keeps its value, which an administrator may have set.
        let external_ids: BTreeMap<_, _> = external_ids
            .into_iter()
            .filter(|(_, value)| value.is_some())
            .map(|(key, value)| (key.to_owned(), value))
            .collect();
        self.switch.set_external_ids(&external_ids).await?;
        self.switch.settings().await
    }

    /// Publishes the chassis name once the host also has a tunnel endpoint: without one, it could not forward traffic.
    fn publish_chassis_name(&self, settings: &SwitchSettings) {
        // `remote` is the address of the southbound database.
        let chassis =
            if settings.encap_ip.is_some() && settings.remote.is_some() { settings.system_id.clone() } else { None };
        self.chassis_name.send_if_modified(|published_name| {
            let has_changed = chassis.is_some() && *published_name != chassis;
            if has_changed {
                tracing::info!(
                    chassis = chassis.as_deref().unwrap_or_default(),
                    "this host is ready for logical networks"
                );
                published_name.clone_from(&chassis);
            }
            has_changed
        });
    }
}
