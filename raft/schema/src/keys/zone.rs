//! Keys of network zones.

use super::check::{BOOL, DOMAINS, TEXT};
use super::{Family, Key, OptionalKey, table};

table! {
    "network_zone", "Network zones", "Set with `basalt network zone set ZONE`.";

    DNS_NAMESERVERS: OptionalKey<String> = "dns.nameservers", DOMAINS, "none",
        "The zone's name servers; most servers require at least one.", live;
    NETWORK_NAT: Key<bool> = "network.nat", BOOL, "true", "Whether the zone includes subnets with NAT.", live;
    PEERS: Family = "peers.*", TEXT, "",
        "Servers that may transfer the zone: peers.NAME.address is the server's address, peers.NAME.key its TSIG \
         secret (base64, HMAC-SHA256); the name of the key is ZONE_NAME.", live;
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
