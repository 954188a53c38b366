//! Keys of devices of type `proxy`.

use super::check::{BOOL, LINE, MODE as PERMISSIONS, TEXT, number, one_of};
use super::{Family, Key, OptionalKey, table};

// Each key: constant and type = name, accepted values, default, help text. The flag `live` marks a key whose changes
// take effect without a restart. `LINE` accepts one line of text. A `Family` stands for all keys that match its name.
// 4_294_967_294 is the highest user or group id, because the kernel reserves `u32::MAX`. The first three strings are
// the table's name, its title, and its introduction in the reference manual.
table! {
    "device-proxy", "Proxies",
    "Devices of type proxy: `basalt config device set INSTANCE DEVICE`. They forward connections and datagrams from an \
     address of the member to one in the container, or the other way round.";

    BIND: Key<&'static str> = "bind", one_of(&["host", "instance", "guest", "container"]), "host",
        "The side that listens: the member (host) or the container (the other three). The other side connects.";
    CONNECT: OptionalKey<String> = "connect", LINE, "",
        "Target on the other side, in the same format as listen: the same number of ports in the same order, or \
         one port for all. From udp only to udp.";
    GID: Key<u32> = "gid", number(0, 4_294_967_294), "0",
        "Group ID of the socket file, as seen on the listening side.";
    LISTEN: OptionalKey<String> = "listen", LINE, "",
        "Address to listen on: `tcp:0.0.0.0:80`, `udp:[::]:53`, `unix:/run/web.sock` or `unix:@name`. Multiple \
         ports are written as in `tcp:0.0.0.0:80,8000-8010`.";
    MODE: Key<u32> = "mode", PERMISSIONS, "0644", "Permissions of the socket's file.";
    NAT: Key<bool> = "nat", BOOL, "false",
        "Whether the member's firewall forwards the packets, so that the instance sees client addresses. If so, \
         listen is a single address of the member, and connect is the ipv4.address or ipv6.address of an instance \
         interface, or `0.0.0.0` or `[::]` for the first one. VMs support only this mode.";
    PROXY_PROTOCOL: Key<bool> = "proxy_protocol", BOOL, "false",
        "Whether each connection begins with a PROXY protocol header, which has the client's address; to tcp only.";
    SECURITY_GID: OptionalKey<u32> = "security.gid", number(0, 4_294_967_294),
        "0 for unix sockets and in unprivileged containers, otherwise the ID of nobody",
        "Group ID with which the proxy connects.";
    SECURITY_UID: OptionalKey<u32> = "security.uid", number(0, 4_294_967_294),
        "0 for unix sockets and in unprivileged containers, otherwise the ID of nobody",
        "User ID with which the proxy connects. Servers on unix sockets can check it.";
    TYPE: OptionalKey<&'static str> = "type", one_of(&["proxy"]), "", "Identifies the device as a proxy.";
    UID: Key<u32> = "uid", number(0, 4_294_967_294), "0", "User ID of the socket file, as seen on the listening side.";
    USER: Family = "user.*", TEXT, "", "For your own use.", live;
}
