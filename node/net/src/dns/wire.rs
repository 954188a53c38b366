//! Encodes resource records for the wire.

use basalt_model::network::zone::Zone;
use basalt_model::network::zone::content::ResourceRecord;
use basalt_model::network::zone::entry::Data;
use domain::base::iana::{Class, Rtype};
use domain::base::rdata::UnknownRecordData;
use domain::base::{Name, Record, Ttl};

/// SOA timers for secondaries, in seconds: refresh, retry after a failure, expiry, and negative caching.
const SOA_REFRESH_SECS: u32 = 120;
const SOA_RETRY_SECS: u32 = 60;
const SOA_EXPIRE_SECS: u32 = 86_400;
const SOA_NEGATIVE_TTL_SECS: u32 = 30;
const SOA_TTL: u32 = 3600;

pub(super) type DomainName = Name<Vec<u8>>;
pub(super) type WireRecord = Record<DomainName, UnknownRecordData<Vec<u8>>>;

/// A name without its trailing dot. `None` if DNS cannot represent it.
pub(super) fn name(text: &str) -> Option<DomainName> {
    match text {
        "" => Some(Name::root_vec()),
        text => Name::vec_from_str(text).ok(),
    }
}

/// One record. `None` if DNS cannot represent it.
pub(super) fn encode(rr: &ResourceRecord) -> Option<WireRecord> {
    let mut out = Vec::new();
    match &rr.data {
        Data::A(ip) => out.extend(ip.octets()),
        Data::Aaaa(ip) => out.extend(ip.octets()),
        Data::Cname(host) | Data::Ns(host) | Data::Ptr(host) => put_name(&mut out, host)?,
        Data::Mx(preference, host) => {
            out.extend(preference.to_be_bytes());
            put_name(&mut out, host)?;
        }
        Data::Srv(priority, weight, port, host) => {
            out.extend([priority, weight, port].into_iter().flat_map(|number| number.to_be_bytes()));
            put_name(&mut out, host)?;
        }
        Data::Txt(texts) => texts.iter().try_for_each(|text| put_text(&mut out, text))?,
        Data::Caa(flags, tag, value) => {
            out.push(*flags);
            put_text(&mut out, tag.as_bytes())?;
            out.extend(value);
        }
        Data::Sshfp(algorithm, kind, fingerprint) => {
            out.extend([*algorithm, *kind]);
            out.extend(fingerprint);
        }
        Data::Tlsa(usage, selector, matching, data) => {
            out.extend([*usage, *selector, *matching]);
            out.extend(data);
        }
    }
    record(&rr.name, rr.ttl, Rtype::from_int(rr.data.type_number()), out)
}

/// The zone's SOA record.
pub(super) fn soa(zone: &Zone, serial: u32) -> Option<WireRecord> {
    let apex = zone.name.as_str();
    let primary = zone.nameservers().into_iter().next().unwrap_or_else(|| apex.to_owned());
    let mut out = Vec::new();
    put_name(&mut out, &primary.to_ascii_lowercase())?;
    put_name(&mut out, &format!("hostmaster.{apex}"))?;
    out.extend(
        [serial, SOA_REFRESH_SECS, SOA_RETRY_SECS, SOA_EXPIRE_SECS, SOA_NEGATIVE_TTL_SECS]
            .into_iter()
            .flat_map(u32::to_be_bytes),
    );
    record(apex, SOA_TTL, Rtype::SOA, out)
}

fn record(owner: &str, ttl: u32, kind: Rtype, data: Vec<u8>) -> Option<WireRecord> {
    let data = UnknownRecordData::from_octets(kind, data).ok()?;
    Some(Record::new(name(owner)?, Class::IN, Ttl::from_secs(ttl), data))
}

/// Names in record data are not compressed: not all types allow it (RFC 3597, 4).
fn put_name(out: &mut Vec<u8>, text: &str) -> Option<()> {
    out.extend(name(text)?.as_slice());
    Some(())
}

fn put_text(out: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    out.push(u8::try_from(text.len()).ok()?);
    out.extend(text);
    Some(())
}
