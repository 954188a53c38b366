//! Tests of the API on in-memory ports. The router, sockets and pipes are real; the cluster has no consensus, and
//! guests are processes on this host.

#![allow(clippy::disallowed_methods)] // tests spawn their own tasks and processes
#![allow(clippy::unwrap_used)] // test helpers also fail by panicking

mod access;
mod address_sets;
mod addresses;
mod archives;
mod audit;
mod backups;
mod bodies;
mod bridges;
mod client;
mod copies;
mod devices;
mod doctor;
mod exec;
mod fence;
mod foreign;
mod guest_api;
mod guests;
mod host_access;
mod image_copies;
mod images;
mod instances;
mod kinds;
mod late;
mod logical;
mod logins;
mod matrix;
mod members;
mod merging;
mod moves;
mod objects;
mod own_images;
mod own_networks;
mod pem;
mod per_member;
mod ports;
mod projects;
mod restores;
mod roles;
mod root_sizes;
mod safe_restores;
mod saved_memory;
mod scheduled;
mod servers;
mod snapshots;
mod stock;
mod stored;
mod stores;
mod streams;
mod targets;
mod tenants;
mod ui;
mod uninitialized;
mod values;
mod volatile;
mod volumes;
mod watch;
mod world;
mod zones;
