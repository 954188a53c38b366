//! Cluster-wide keys (`GET /1.0`).

use std::net::IpAddr;

use ipnet::IpNet;

use super::check::{
    ADDRESSES, ARCHITECTURE, BOOL, EXPIRY, LINE, NETWORKS, PROXY, REMOTES, SIZE, TEXT, number, number_of, one_of,
};
use super::parse::Proxy;
use super::{Family, Key, OptionalKey, table};
use crate::level::LEVEL_9;

table! {
    "server", "The cluster", "Set with `basalt config set`; they apply to every member.";

    BACKUPS_COMPRESSION_ALGORITHM: Key<&'static str> = "backups.compression_algorithm",
        one_of(&["bzip2", "gzip", "none", "xz", "zstd"]), "gzip",
        "Compression of backup files, if neither the request nor the project names one.", live, since(LEVEL_9);
    EVACUATION_PARALLELISM: Key<usize> = "cluster.evacuation_parallelism", number(1, 64), "8",
        "How many instances are moved or stopped at a time when a member is evacuated or restored.", live,
        since(LEVEL_9);
    IMAGES_MINIMAL_REPLICA: Key<i64> = "cluster.images_minimal_replica",
        number_of(&["-1", "1", "2", "3", "4", "5", "6", "7", "8", "9"]), "3",
        "How many members hold a copy of each image; -1 for all of them.", live;
    JOIN_TOKEN_EXPIRY: Key<u64> = "cluster.join_token_expiry", EXPIRY, "3H",
        "How long a join token can be redeemed.", live;
    MAX_VOTERS: Key<usize> = "cluster.max_voters", number_of(&["3", "5"]), "3",
        "How many members vote in the Raft group.", live;
    OFFLINE_THRESHOLD: Key<u64> = "cluster.offline_threshold", number(5, 3600), "20",
        "Seconds of silence after which a member counts as offline.", live;
    TRANSFER_COMPRESSION: Key<bool> = "cluster.transfer_compression", BOOL, "false",
        "Whether copies, moves and standby copies are compressed with zstd between members. For slow links.", live,
        since(LEVEL_9);
    CORE_HTTPS_TRUSTED_PROXY: OptionalKey<Vec<IpAddr>> = "core.https_trusted_proxy", ADDRESSES, "none",
        "Load balancers in front of the API whose PROXY protocol headers are trusted.", live, since(LEVEL_9);
    CORE_METRICS_AUTHENTICATION: Key<bool> = "core.metrics_authentication", BOOL, "true",
        "Whether /1.0/metrics needs a trusted certificate.", live;
    CORE_PROXY_HTTP: OptionalKey<Proxy> = "core.proxy_http", PROXY, "none",
        "Proxy for servers without TLS. Images never come from such a server: see core.proxy_https.", live,
        since(LEVEL_9);
    CORE_PROXY_HTTPS: OptionalKey<Proxy> = "core.proxy_https", PROXY, "none",
        "Proxy through which image servers are reached.", live, since(LEVEL_9);
    CORE_PROXY_IGNORE_HOSTS: OptionalKey<String> = "core.proxy_ignore_hosts", LINE, "none",
        "Comma-separated hosts, domains, addresses and networks that are reached without the proxy; * for all.", live,
        since(LEVEL_9);
    CORE_REMOTE_TOKEN_EXPIRY: OptionalKey<u64> = "core.remote_token_expiry", EXPIRY, "none",
        "How long a trust token can be redeemed.", live;
    IMAGES_AUTO_UPDATE_CACHED: Key<bool> = "images.auto_update_cached", BOOL, "true",
        "Whether images that were downloaded for an instance are kept up to date.", live;
    IMAGES_AUTO_UPDATE_INTERVAL: Key<u64> = "images.auto_update_interval", number(0, 8760), "6",
        "Hours between checks for newer images at their sources; 0 for never.", live;
    IMAGES_COMPRESSION_ALGORITHM: Key<&'static str> = "images.compression_algorithm",
        one_of(&["bzip2", "gzip", "none", "xz", "zstd"]), "gzip",
        "Compression of images made from instances, if the request names none.", live, since(LEVEL_9);
    IMAGES_DEFAULT_ARCHITECTURE: OptionalKey<&'static str> = "images.default_architecture", ARCHITECTURE,
        "that of the member that fetches the image",
        "Architecture of images that a server has for several under one name, if a member has this architecture.", live,
        since(LEVEL_9);
    IMAGES_REMOTE_ALLOWED_ADDRESSES: OptionalKey<Vec<IpNet>> = "images.remote_allowed_addresses", NETWORKS, "none",
        "Networks in which image servers and other clusters are allowed even if they are loopback or link-local.", live;
    IMAGES_REMOTE_CACHE_EXPIRY: Key<u64> = "images.remote_cache_expiry", number(0, 36_500), "10",
        "Days after which an unused image that was downloaded for an instance is deleted; 0 for never.", live;
    IMAGES_REMOTE_SIZE_LIMIT: Key<u64> = "images.remote_size_limit", SIZE, "20GiB",
        "Largest image that is downloaded from another server.", live;
    NETWORK_OVN_CA_CERT: OptionalKey<String> = "network.ovn.ca_cert", TEXT, "none",
        "CA certificate (PEM) of OVN's databases.", live;
    NETWORK_OVN_CLIENT_CERT: OptionalKey<String> = "network.ovn.client_cert", TEXT, "none",
        "Client certificate (PEM) for OVN's databases.", live;
    NETWORK_OVN_CLIENT_KEY: OptionalKey<String> = "network.ovn.client_key", TEXT, "none",
        "The key (PEM) of that certificate.", live;
    NETWORK_OVN_NORTHBOUND_CONNECTION: OptionalKey<String> = "network.ovn.northbound_connection", REMOTES, "none",
        "Where OVN's northbound database is; networks of type ovn need it.", live;
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
