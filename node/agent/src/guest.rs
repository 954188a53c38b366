//! Contents of the volumes of this member's guests: their files, and their image metadata. Used by both the agent and
//! the API.

pub mod files;
pub mod metadata;
