//! Images on this host. `replicas` fetches the images of which this member must hold a copy, so that the loss of one
//! member loses no image.

pub mod replicas;
