//! After the replicated state has been restored from a backup, withdraws the access that needs no stored credential:
//! group mappings of the identity provider, public images and unauthenticated metrics. Such access may have been
//! revoked since the backup was made, and disabling the restored identities does not end it.

use basalt_model::ClusterState;
use basalt_model::keys::cluster::CORE_METRICS_AUTHENTICATION;

/// Withdraws the three kinds of access. Returns a message with the commands that grant them again, or an empty string
/// if nothing was withdrawn.
pub(super) fn withdraw(state: &mut ClusterState) -> String {
    let mut commands = Vec::new();
    // If the mappings stayed, a user who has no identity in the backup would get a new, enabled identity with the
    // mapped groups at the next login.
    for (name, mapping) in std::mem::take(&mut state.access.provider_groups).iter() {
        let groups: String =
            mapping.groups.iter().map(|group| format!(" --group {}", quoted(group.as_str()))).collect();
        commands.push(format!("auth identity-provider-group create{groups} -- {}", quoted(name)));
    }
    let public_images: Vec<_> =
        state.images.iter().filter(|(_, image)| image.public).map(|(key, _)| key.clone()).collect();
    for key in public_images {
        if let Some(image) = state.images.get_mut(&key) {
            image.public = false;
            commands.push(format!("image edit {} --project {}  # public: true", image.fingerprint, image.project));
        }
    }
    if !CORE_METRICS_AUTHENTICATION.of(&state.config) {
        state.config.remove(CORE_METRICS_AUTHENTICATION.name());
        commands.push(format!("config set {}=false", CORE_METRICS_AUTHENTICATION.name()));
    }
    if commands.is_empty() {
        return String::new();
    }
    format!(
        "\nGroups of the identity provider and anonymous callers have lost their access, as it may have been revoked since. \
         Grant again what should still apply:\n  basalt {}",
        commands.join("\n  basalt ")
    )
}

/// Quotes a word for the shell.
fn quoted(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}
