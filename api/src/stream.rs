//! Websocket streams to guests.

pub(crate) mod console;
pub(crate) mod exec;
// Reads and writes the file descriptor of a guest's stream.
mod fd;
pub(crate) mod files;
// Reads the output of a program in a guest until the program exits, even if a background job keeps the stream open.
mod output;
pub(crate) mod screen;
// Copies data between a websocket and a guest's stream.
pub(crate) mod socket;
