//! Encodes DNS resource records in wire format.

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

/// Parses a name that has no trailing dot. `None` if DNS cannot represent it.
pub(super) fn parse_name(text: &str) -> Option<DomainName> {
    match text {
        "" => Some(Name::root_vec()),
        text => Name::vec_from_str(text).ok(),
    }
}

/// Encodes one record. `None` if DNS cannot represent it.
pub(super) fn encode(resource_record: &ResourceRecord) -> Option<WireRecord> {
    let mut rdata = Vec::new();
    match &resource_record.data {
        Data::A(ip) => rdata.extend(ip.octets()),
        Data::Aaaa(ip) => rdata.extend(ip.octets()),
        Data::Cname(host) | Data::Ns(host) | Data::Ptr(host) => put_name(&mut rdata, host)?,
        Data::Mx(preference, host) => {
            rdata.extend(preference.to_be_bytes());
            put_name(&mut rdata, host)?;
        }
        Data::Srv(priority, weight, port, host) => {
            rdata.extend([priority, weight, port].into_iter().flat_map(|number| number.to_be_bytes()));
            put_name(&mut rdata, host)?;
        }
        Data::Txt(texts) => texts.iter().try_for_each(|text| put_text(&mut rdata, text))?,
        Data::Caa(flags, tag, value) => {
            rdata.push(*flags);
            put_text(&mut rdata, tag.as_bytes())?;
            rdata.extend(value);
        }
        Data::Sshfp(algorithm, kind, fingerprint) => {
            rdata.extend([*algorithm, *kind]);
            rdata.extend(fingerprint);
        }
        Data::Tlsa(usage, selector, matching_type, data) => {
            rdata.extend([*usage, *selector, *matching_type]);
            rdata.extend(data);
        }
    }
    record(&resource_record.name, resource_record.ttl, Rtype::from_int(resource_record.data.type_number()), rdata)
}

/// The zone's SOA record.
pub(super) fn soa(zone: &Zone, serial: u32) -> Option<WireRecord> {
    let apex = zone.name.as_str();
    let primary_server = zone.nameservers().into_iter().next().unwrap_or_else(|| apex.to_owned());
    let mut rdata = Vec::new();
    put_name(&mut rdata, &primary_server.to_ascii_lowercase())?;
    put_name(&mut rdata, &format!("hostmaster.{apex}"))?;
    rdata.extend(
        [serial, SOA_REFRESH_SECS, SOA_RETRY_SECS, SOA_EXPIRE_SECS, SOA_NEGATIVE_TTL_SECS]
            .into_iter()
            .flat_map(u32::to_be_bytes),
    );
    record(apex, SOA_TTL, Rtype::SOA, rdata)
}

fn record(owner_name: &str, ttl: u32, kind: Rtype, data: Vec<u8>) -> Option<WireRecord> {
    let data = UnknownRecordData::from_octets(kind, data).ok()?;
    Some(Record::new(parse_name(owner_name)?, Class::IN, Ttl::from_secs(ttl), data))
}

/// Appends a name to the record data. It is not compressed, because not all record types allow compression (RFC 3597,
/// section 4).
fn put_name(rdata: &mut Vec<u8>, text: &str) -> Option<()> {
    rdata.extend(parse_name(text)?.as_slice());
    Some(())
}

fn put_text(rdata: &mut Vec<u8>, text: &[u8]) -> Option<()> {
    rdata.push(u8::try_from(text.len()).ok()?);
    rdata.extend(text);
    Some(())
}
