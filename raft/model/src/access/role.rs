//! Roles, which LXD calls entitlements, and the permissions that grant them.

use basalt_schema::id::ProjectName;
use serde::{Deserialize, Serialize};

use crate::access::{Need, Needs};

/// A named set of needs, the rights that API routes require.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    Admin,
    ProjectManager,
    Operator,
    Customer,
    CanOperateInstances,
    Viewer,
    CanViewMetrics,
}

impl Role {
    pub const ON_SERVER: [Role; 4] = [Role::Admin, Role::ProjectManager, Role::Viewer, Role::CanViewMetrics];
    pub const ON_PROJECT: [Role; 4] = [Role::Operator, Role::Customer, Role::CanOperateInstances, Role::Viewer];

    pub fn as_str(self) -> &'static str {
        match self {
            Role::Admin => "admin",
            Role::ProjectManager => "project_manager",
            Role::Operator => "operator",
            Role::Customer => "customer",
            Role::CanOperateInstances => "can_operate_instances",
            Role::Viewer => "viewer",
            Role::CanViewMetrics => "can_view_metrics",
        }
    }

    /// Returns the needs that the role grants in each project to which it applies. Needs are ordered, and a role has
    /// all of them up to its highest.
    pub fn needs(self) -> Needs {
        Needs::up_to(match self {
            Role::Admin => Need::EditCluster,
            Role::ProjectManager => Need::ManageTenants,
            Role::Operator => Need::Edit,
            Role::Customer => Need::Rebuild,
            Role::CanOperateInstances => Need::SnapshotsAndBackups,
            Role::Viewer => Need::View,
            Role::CanViewMetrics => Need::Nothing,
        })
    }
}

/// A role on a project or, if `project` is `None`, on the server, which means the whole cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Permission {
    pub project: Option<ProjectName>,
    pub role: Role,
}

impl Permission {
    pub const ADMIN: Permission = Permission { project: None, role: Role::Admin };

    /// Returns the roles that can be granted on a project, or on the server.
    pub fn grantable_roles(project: Option<&ProjectName>) -> [Role; 4] {
        if project.is_some() { Role::ON_PROJECT } else { Role::ON_SERVER }
    }
}
