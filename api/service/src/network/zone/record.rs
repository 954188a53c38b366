//! Requests about the DNS records that users add to a network zone, in addition to the records that are generated for
//! instances. A record has a name and a list of entries, each with a DNS type, a TTL and a value.

use basalt_model::command::{Expect, ZoneCommand};
use basalt_model::network::zone::entry::Entry;
use basalt_model::network::zone::{Record, Zone};
use basalt_model::{Applied, Command, Generation, RecordName};
use basalt_types::zone as wire;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::network::listen::validated_config_without_unset_keys;
use crate::outcome::{self, ListResult, ObjectResult, Outcome};
use crate::{etag, spec};

fn to_wire(record: &Record) -> wire::Record {
    wire::Record {
        name: record.name.to_string(),
        description: record.description.clone(),
        entries: record.entries.iter().map(entry_to_wire).collect(),
        config: record.config.clone(),
    }
}

fn entry_to_wire(entry: &Entry) -> wire::Entry {
    wire::Entry { kind: entry.kind.clone(), ttl: entry.ttl.into(), value: entry.value.clone() }
}

fn parse_entries(wire_entries: Vec<wire::Entry>) -> Result<Vec<Entry>, Error> {
    let parse_entry = |(index, entry): (usize, wire::Entry)| {
        let ttl = u32::try_from(entry.ttl)
            .map_err(|_| Error::invalid(format!("entries[{index}].ttl"), format!("{} is too long", entry.ttl)))?;
        Ok(Entry { kind: entry.kind, ttl, value: entry.value })
    };
    wire_entries.into_iter().enumerate().map(parse_entry).collect()
}

fn find(call: &Call, zone: &str, name: &str) -> Result<(Zone, Record), Error> {
    let zone = super::find(call, zone)?;
    let not_found_error = || Error::NotFound("Network zone record".into());
    let name = RecordName::new(name).map_err(|_| not_found_error())?;
    let record = zone.records.get(&name).cloned().ok_or_else(not_found_error)?;
    Ok((zone, record))
}

fn path(zone: &Zone, name: &RecordName) -> String {
    format!("/1.0/network-zones/{}/records/{name}", zone.name)
}

fn compute_etag(record: &Record) -> String {
    let entries: Vec<wire::Entry> = record.entries.iter().map(entry_to_wire).collect();
    etag::of(&(&record.description, entries, &record.config))
}

pub async fn list(call: Call, zone: String, filter: Filter) -> ListResult<wire::Record> {
    let zone = super::find(&call, &zone)?;
    let suffix = zone.project.query_suffix();
    filter.select(zone.records.values().map(|record| (path(&zone, &record.name) + &suffix, to_wire(record))))
}

pub async fn get(call: Call, zone: String, name: String) -> ObjectResult<wire::Record> {
    let (_, record) = find(&call, &zone, &name)?;
    outcome::with_etag(to_wire(&record), &compute_etag(&record))
}

pub async fn create(call: Call, zone: String, body: wire::Record) -> Outcome {
    let zone = super::find(&call, &zone)?;
    let name = RecordName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let record = Record {
        name: name.clone(),
        description: body.description,
        config: validated_config_without_unset_keys(body.config)?,
        entries: parse_entries(body.entries)?,
        generation: Generation(1),
    };
    let commit = propose_put(&call, &zone, record, Expect::Absent).await?;
    call.publish_event("network-zone-record-created", path(&zone, &name), Some(&zone.project));
    let location = path(&zone, &name) + &zone.project.query_suffix();
    // Wait for the members that serve DNS zones. The response warns of the members that have not applied the change.
    call.await_zone_changes(commit.version).await.add_warning_to(outcome::created(&location))
}

pub async fn put(call: Call, zone: String, name: String, body: wire::RecordPut) -> Outcome {
    let (zone, current_record) = find(&call, &zone, &name)?;
    let record = Record {
        description: body.description.unwrap_or_default(),
        config: validated_config_without_unset_keys(body.config.unwrap_or_default())?,
        entries: parse_entries(body.entries.unwrap_or_default())?,
        ..current_record.clone()
    };
    update(&call, &zone, &current_record, record).await
}

pub async fn patch(call: Call, zone: String, name: String, body: wire::RecordPut) -> Outcome {
    let (zone, current_record) = find(&call, &zone, &name)?;
    let mut record = current_record.clone();
    record.description = body.description.unwrap_or(record.description);
    record.config = validated_config_without_unset_keys(spec::config_after_patch(
        &current_record.config,
        body.config.unwrap_or_default(),
    ))?;
    if let Some(entries) = body.entries {
        record.entries = parse_entries(entries)?;
    }
    update(&call, &zone, &current_record, record).await
}

async fn update(call: &Call, zone: &Zone, current_record: &Record, record: Record) -> Outcome {
    call.check_etag(|| compute_etag(current_record))?;
    let expect = Expect::Present(call.expected_generation(current_record.generation));
    let commit = propose_put(call, zone, record, expect).await?;
    call.publish_event("network-zone-record-updated", path(zone, &current_record.name), Some(&zone.project));
    call.await_zone_changes(commit.version).await.add_warning_to(outcome::done())
}

/// `expect` says whether the record must be new or must exist, and with which generation.
async fn propose_put(call: &Call, zone: &Zone, record: Record, expect: Expect) -> Result<Applied, Error> {
    let command = ZoneCommand::PutRecord { zone: zone.name.clone(), record: Box::new(record), expect };
    call.propose(Command::Zone(command)).await
}

pub async fn delete(call: Call, zone: String, name: String) -> Outcome {
    let (zone, Record { name, .. }) = find(&call, &zone, &name)?;
    let event_source = path(&zone, &name);
    let removal = ZoneCommand::RemoveRecord { zone: zone.name.clone(), name };
    let commit = call.propose(Command::Zone(removal)).await?;
    call.publish_event("network-zone-record-deleted", event_source, Some(&zone.project));
    call.await_zone_changes(commit.version).await.add_warning_to(outcome::done())
}
