//! Commands that change network zones and their DNS records. An `expect` field is the command's precondition: the zone
//! or record must be absent, or must be present, optionally with a given generation.

use serde::{Deserialize, Serialize};

use super::Expect;
use crate::network::zone::{self, Zone};
use crate::{RecordName, ZoneName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZoneCommand {
    /// Creates or replaces a zone. A replaced zone keeps its records.
    Put {
        zone: Box<Zone>,
        expect: Expect,
    },
    Remove(ZoneName),
    PutRecord {
        zone: ZoneName,
        record: Box<zone::Record>,
        expect: Expect,
    },
    RemoveRecord {
        zone: ZoneName,
        name: RecordName,
    },
}
