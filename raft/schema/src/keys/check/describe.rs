//! Describes each [`Check`], the rule that validates the value of a configuration key, for the reference documentation
//! of the keys. `Variable` and `Sysctl` check the value of an environment variable and of a sysctl. `Container` and
//! `Vm` hold formats that only the keys of containers or of VMs have. `Remotes` checks the addresses of an OVN
//! database, and `Lease` a DHCP lease time. `Times` is a `Schedule` that must contain a time, and no `@startup`.

use super::Check;

impl Check {
    /// Describes the accepted values to users.
    pub fn describe(self) -> String {
        match self {
            Check::Text => "any text".into(),
            Check::Line | Check::Variable | Check::Sysctl => "one line of text".into(),
            Check::Lxc => "lines such as `lxc.cap.drop = sys_time`".into(),
            Check::Container(format) => format.describe().into(),
            Check::Vm(format) => format.describe().into(),
            Check::Bool => "`true` or `false`".into(),
            Check::Number(min, max) => format!("a whole number from {min} to {max}"),
            Check::OneOf(words) => words.iter().map(|w| format!("`{w}`")).collect::<Vec<_>>().join(", "),
            Check::Cpu => "a count (`2`) or a set (`0-3`, `0,2`)".into(),
            Check::Allowance => "a share (`50%`) or a quota (`25ms/100ms`)".into(),
            Check::Memory => "a size (`512MiB`) or a share (`50%`)".into(),
            Check::Size => "a size (`10GiB`)".into(),
            Check::Rate => "bits per second (`100Mbit`)".into(),
            Check::DiskRate => "bytes per second (`30MB`) or requests per second (`500iops`)".into(),
            Check::Subnet4 => "an address with prefix length (`10.0.0.1/24`), `auto` or `none`".into(),
            Check::Subnet6 => "an address with prefix length (`fd42::1/64`), `auto` or `none`".into(),
            Check::Ranges4 => "comma-separated ranges of addresses (`10.0.0.10-10.0.0.99`)".into(),
            Check::Ranges6 => "comma-separated ranges of addresses (`fd42::10-fd42::99`)".into(),
            Check::Gateway4 => "an address with prefix length (`192.0.2.1/24`), or `none`".into(),
            Check::Gateway6 => "an address with prefix length (`2001:db8::1/64`), or `none`".into(),
            Check::Address => "an address (`192.0.2.1`, `2001:db8::1`)".into(),
            Check::AddressOrNone => "`none` or an address (`192.0.2.1`, `2001:db8::1`)".into(),
            Check::NextHop => "`auto`, `none` or an address (`192.0.2.1`, `2001:db8::1`)".into(),
            Check::Mac => "a hardware address (`00:16:3e:00:00:01`)".into(),
            Check::Addresses => "addresses (`192.0.2.1,2001:db8::1`)".into(),
            Check::Networks => "networks (`127.0.0.0/8,fe80::/10`)".into(),
            Check::Networks4 => "comma-separated networks (`198.51.100.0/24`)".into(),
            Check::Networks6 => "comma-separated networks (`2001:db8:1::/48`)".into(),
            Check::NetworkName => "the name of a network, or `none`".into(),
            Check::Interface => "the name of a network interface".into(),
            Check::Remotes => "comma-separated `unix:/path`, `tcp:address:port` or `ssl:address:port`".into(),
            Check::Domain => "a DNS domain".into(),
            Check::Domains => "comma-separated DNS domains".into(),
            Check::Listen => "an address, a port or both (`192.0.2.1`, `:5353`, `[2001:db8::1]:53`)".into(),
            Check::Paths => "comma-separated absolute paths (`/srv/a`)".into(),
            Check::HttpsUrl => "an https URL (`https://example.org/path`)".into(),
            Check::Proxy => "the URL of an HTTP proxy (`http://proxy.example.org:3128`)".into(),
            Check::Origin => "an https URL without a path (`https://cloud.example.org`)".into(),
            Check::Rlimit => "a number, `unlimited`, or a soft and a hard limit (`1024:4096`)".into(),
            Check::Expiry => "a time: `30M` (minutes), `3H` (hours), `1d` (days), `2w` (weeks)".into(),
            Check::Lease => "seconds (`3600`), a time (`45m`, `1h`, `7d`, `2w`) or `infinite`".into(),
            Check::Interval => "a time from a second to a day: `5s`, `1m`, `2h`".into(),
            Check::Schedule | Check::Times => {
                "when, in UTC: `minute hour day month weekday` as in cron, or `@hourly`, `@daily`; several are \
                 separated by a comma and a space"
                    .into()
            }
            Check::SnapshotPattern => "the name of a snapshot, with `%d` or `{{ creation_date }}` in it".into(),
            Check::Span => "a time by the calendar: `1M 2H 3d 4w 5m 6y`".into(),
            Check::Mode => "permissions in octal (`0660`)".into(),
            Check::Architecture => "an architecture (`x86_64`, `aarch64`)".into(),
            Check::SshKey => "`USER:` and a public key, or an account to import keys from (`root:gh:NAME`)".into(),
        }
    }

    /// Returns the allowed values, if there are only a few; otherwise an empty list.
    pub fn choices(self) -> &'static [&'static str] {
        match self {
            Check::Bool => &["true", "false"],
            Check::OneOf(words) => words,
            _ => &[],
        }
    }

    /// Whether the value is text without a syntax of its own.
    pub fn is_freeform(self) -> bool {
        matches!(self, Check::Text | Check::Line | Check::Variable | Check::Sysctl)
    }

    /// Returns the type of the value, as named in the option tables of LXD and Incus.
    pub fn type_name(self) -> &'static str {
        match self {
            Check::Bool => "bool",
            Check::Number(..) => "integer",
            Check::Text
            | Check::Line
            | Check::Variable
            | Check::Sysctl
            | Check::Lxc
            | Check::Container(_)
            | Check::Vm(_)
            | Check::OneOf(_)
            | Check::Cpu
            | Check::Allowance
            | Check::Memory
            | Check::Size
            | Check::Rate
            | Check::DiskRate
            | Check::Subnet4
            | Check::Subnet6
            | Check::Ranges4
            | Check::Ranges6
            | Check::Gateway4
            | Check::Gateway6
            | Check::Address
            | Check::AddressOrNone
            | Check::NextHop
            | Check::Addresses
            | Check::Mac
            | Check::Networks
            | Check::Networks4
            | Check::Networks6
            | Check::NetworkName
            | Check::Interface
            | Check::Remotes
            | Check::Domain
            | Check::Domains
            | Check::Listen
            | Check::Paths
            | Check::HttpsUrl
            | Check::Proxy
            | Check::Origin
            | Check::Expiry
            | Check::Lease
            | Check::Interval
            | Check::Span
            | Check::Schedule
            | Check::Times
            | Check::SnapshotPattern
            | Check::Rlimit
            | Check::Mode
            | Check::Architecture
            | Check::SshKey => "string",
        }
    }
}
