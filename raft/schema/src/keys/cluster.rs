//! Cluster-wide keys (`GET /1.0`).
//!
//! The table begins with the kind of object, and a title and introduction for the manual. Each entry has the constant
//! and its type, the key's name, the check of its values, its default, and its description. An `OptionalKey` has no
//! default value; the text in that position tells users what applies while the key is unset. A `Family` stands for all
//! keys that match a pattern. `live` means that a change takes effect without a restart, and `since` gives the feature
//! level that introduced the key.
//!
//! Among the checks, `LINE` accepts one line of text, `EXPIRY` a duration such as `3H`, `ORIGIN` a web origin (a URL
//! without a path), and `REMOTES` a list of OVSDB server addresses.

use std::net::IpAddr;

use ipnet::IpNet;

use super::check::{
    ADDRESSES, ARCHITECTURE, BOOL, DOMAIN, EXPIRY, HTTPS_URL, LINE, NETWORKS, ORIGIN, PROXY, REMOTES, SIZE, TEXT,
    number, one_of, one_of_numbers,
};
use super::parse::Proxy;
use super::{Family, Key, OptionalKey, table};
use crate::level::{LEVEL_9, LEVEL_10};

table! {
    "server", "The cluster", "Set with `basalt config set`; they apply to every member.";

    AUDIT_SIZE: Key<u64> = "audit.size", SIZE, "256MiB",
        "Size of each member's audit log, beyond which its oldest records are deleted. Less than 1MiB counts as 1MiB.", live,
        since(LEVEL_10);
    ACME_AGREE_TOS: Key<bool> = "acme.agree_tos", BOOL, "false",
        "Whether you agree to the terms of service of the ACME certificate authority.", live, since(LEVEL_10);
    ACME_CA_URL: Key<String> = "acme.ca_url", HTTPS_URL, "https://acme-v02.api.letsencrypt.org/directory",
        "Directory of the ACME certificate authority.", live, since(LEVEL_10);
    ACME_DOMAIN: OptionalKey<String> = "acme.domain", DOMAIN, "none",
        "Domain for which the certificate of core.web_address is obtained and renewed by ACME.", live, since(LEVEL_10);
    ACME_EMAIL: OptionalKey<String> = "acme.email", LINE, "none",
        "Contact address for the ACME certificate authority.", live, since(LEVEL_10);
    AUTH_LOGIN_EXPIRY: Key<u64> = "auth.login_expiry", EXPIRY, "12H",
        "How long a new login is valid; at least one minute.", live, since(LEVEL_10);
    AUTH_REQUIRE_TOTP: Key<&'static str> = "auth.require_totp", one_of(&["none", "admins", "all"]), "none",
        "Local users who must enrol a second factor at their next login. Project managers count as admins.", live,
        since(LEVEL_10);
    BACKUPS_COMPRESSION_ALGORITHM: Key<&'static str> = "backups.compression_algorithm",
        one_of(&["bzip2", "gzip", "none", "xz", "zstd"]), "gzip",
        "Compression algorithm for backup files, if neither the request nor the project specifies one.", live, since(LEVEL_9);
    EVACUATION_PARALLELISM: Key<usize> = "cluster.evacuation_parallelism", number(1, 64), "8",
        "Number of instances moved or stopped concurrently when a member is evacuated or restored.", live,
        since(LEVEL_9);
    IMAGES_MINIMAL_REPLICA: Key<i64> = "cluster.images_minimal_replica",
        one_of_numbers(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"]), "3",
        "Number of members that hold a copy of each image; -1 for all.", live;
    JOIN_TOKEN_EXPIRY: Key<u64> = "cluster.join_token_expiry", EXPIRY, "3H",
        "How long a join token is valid.", live;
    MAX_VOTERS: OptionalKey<usize> = "cluster.max_voters", one_of_numbers(&["3", "5"]), "3, or 5 from seven members",
        "Number of voting members in the Raft group.", live;
    MIGRATION_CHANNELS: Key<u8> = "cluster.migration_channels", number(0, 16), "0",
        "Parallel connections for the memory in a live migration with QEMU (multifd). With 0, multifd is used only \
         for compression, with one connection.", live, since(LEVEL_10);
    OFFLINE_THRESHOLD: Key<u64> = "cluster.offline_threshold", number(5, 3600), "20",
        "Seconds without a response after which a member is considered offline.", live;
    TRANSFER_COMPRESSION: Key<bool> = "cluster.transfer_compression", BOOL, "false",
        "Whether copies, moves, standby copies and the memory of VMs are compressed with zstd between members. For slow \
         links.", live, since(LEVEL_9);
    CORE_HTTPS_TRUSTED_PROXY: OptionalKey<Vec<IpAddr>> = "core.https_trusted_proxy", ADDRESSES, "none",
        "Load balancers in front of the API whose PROXY protocol headers are trusted.", live, since(LEVEL_9);
    CORE_METRICS_AUTHENTICATION: Key<bool> = "core.metrics_authentication", BOOL, "true",
        "Whether /1.0/metrics requires a trusted certificate.", live;
    CORE_PROXY_HTTP: OptionalKey<Proxy> = "core.proxy_http", PROXY, "none",
        "Proxy for servers without TLS. Images are never downloaded from such servers: see core.proxy_https.", live,
        since(LEVEL_9);
    CORE_PROXY_HTTPS: OptionalKey<Proxy> = "core.proxy_https", PROXY, "none",
        "Proxy for connections to image servers.", live, since(LEVEL_9);
    CORE_PROXY_IGNORE_HOSTS: OptionalKey<String> = "core.proxy_ignore_hosts", LINE, "none",
        "Comma-separated hosts, domains, addresses and networks that are reached without the proxy; * for all.", live,
        since(LEVEL_9);
    CORE_REMOTE_TOKEN_EXPIRY: Key<u64> = "core.remote_token_expiry", EXPIRY, "1d",
        "How long a trust token is valid.", live;
    CORE_WEB_URL: OptionalKey<String> = "core.web_url", ORIGIN, "none",
        "Public URL of the web console, for login links and for logins by OpenID Connect.", live, since(LEVEL_10);
    IMAGES_AUTO_UPDATE_CACHED: Key<bool> = "images.auto_update_cached", BOOL, "true",
        "Whether images that were downloaded for an instance are kept up to date.", live;
    IMAGES_AUTO_UPDATE_INTERVAL: Key<u64> = "images.auto_update_interval", number(0, 8760), "6",
        "Hours between checks for image updates; 0 disables them.", live;
    IMAGES_COMPRESSION_ALGORITHM: Key<&'static str> = "images.compression_algorithm",
        one_of(&["bzip2", "gzip", "none", "xz", "zstd"]), "gzip",
        "Compression algorithm for images created from instances, if the request specifies none.", live, since(LEVEL_9);
    IMAGES_DEFAULT_ARCHITECTURE: OptionalKey<&'static str> = "images.default_architecture", ARCHITECTURE,
        "the architecture of the member that fetches the image",
        "Architecture to use when a server offers several under one image name, provided that a member has this \
         architecture.", live,
        since(LEVEL_9);
    IMAGES_REMOTE_ALLOWED_ADDRESSES: OptionalKey<Vec<IpNet>> = "images.remote_allowed_addresses", NETWORKS, "none",
        "Networks in which image servers and other clusters are allowed even if they are loopback or link-local.", live;
    IMAGES_REMOTE_CACHE_EXPIRY: Key<u64> = "images.remote_cache_expiry", number(0, 36_500), "10",
        "Days after which an unused image that was downloaded for an instance is deleted; 0 for never.", live;
    IMAGES_REMOTE_SIZE_LIMIT: Key<u64> = "images.remote_size_limit", SIZE, "20GiB",
        "Maximum size of an image downloaded from another server.", live;
    NETWORK_OVN_CA_CERT: OptionalKey<String> = "network.ovn.ca_cert", TEXT, "none",
        "CA certificate (PEM) of OVN's databases.", live;
    NETWORK_OVN_CLIENT_CERT: OptionalKey<String> = "network.ovn.client_cert", TEXT, "none",
        "Client certificate (PEM) for OVN's databases.", live;
    NETWORK_OVN_CLIENT_KEY: OptionalKey<String> = "network.ovn.client_key", TEXT, "none",
        "The key (PEM) of that certificate.", live;
    NETWORK_OVN_NORTHBOUND_CONNECTION: OptionalKey<String> = "network.ovn.northbound_connection", REMOTES, "none",
        "Address of the OVN northbound database; required for networks of type ovn.", live;
    OIDC_AUDIENCE: OptionalKey<String> = "oidc.audience", LINE, "the client ID",
        "Audience that clients request, and that access tokens must have.", live, since(LEVEL_10);
    OIDC_CLAIM: Key<String> = "oidc.claim", LINE, "email",
        "Claim with the name under which a user of the provider is shown.", live, since(LEVEL_10);
    OIDC_CLIENT_ID: OptionalKey<String> = "oidc.client.id", LINE, "none",
        "Client ID at the OpenID Connect provider.", live, since(LEVEL_10);
    OIDC_CLIENT_SECRET: OptionalKey<String> = "oidc.client.secret", LINE, "none",
        "Secret of that client, if the provider requires one for logins in a browser.", live, since(LEVEL_10);
    OIDC_DEVICE_CLIENT_ID: OptionalKey<String> = "oidc.device.client.id", LINE, "the client ID",
        "ID of a client without a secret, for the device flow of command line clients.", live, since(LEVEL_10);
    OIDC_GROUPS_CLAIM: OptionalKey<String> = "oidc.groups.claim", LINE, "none",
        "Claim with the groups that a user has at the provider.", live, since(LEVEL_10);
    OIDC_ISSUER: OptionalKey<String> = "oidc.issuer", HTTPS_URL, "none",
        "URL of the OpenID Connect provider, exactly as in its tokens.", live, since(LEVEL_10);
    OIDC_OPAQUE_TOKENS: Key<bool> = "oidc.opaque_tokens", BOOL, "false",
        "Whether access tokens that are not JWTs are accepted. Their audience cannot be checked, so a token for any \
         application of the provider is valid.", live, since(LEVEL_10);
    OIDC_SCOPES: Key<String> = "oidc.scopes", LINE, "openid offline_access email profile",
        "Scopes to request, separated by spaces or commas.", live, since(LEVEL_10);
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
