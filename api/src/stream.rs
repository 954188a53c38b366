//! Websocket streams to guests.

pub(crate) mod console;
pub(crate) mod exec;
// Reads and writes the file descriptor of a guest's stream.
mod fd;
pub(crate) mod files;
// The output of a guest's program, which ends with the program.
mod output;
pub(crate) mod screen;
// Copies data between a websocket and a guest's stream.
pub(crate) mod socket;
