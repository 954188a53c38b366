//! Images on this host: cached files, and this member's share of the cluster's copies.

pub mod replicas;
