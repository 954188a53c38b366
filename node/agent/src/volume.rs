//! Brings the volumes on this host to their desired state. `plan` compares the record of a volume with the volume in
//! its pool, and chooses the next steps; `execute` carries them out.
//!
//! The steps for a root disk run in the task of its instance, which puts them in order with the steps for the guest. A
//! custom volume has a task of its own. Each task reports the results by proposing commands that update its instance or
//! volume.

pub(crate) mod execute;
pub mod plan;
