//! An early check that refuses an image that exceeds its project's quota, before the image has taken up the space. The
//! replicated state machine checks the quota again when the image is added, and makes the final decision.

use basalt_model::quota::{self, Resource};
use basalt_model::{ClusterState, ProjectName};

use crate::error::Error;

/// Bytes that a project has left for one more image.
#[derive(Debug)]
pub struct ImageQuota {
    project: ProjectName,
    /// Bytes left under the tightest limit, and that limit's resource; `None` without limits.
    tightest_limit: Option<(u64, Resource)>,
    counted_bytes: u64,
}

impl ImageQuota {
    pub(crate) fn for_project(state: &ClusterState, project: &ProjectName) -> Self {
        let resources = [Resource::Disk, Resource::Images].into_iter();
        let tightest_limit =
            resources.filter_map(|resource| Some((quota::remaining(state, project, &resource)?, resource))).min();
        ImageQuota { project: project.clone(), tightest_limit, counted_bytes: 0 }
    }

    /// Adds `bytes` to the size of the image so far, and checks the total against the quota.
    ///
    /// # Errors
    /// The image exceeds a limit, which the error names.
    pub fn count_bytes(&mut self, bytes: u64) -> Result<(), Error> {
        self.counted_bytes = self.counted_bytes.saturating_add(bytes);
        let Some((remaining_bytes, resource)) =
            self.tightest_limit.as_ref().filter(|(remaining_bytes, _)| self.counted_bytes > *remaining_bytes)
        else {
            return Ok(());
        };
        let project = self.project.as_str();
        let why = format!(
            "the image is larger than the {remaining_bytes} bytes that project {project:?} has left: delete unused images, or \
             raise the limit"
        );
        Err(Error::limit_reached(resource.limit_key(), &why))
    }
}
