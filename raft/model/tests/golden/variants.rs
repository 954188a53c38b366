//! The names of all commands, so that none lacks a sample.

use basalt_model::Command;
use basalt_model::access::login::LoginCommand;
use basalt_model::command::{
    AccessCommand, AclCommand, AddressSetCommand, BackupCommand, BackupTargetCommand, ClusterCommand, FailoverCommand,
    IdentityCommand, ImageCommand, InstanceCommand, MemberCommand, NetworkCommand, PendingCommand, PoolCommand,
    ProfileCommand, ProjectCommand, SnapshotCommand, VolumeCommand, WarningCommand, ZoneCommand,
};

/// Family and variant. No wildcard: a new variant does not compile here until it has its name, and fails until it has a
/// sample.
pub(super) fn label(command: &Command) -> (&'static str, &'static str) {
    use Command as C;
    match command {
        C::Access(c) => (
            "access",
            match c {
                AccessCommand::PutGroup { .. } => "PutGroup",
                AccessCommand::RenameGroup { .. } => "RenameGroup",
                AccessCommand::RemoveGroup(_) => "RemoveGroup",
                AccessCommand::PutProviderGroup { .. } => "PutProviderGroup",
                AccessCommand::RenameProviderGroup { .. } => "RenameProviderGroup",
                AccessCommand::RemoveProviderGroup(_) => "RemoveProviderGroup",
                AccessCommand::AddIdentity(_) => "AddIdentity",
                AccessCommand::UpdateIdentity { .. } => "UpdateIdentity",
                AccessCommand::RemoveIdentity(_) => "RemoveIdentity",
                AccessCommand::RecordOidcUser { .. } => "SeenAtProvider",
                AccessCommand::Login(c) => {
                    let variant = match c {
                        LoginCommand::AddLink { .. } => "AddLink",
                        LoginCommand::Reset { .. } => "Reset",
                        LoginCommand::Start { .. } => "Start",
                        LoginCommand::SetCredentials { .. } => "SetCredentials",
                        LoginCommand::End(_) => "End",
                        LoginCommand::DropExpired { .. } => "DropExpired",
                    };
                    return ("login", variant);
                }
            },
        ),
        C::Cluster(c) => (
            "cluster",
            match c {
                ClusterCommand::Init(_) => "Init",
                ClusterCommand::SetConfig { .. } => "SetConfig",
                ClusterCommand::RaiseFeatureLevel { .. } => "RaiseFeatureLevel",
                ClusterCommand::SetApiCertificate { .. } => "SetApiCertificate",
                ClusterCommand::SetWebCertificate(_) => "SetWebCertificate",
                ClusterCommand::SetAcmeChallenge(_) => "SetAcmeChallenge",
                ClusterCommand::BeginCaRotation(_) => "BeginCaRotation",
                ClusterCommand::ReportCaRotation { .. } => "ReportCaRotation",
            },
        ),
        C::Member(c) => (
            "member",
            match c {
                MemberCommand::Join { .. } => "Join",
                MemberCommand::Announce { .. } => "Announce",
                MemberCommand::Update { .. } => "Update",
                MemberCommand::Rename { .. } => "Rename",
                MemberCommand::SetDuty { .. } => "SetDuty",
                MemberCommand::SetHealth { .. } => "SetHealth",
                MemberCommand::Remove { .. } => "Remove",
                MemberCommand::AddGroup(_) => "AddGroup",
                MemberCommand::UpdateGroup { .. } => "UpdateGroup",
                MemberCommand::RenameGroup { .. } => "RenameGroup",
                MemberCommand::RemoveGroup(_) => "RemoveGroup",
                MemberCommand::OrderEvacuationOrRestore { .. } => "Order",
                MemberCommand::OrderDone { .. } => "OrderDone",
            },
        ),
        C::Identity(c) => (
            "identity",
            match c {
                IdentityCommand::AddToken(_) => "AddToken",
                IdentityCommand::RevokeToken(_) => "RevokeToken",
                IdentityCommand::RedeemTrust { .. } => "RedeemTrust",
                IdentityCommand::AddCertificate(_) => "AddCertificate",
                IdentityCommand::UpdateCertificate(_) => "UpdateCertificate",
                IdentityCommand::RemoveCertificate(_) => "RemoveCertificate",
                IdentityCommand::DropExpired { .. } => "DropExpired",
                IdentityCommand::ReplaceCertificate { .. } => "ReplaceCertificate",
                IdentityCommand::SetMissingTokenExpiry { .. } => "LimitTokens",
            },
        ),
        C::Instance(c) => (
            "instance",
            match c {
                InstanceCommand::Create(_) => "Create",
                InstanceCommand::Place { .. } => "Place",
                InstanceCommand::RefusePlacement { .. } => "RefusePlacement",
                InstanceCommand::UpdateSpec { .. } => "UpdateSpec",
                InstanceCommand::Rename { .. } => "Rename",
                InstanceCommand::SetRun { .. } => "SetRun",
                InstanceCommand::Report { .. } => "Report",
                InstanceCommand::Forget { .. } => "Forget",
                InstanceCommand::SetVolatile { .. } => "SetVolatile",
                InstanceCommand::Restore { .. } => "Restore",
                InstanceCommand::Move { .. } => "Move",
                InstanceCommand::AssignMove { .. } => "AssignMove",
                InstanceCommand::CommitMove { .. } => "Landed",
                InstanceCommand::AbortMove { .. } => "AbortMove",
                InstanceCommand::Evacuate { .. } => "Trip",
                InstanceCommand::Rebuild { .. } => "Remake",
                InstanceCommand::AbortRebuild { .. } => "AbortRebuild",
                InstanceCommand::Import { .. } => "Import",
                InstanceCommand::Refresh { .. } => "Refresh",
                InstanceCommand::RefreshFromExternal { .. } => "Receive",
                InstanceCommand::MoveRunning { .. } => "MoveRunning",
                InstanceCommand::AdvanceMove { .. } => "AdvanceMove",
                InstanceCommand::SetStandbys { .. } => "SetStandbys",
                InstanceCommand::SetRunAndMemory { .. } => "SetRunAndMemory",
                InstanceCommand::CreateOn { .. } => "CreateOn",
                InstanceCommand::Recover { .. } => "Recover",
                InstanceCommand::ChooseMember { .. } => "Choose",
            },
        ),
        C::Image(c) => (
            "image",
            match c {
                ImageCommand::Add(_) => "Add",
                ImageCommand::Update { .. } => "Update",
                ImageCommand::Remove(_) => "Remove",
                ImageCommand::AddHolder { .. } => "AddHolder",
                ImageCommand::DropHolder { .. } => "DropHolder",
                ImageCommand::SetAlias { .. } => "SetAlias",
                ImageCommand::RemoveAlias(_) => "RemoveAlias",
                ImageCommand::RenameAlias { .. } => "RenameAlias",
                ImageCommand::Edit { .. } => "Edit",
                ImageCommand::Expire { .. } => "Expire",
            },
        ),
        C::Profile(c) => (
            "profile",
            match c {
                ProfileCommand::Add(_) => "Add",
                ProfileCommand::Update { .. } => "Update",
                ProfileCommand::Rename { .. } => "Rename",
                ProfileCommand::Remove { .. } => "Remove",
            },
        ),
        C::Project(c) => (
            "project",
            match c {
                ProjectCommand::Add(_) => "Add",
                ProjectCommand::Update { .. } => "Update",
                ProjectCommand::Rename { .. } => "Rename",
                ProjectCommand::Remove(_) => "Remove",
                ProjectCommand::SetTrafficExcess { .. } => "SetTraffic",
            },
        ),
        C::Network(c) => (
            "network",
            match c {
                NetworkCommand::Add(_) => "Add",
                NetworkCommand::Update { .. } => "Update",
                NetworkCommand::Rename { .. } => "Rename",
                NetworkCommand::Remove(_) => "Remove",
                NetworkCommand::Allocate { .. } => "Allocate",
                NetworkCommand::SpanCluster { .. } => "Span",
                NetworkCommand::AllocateUplink { .. } => "AllocateUplink",
                NetworkCommand::PutForward { .. } => "PutForward",
                NetworkCommand::RemoveForward { .. } => "RemoveForward",
                NetworkCommand::PutBalancer { .. } => "PutBalancer",
                NetworkCommand::RemoveBalancer { .. } => "RemoveBalancer",
                NetworkCommand::PutPeer { .. } => "PutPeer",
                NetworkCommand::RemovePeer { .. } => "RemovePeer",
            },
        ),
        C::Acl(c) => (
            "acl",
            match c {
                AclCommand::Put { .. } => "Put",
                AclCommand::Rename { .. } => "Rename",
                AclCommand::Remove(_) => "Remove",
            },
        ),
        C::AddressSet(c) => (
            "address_set",
            match c {
                AddressSetCommand::Put { .. } => "Put",
                AddressSetCommand::Rename { .. } => "Rename",
                AddressSetCommand::Remove(_) => "Remove",
            },
        ),
        C::Zone(c) => (
            "zone",
            match c {
                ZoneCommand::Put { .. } => "Put",
                ZoneCommand::Remove(_) => "Remove",
                ZoneCommand::PutRecord { .. } => "PutRecord",
                ZoneCommand::RemoveRecord { .. } => "RemoveRecord",
            },
        ),
        C::Warning(c) => (
            "warning",
            match c {
                WarningCommand::Raise { .. } => "Raise",
                WarningCommand::Resolve { .. } => "Resolve",
                WarningCommand::SetStatus { .. } => "SetStatus",
                WarningCommand::Remove(_) => "Remove",
            },
        ),
        C::Pending(c) => (
            "pending",
            match c {
                PendingCommand::Set { .. } => "Set",
                PendingCommand::Remove(_) => "Remove",
            },
        ),
        C::Pool(c) => (
            "pool",
            match c {
                PoolCommand::Add(_) => "Add",
                PoolCommand::Update { .. } => "Update",
                PoolCommand::SetMemberConfig { .. } => "SetMemberConfig",
                PoolCommand::Status { .. } => "Status",
                PoolCommand::Remove(_) => "Remove",
            },
        ),
        C::Snapshot(c) => (
            "snapshot",
            match c {
                SnapshotCommand::Create { .. } => "Create",
                SnapshotCommand::Rename { .. } => "Rename",
                SnapshotCommand::Update { .. } => "Update",
                SnapshotCommand::Delete { .. } => "Delete",
                SnapshotCommand::Taken { .. } => "Taken",
                SnapshotCommand::Failed { .. } => "Failed",
                SnapshotCommand::Forget { .. } => "Forget",
                SnapshotCommand::CreateWithMemory { .. } => "CreateWithMemory",
                SnapshotCommand::Quiesced { .. } => "Quiesced",
                SnapshotCommand::CreateWithVolumes { .. } => "CreateWithVolumes",
            },
        ),
        C::Backup(c) => (
            "backup",
            match c {
                BackupCommand::Create { .. } => "Create",
                BackupCommand::Rename { .. } => "Rename",
                BackupCommand::Delete { .. } => "Delete",
            },
        ),
        C::BackupTarget(c) => (
            "vault",
            match c {
                BackupTargetCommand::Put { .. } => "Put",
                BackupTargetCommand::Remove(_) => "Remove",
                BackupTargetCommand::Begin { .. } => "Begin",
                BackupTargetCommand::End { .. } => "End",
                BackupTargetCommand::RecordTrialRestore { .. } => "Verified",
                BackupTargetCommand::RecordContents { .. } => "Checked",
            },
        ),
        C::Failover(c) => (
            "failover",
            match c {
                FailoverCommand::BeginRound { .. } => "Begin",
                FailoverCommand::SetLeaseGuard { .. } => "Guard",
                FailoverCommand::Fence { .. } => "Fence",
                FailoverCommand::TakeOver { .. } => "TakeOver",
                FailoverCommand::Complete { .. } => "Complete",
            },
        ),
        C::Volume(c) => (
            "volume",
            match c {
                VolumeCommand::Create { .. } => "Create",
                VolumeCommand::Update { .. } => "Update",
                VolumeCommand::Rename { .. } => "Rename",
                VolumeCommand::BeginJob { .. } => "Begin",
                VolumeCommand::Delete { .. } => "Delete",
                VolumeCommand::AddSnapshot(_) => "AddSnapshot",
                VolumeCommand::UpdateSnapshot { .. } => "UpdateSnapshot",
                VolumeCommand::DeleteSnapshot { .. } => "DeleteSnapshot",
                VolumeCommand::Report { .. } => "Report",
                VolumeCommand::HandOver { .. } => "Hand",
            },
        ),
    }
}

/// How many variants there are, by family: one more here with each new one.
pub(super) const VARIANTS: [(&str, usize); 21] = [
    ("access", 10),
    ("acl", 3),
    ("address_set", 3),
    ("backup", 3),
    ("zone", 4),
    ("cluster", 8),
    ("failover", 5),
    ("login", 6),
    ("member", 13),
    ("identity", 9),
    ("instance", 27),
    ("image", 10),
    ("profile", 4),
    ("project", 5),
    ("network", 13),
    ("pending", 2),
    ("pool", 5),
    ("snapshot", 10),
    ("vault", 6),
    ("volume", 10),
    ("warning", 4),
];
