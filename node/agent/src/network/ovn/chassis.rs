//! Identity of this host as a chassis: written to the switch's database if it is configured, read from there otherwise.

use std::collections::BTreeMap;
use std::time::Duration;

use basalt_ovn::vswitch::{Error, SwitchSettings};
use basalt_runtime::{Backoff, Shutdown, chain};

use super::{DATAPATH_TYPE_KEY, Overlay};

impl Overlay {
    /// Keeps the host's identity in the switch equal to the configuration, and publishes it. Ends at shutdown.
    pub async fn run(&self, shutdown: Shutdown) {
        let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
        let mut watch = self.switch.watch();
        loop {
            let retry_delay = match self.write_identity_and_read_facts().await {
                Ok(facts) => {
                    backoff.reset();
                    self.publish_chassis_name(&facts);
                    None
                }
                Err(error) => {
                    let error = chain(&error);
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

    async fn write_identity_and_read_facts(&self) -> Result<SwitchSettings, Error> {
        let options = &self.options;
        let external_ids = [
            ("system-id", options.chassis.clone()),
            ("ovn-encap-type", options.encap_type.clone()),
            ("ovn-encap-ip", options.encap_address.map(|ip| ip.to_string())),
            ("ovn-remote", options.southbound.clone()),
            (DATAPATH_TYPE_KEY, options.datapath.clone()),
        ];
        // Values that are not configured are not ours to remove.
        let external_ids: BTreeMap<_, _> = external_ids
            .into_iter()
            .filter(|(_, value)| value.is_some())
            .map(|(key, value)| (key.to_owned(), value))
            .collect();
        self.switch.set_external_ids(&external_ids).await?;
        self.switch.facts().await
    }

    /// Publishes the chassis name once the host also has a tunnel endpoint: without one, it could not forward traffic.
    fn publish_chassis_name(&self, facts: &SwitchSettings) {
        let chassis = if facts.encap_ip.is_some() && facts.remote.is_some() { facts.system_id.clone() } else { None };
        self.chassis.send_if_modified(|published| {
            let has_changed = chassis.is_some() && *published != chassis;
            if has_changed {
                tracing::info!(
                    chassis = chassis.as_deref().unwrap_or_default(),
                    "this host is ready for logical networks"
                );
                published.clone_from(&chassis);
            }
            has_changed
        });
    }
}
