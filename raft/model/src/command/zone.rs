//! Commands that change network zones and their records.

use serde::{Deserialize, Serialize};

use super::Expect;
use crate::network::zone::{self, Zone};
use crate::{RecordName, ZoneName};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ZoneCommand {
    /// Creates or replaces a zone, except for its records, which stay.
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
