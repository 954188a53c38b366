//! Configuration keys of network zones.
//!
//! The table begins with the kind of object, and its title and introduction in the manual. Each entry then has the form
//! `CONSTANT: type = name, format of the value, default, description`. `live` means that a change takes effect without
//! a restart. A `Family` stands for all keys whose names match a pattern.
//!
//! The name of a peer's TSIG key, `ZONE_NAME`, is the zone's name and the peer's name, joined by an underscore.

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
