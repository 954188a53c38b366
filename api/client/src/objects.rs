//! Profiles, projects, networks and storage pools: list, read, create, replace, delete.

use basalt_types::network::{self, Lease, Network};
use basalt_types::pool::{self, Pool, Resources};
use basalt_types::profile::{self, Profile};
use basalt_types::project::{self, Project};
use http::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::{Client, Tagged};
use crate::error::Result;
use crate::path::Path;

/// A kind of object: a named configuration in one collection of the API.
pub trait Object: DeserializeOwned {
    /// Path of the collection below `/1.0`.
    const COLLECTION: &'static str;
    /// Body of `POST`.
    type Create: Serialize + Sync;
    /// Body of `PUT`. Most kinds use `network::Put`, which only holds a description and a configuration.
    type Replace: Serialize + Sync;

    /// Path of one object.
    fn path(name: &str) -> Path {
        Path::of_collection(Self::COLLECTION).segment(name)
    }
}

impl Object for Profile {
    const COLLECTION: &'static str = "profiles";
    type Create = Profile;
    type Replace = profile::Put;
}

impl Object for Project {
    const COLLECTION: &'static str = "projects";
    type Create = Project;
    type Replace = network::Put;
}

impl Object for Network {
    const COLLECTION: &'static str = "networks";
    type Create = network::Post;
    type Replace = network::Put;
}

impl Object for Pool {
    const COLLECTION: &'static str = "storage-pools";
    type Create = pool::Post;
    type Replace = network::Put;
}

impl Client {
    /// All objects of a kind: `client.list::<Profile>()`.
    pub async fn list<T: Object>(&self) -> Result<Vec<T>> {
        self.get(Path::of_collection(T::COLLECTION).with_query("recursion", "1")).await
    }

    /// One object, with its `ETag`.
    pub async fn object<T: Object>(&self, name: &str) -> Result<Tagged<T>> {
        self.get_tagged(T::path(name)).await
    }

    /// Creates an object.
    pub async fn create<T: Object>(&self, request: &T::Create) -> Result<()> {
        self.submit_and_wait(Method::POST, Path::of_collection(T::COLLECTION), Some(request)).await
    }

    /// Replaces the writable fields of an object. With `etag`, it fails if the object has changed since it was read.
    pub async fn replace_object<T: Object>(&self, name: &str, request: &T::Replace, etag: Option<&str>) -> Result<()> {
        self.replace(T::path(name), request, etag).await
    }

    /// Deletes an object.
    pub async fn delete<T: Object>(&self, name: &str) -> Result<()> {
        self.submit_and_wait(Method::DELETE, T::path(name), None::<&()>).await
    }

    /// Limits and use of a project.
    pub async fn project_state(&self, name: &str) -> Result<project::State> {
        self.get(Project::path(name).segment("state")).await
    }

    /// Returns the DHCP leases of a network.
    pub async fn leases(&self, network: &str) -> Result<Vec<Lease>> {
        self.get(Network::path(network).segment("leases")).await
    }

    /// Used and total space of a pool, on the member to which this client directs its requests (`target=`), if any.
    pub async fn pool_resources(&self, pool: &str) -> Result<Resources> {
        self.get(Pool::path(pool).segment("resources")).await
    }
}
