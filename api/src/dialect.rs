//! Handles all differences between the APIs of LXD and Incus. The client's `User-Agent` selects the dialect.

use basalt_model::StateView;
use http::header::USER_AGENT;
use http::{HeaderMap, HeaderValue};

use crate::error::Error;
use crate::metrics::NamingScheme;

/// Type of client, and therefore of the server that Basalt claims to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Dialect {
    /// `lxc`, pylxd, Ansible, and clients that do not identify themselves.
    Lxd,
    /// `incus` and tools built on its client.
    Incus,
}

impl Dialect {
    /// Detects the dialect from the caller's `User-Agent`.
    pub(crate) fn from_user_agent(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT).and_then(|v| v.to_str().ok()).unwrap_or_default();
        if agent.to_ascii_lowercase().contains("incus") { Dialect::Incus } else { Dialect::Lxd }
    }

    /// Returns the field `environment.server` of `GET /1.0`.
    pub(crate) fn server_name(self) -> &'static str {
        match self {
            Dialect::Lxd => "lxd",
            Dialect::Incus => "incus",
        }
    }

    /// Returns the field `environment.server_version` of `GET /1.0`: the version whose formats Basalt implements.
    pub(crate) fn server_version(self) -> &'static str {
        match self {
            Dialect::Lxd => "5.0.2",
            Dialect::Incus => "6.0.4",
        }
    }

    /// Returns the metric names to use when the request does not choose any.
    pub(crate) fn metric_naming(self) -> NamingScheme {
        match self {
            Dialect::Lxd => NamingScheme::Lxd,
            Dialect::Incus => NamingScheme::Incus,
        }
    }
}

/// Returns a request header that LXD clients prefix with `X-LXD-` and Incus clients with `X-Incus-`.
pub(crate) fn prefixed_header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    ["x-incus-", "x-lxd-"].iter().find_map(|prefix| headers.get(format!("{prefix}{name}"))?.to_str().ok())
}

/// Like [`prefixed_header`], for the name of an object, which may contain non-ASCII characters. Returns an empty string
/// if the header is missing.
///
/// # Errors
/// The name is not in UTF-8.
pub(crate) fn prefixed_utf8_header<'a>(headers: &'a HeaderMap, name: &str) -> Result<&'a str, Error> {
    let value = ["x-incus-", "x-lxd-"].iter().find_map(|prefix| headers.get(format!("{prefix}{name}")));
    let bytes = value.map_or(&[][..], HeaderValue::as_bytes);
    std::str::from_utf8(bytes).map_err(|_| Error::invalid(name, "is not in UTF-8"))
}

/// Whether a query parameter is `target=none` on a standalone server. Such a server reports `none` as the location of
/// its objects, and clients send that back. In a cluster of several members, `none` is an ordinary name.
pub(crate) fn is_standalone_target(view: &StateView, parameter: &str, value: &str) -> bool {
    (parameter, value) == ("target", "none") && view.members.len() < 2
}

/// Supported API extensions: those of LXD and Incus under their names, and Basalt's own. Clients choose the features to
/// offer from this list, so it contains only what works.
pub(crate) const EXTENSIONS: &[&str] = &[
    "access_management",
    "access_management_tls",
    "agent_config_drive",
    "agent_nic_config",
    "api_filtering",
    "audit_log",
    "auth_api_tokens",
    "auth_local_users",
    "auth_logins",
    "backup_compression",
    "backup_compression_algorithm",
    "backup_enclosed_volumes",
    "backup_import_move",
    "backup_import_volumes",
    "backup_override_name",
    "certificate_project",
    "certificate_token",
    "certificate_update",
    "cloud_init",
    "cluster_internal_copy",
    "cluster_internal_custom_volume_copy",
    "cluster_member_state",
    "clustering",
    "clustering_architecture",
    "clustering_config",
    "clustering_description",
    "clustering_edit_roles",
    "clustering_evacuation",
    "clustering_failure_domains",
    "clustering_groups",
    "clustering_groups_config",
    "clustering_groups_vm_cpu_definition",
    "clustering_join",
    "clustering_join_token",
    "clustering_roles",
    "clustering_server_address",
    "clustering_update_cert",
    "console",
    "console_force",
    "console_vga_type",
    "console_vnc_type",
    "container_backup",
    "container_backup_override_pool",
    "container_copy_project",
    "container_disk_shift",
    "container_edit_metadata",
    "container_exec_recording",
    "container_exec_signal_handling",
    "container_exec_user_group_cwd",
    "container_full",
    "container_incremental_copy",
    "container_nic_ipfilter",
    "container_nic_ipvlan",
    "container_nic_ipvlan_gateway",
    "container_only_migration",
    "container_push",
    "container_push_target",
    "container_snapshot_stateful_migration",
    "custom_block_volumes",
    "custom_volume_backup",
    "custom_volume_iso",
    "custom_volume_refresh",
    "custom_volume_refresh_exclude_older_snapshots",
    "custom_volume_sftp",
    "custom_volume_snapshot_expiry",
    "dev_incus_events",
    "dev_incus_images",
    "devlxd_events",
    "devlxd_images",
    "directory_manipulation",
    "disk_io_bus",
    "disk_io_bus_usb",
    "disk_io_cache",
    "doctor",
    "error_cause",
    "etag",
    "event_lifecycle",
    "event_lifecycle_name_and_project",
    "event_lifecycle_requestor_address",
    "event_location",
    "event_project",
    "explicit_trust_token",
    "file_append",
    "file_delete",
    "file_details",
    "file_follow_symlink",
    "file_get_symlink",
    "file_storage_volume",
    "file_symlinks",
    "image_compression_algorithm",
    "image_copy_profile",
    "image_create_aliases",
    "image_force_refresh",
    "image_source_project",
    "image_types",
    "images_all_projects",
    "images_push_relay",
    "images_target_project",
    "instance_access",
    "instance_all_projects",
    "instance_allow_inconsistent_copy",
    "instance_auto_restart",
    "instance_bulk_state_change",
    "instance_console_screenshot",
    "instance_create_start",
    "instance_end_events",
    "instance_get_full",
    "instance_move_config",
    "instance_nic_network",
    "instance_placement",
    "instance_pool_move",
    "instance_project_move",
    "instance_protection",
    "instance_ready_state",
    "instance_state_cpu_time",
    "instance_watch",
    "instances",
    "instances_rebuild",
    "instances_state_selective_recursion",
    "instances_state_total",
    "metadata_configuration",
    "metrics",
    "migration_stateful",
    "network",
    "network_acl",
    "network_acl_log",
    "network_acls_all_projects",
    "network_address_set",
    "network_allocations",
    "network_bridge_acl",
    "network_bridge_acl_devices",
    "network_bridge_scope",
    "network_dns",
    "network_dns_records",
    "network_forward",
    "network_leases",
    "network_load_balancer",
    "network_load_balancer_health_check",
    "network_load_balancer_state",
    "network_nat_order",
    "network_ovn_acl",
    "network_ovn_external_subnets",
    "network_ovn_nat",
    "network_ovn_state_addresses",
    "network_peer",
    "network_physical_ovn_ingress_mode",
    "network_state",
    "network_state_ovn",
    "network_state_ovn_lr",
    "network_state_ovn_ls",
    "network_type_ovn",
    "network_type_physical",
    "network_vxlan_interface",
    "network_vxlan_ttl",
    "network_zones_all_projects",
    "networks_all_projects",
    "oidc",
    "oidc_claim",
    "oidc_groups_claim",
    "oidc_scopes",
    "operations_get_query_all_projects",
    "patch",
    "pci_device_type",
    "profile_usedby",
    "profiles_all_projects",
    "project_access",
    "project_usage",
    "projects",
    "projects_force_delete",
    "projects_images_remote_cache_expiry",
    "projects_limits",
    "projects_limits_disk_pool",
    "projects_limits_traffic",
    "projects_limits_uplink_ips",
    "projects_networks",
    "projects_networks_restricted_uplinks",
    "projects_networks_zones",
    "projects_restricted_cluster_groups",
    "projects_restricted_cluster_target",
    "projects_restrictions",
    "proxy",
    "proxy_haproxy_protocol",
    "proxy_nat",
    "proxy_tcp_udp_multi_port_handling",
    "proxy_unix",
    "proxy_unix_dac_properties",
    "resources",
    "resources_v2",
    "restrict_dev_incus",
    "restrict_devlxd",
    "server_supported_storage_drivers",
    "snapshot_expiry",
    "snapshot_expiry_creation",
    "snapshot_schedule_aliases",
    "snapshot_scheduling",
    "storage",
    "storage_api_local_volume_handling",
    "storage_api_project",
    "storage_api_remote_volume_handling",
    "storage_api_remote_volume_snapshot_copy",
    "storage_api_volume_rename",
    "storage_api_volume_snapshots",
    "storage_instance_volume_user_keys",
    "storage_shifted",
    "storage_unmapped",
    "storage_volume_project_move",
    "storage_volume_state",
    "storage_volumes_all_projects",
    "storage_volumes_created_at",
    "tpm_device_type",
    "unix_priv_drop",
    "usage_history",
    "usedby_consistency",
    "virtual-machines",
    "vm_boot_priority",
    "volume_snapshot_scheduling",
    "warnings",
    "web_address",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_agent_selects_the_dialect() {
        let of = |agent: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(USER_AGENT, agent.parse().unwrap());
            Dialect::from_user_agent(&headers)
        };
        assert_eq!(of("Incus 6.0.4 (Linux; x86_64; 6.1.0)"), Dialect::Incus);
        assert_eq!(of("LXD 5.0.2 (Linux; x86_64; 6.1.0)"), Dialect::Lxd);
        assert_eq!(of("python-requests/2.28"), Dialect::Lxd);
        assert_eq!(Dialect::from_user_agent(&HeaderMap::new()), Dialect::Lxd);
    }

    #[test]
    fn names_in_headers_may_be_any_utf8() {
        let mut headers = HeaderMap::new();
        assert_eq!(prefixed_utf8_header(&headers, "name"), Ok(""));
        for (bytes, name) in [("Bücher".as_bytes(), Some("Bücher")), (b"B\xfccher", None)] {
            headers.insert("x-lxd-name", HeaderValue::from_bytes(bytes).unwrap());
            assert_eq!(prefixed_utf8_header(&headers, "name").ok(), name);
        }
    }

    #[test]
    fn extensions_are_sorted_and_unique() {
        assert!(EXTENSIONS.windows(2).all(|pair| pair[0] < pair[1]));
    }
}
