//! Records of a network zone that users add to those generated for instances.

use basalt_model::command::{Expect, ZoneCommand};
use basalt_model::network::zone::entry::Entry;
use basalt_model::network::zone::{Record, Zone};
use basalt_model::{Applied, Command, Generation, RecordName};
use basalt_types::zone as wire;

use crate::call::Call;
use crate::error::Error;
use crate::filter::Filter;
use crate::network::listen::config;
use crate::outcome::{self, Listed, Outcome, Shown};
use crate::{etag, spec};

fn show(record: &Record) -> wire::Record {
    wire::Record {
        name: record.name.to_string(),
        description: record.description.clone(),
        entries: record.entries.iter().map(show_entry).collect(),
        config: record.config.clone(),
    }
}

fn show_entry(entry: &Entry) -> wire::Entry {
    wire::Entry { kind: entry.kind.clone(), ttl: entry.ttl.into(), value: entry.value.clone() }
}

fn entries(given: Vec<wire::Entry>) -> Result<Vec<Entry>, Error> {
    let entry = |(at, entry): (usize, wire::Entry)| {
        let ttl = u32::try_from(entry.ttl)
            .map_err(|_| Error::invalid(format!("entries[{at}].ttl"), format!("{} is too long", entry.ttl)))?;
        Ok(Entry { kind: entry.kind, ttl, value: entry.value })
    };
    given.into_iter().enumerate().map(entry).collect()
}

fn find(call: &Call, zone: &str, name: &str) -> Result<(Zone, Record), Error> {
    let zone = super::find(call, zone)?;
    let missing = || Error::NotFound("Network zone record".into());
    let name = RecordName::new(name).map_err(|_| missing())?;
    let record = zone.records.get(&name).cloned().ok_or_else(missing)?;
    Ok((zone, record))
}

fn path(zone: &Zone, name: &RecordName) -> String {
    format!("/1.0/network-zones/{}/records/{name}", zone.name)
}

fn tag(record: &Record) -> String {
    let entries: Vec<wire::Entry> = record.entries.iter().map(show_entry).collect();
    etag::of(&(&record.description, entries, &record.config))
}

pub async fn list(call: Call, zone: String, filter: Filter) -> Listed<wire::Record> {
    let zone = super::find(&call, &zone)?;
    let suffix = zone.project.suffix();
    filter.select(zone.records.values().map(|record| (path(&zone, &record.name) + &suffix, show(record))))
}

pub async fn get(call: Call, zone: String, name: String) -> Shown<wire::Record> {
    let (_, record) = find(&call, &zone, &name)?;
    outcome::tagged(show(&record), &tag(&record))
}

pub async fn create(call: Call, zone: String, body: wire::Record) -> Outcome {
    let zone = super::find(&call, &zone)?;
    let name = RecordName::new(body.name).map_err(|e| Error::invalid("name", e))?;
    let record = Record {
        name: name.clone(),
        description: body.description,
        config: config(body.config)?,
        entries: entries(body.entries)?,
        generation: Generation(1),
    };
    let added = propose(&call, &zone, record, Expect::Absent).await?;
    call.publish_event("network-zone-record-created", path(&zone, &name), Some(&zone.project));
    let location = path(&zone, &name) + &zone.project.suffix();
    call.zones_changed(added.version).await.add_warning(outcome::created(&location))
}

pub async fn put(call: Call, zone: String, name: String, body: wire::RecordPut) -> Outcome {
    let (zone, present) = find(&call, &zone, &name)?;
    let record = Record {
        description: body.description.unwrap_or_default(),
        config: config(body.config.unwrap_or_default())?,
        entries: entries(body.entries.unwrap_or_default())?,
        ..present.clone()
    };
    update(&call, &zone, &present, record).await
}

pub async fn patch(call: Call, zone: String, name: String, body: wire::RecordPut) -> Outcome {
    let (zone, present) = find(&call, &zone, &name)?;
    let mut record = present.clone();
    record.description = body.description.unwrap_or(record.description);
    record.config = config(spec::merged(&present.config, body.config.unwrap_or_default()))?;
    if let Some(given) = body.entries {
        record.entries = entries(given)?;
    }
    update(&call, &zone, &present, record).await
}

async fn update(call: &Call, zone: &Zone, present: &Record, record: Record) -> Outcome {
    call.check_tag(|| tag(present))?;
    let expect = Expect::Present(call.expected_generation(present.generation));
    let updated = propose(call, zone, record, expect).await?;
    call.publish_event("network-zone-record-updated", path(zone, &present.name), Some(&zone.project));
    call.zones_changed(updated.version).await.add_warning(outcome::done())
}

async fn propose(call: &Call, zone: &Zone, record: Record, expect: Expect) -> Result<Applied, Error> {
    let put = ZoneCommand::PutRecord { zone: zone.name.clone(), record: Box::new(record), expect };
    call.propose(Command::Zone(put)).await
}

pub async fn delete(call: Call, zone: String, name: String) -> Outcome {
    let (zone, Record { name, .. }) = find(&call, &zone, &name)?;
    let source = path(&zone, &name);
    let removal = ZoneCommand::RemoveRecord { zone: zone.name.clone(), name };
    let deleted = call.propose(Command::Zone(removal)).await?;
    call.publish_event("network-zone-record-deleted", source, Some(&zone.project));
    call.zones_changed(deleted.version).await.add_warning(outcome::done())
}
