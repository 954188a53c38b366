//! Websocket streams to guests.

pub(crate) mod console;
pub(crate) mod exec;
mod fd;
pub(crate) mod files;
mod output;
pub(crate) mod screen;
pub(crate) mod socket;
