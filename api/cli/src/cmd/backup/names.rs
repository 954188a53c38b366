//! Resolves and formats the names by which users refer to the backups in a backup target.
//!
//! ```text
//!  web, default/data                  the newest backup of an instance, or of a volume
//!  default/data@node2                 the same, if volumes of several members have that name
//!  default/data@node2/20261123-010203 one particular backup, which can also be named by its ID
//! ```

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use basalt_types::backup_target::StoredBackup;
use time::macros::format_description;

/// Type of the backups of storage volumes.
const VOLUME_TYPE: &str = "custom";
/// Number of trailing characters that abbreviate the ID of a series, the backups of one instance or volume. The leading
/// characters are a timestamp, so they are less distinctive.
const SERIES_SUFFIX_LENGTH: usize = 8;

/// The backups in a backup target, oldest first.
pub(super) struct BackupNames<'a> {
    backups: &'a [StoredBackup],
    /// For each project and `source_name`, the results of `qualified_name` that this name can refer to.
    qualified_names: BTreeMap<(&'a str, String), BTreeSet<String>>,
}

impl<'a> BackupNames<'a> {
    pub(super) fn new(backups: &'a [StoredBackup]) -> Self {
        let mut qualified_names = BTreeMap::<_, BTreeSet<String>>::new();
        for backup in backups {
            qualified_names
                .entry((backup.project.as_str(), source_name(backup)))
                .or_default()
                .insert(qualified_name(backup));
        }
        BackupNames { backups, qualified_names }
    }

    /// Returns the name of a backup, with the member only where that is needed.
    pub(super) fn label(&self, backup: &'a StoredBackup) -> String {
        let qualified_names = self.qualified_names.get(&(backup.project.as_str(), source_name(backup)));
        let is_ambiguous = qualified_names.is_some_and(|qualified_names| qualified_names.len() > 1);
        format!(
            "{}/{}",
            if is_ambiguous { qualified_name(backup) } else { source_name(backup) },
            compact_timestamp(backup)
        )
    }

    /// Returns the backup with this name, or else the newest backup of the instance or volume with this name.
    pub(super) fn find_newest(&self, name: &str, project: &str) -> Result<&'a StoredBackup> {
        let mut matching_backups =
            self.backups.iter().filter(|backup| is_backup_of(backup, name) || has_backup_name(backup, name)).peekable();
        let contains_volume = |backup: &&StoredBackup| {
            backup.volumes.iter().any(|volume| format!("{}/{}", volume.pool, volume.name) == name)
        };
        if matching_backups.peek().is_none()
            && let Some(StoredBackup { name: instance, .. }) = self.backups.iter().rfind(contains_volume)
        {
            bail!("{name} is in the backups of instance {instance}: restore it with `{instance} --volume {name}`");
        }
        choose_newest(matching_backups, name, project)
    }

    /// Returns the backup with this name.
    pub(super) fn find_exact(&self, name: &str, project: &str) -> Result<&'a StoredBackup> {
        if !self.backups.iter().any(|backup| has_backup_name(backup, name))
            && let Ok(newest) =
                choose_newest(self.backups.iter().filter(|backup| is_backup_of(backup, name)), name, project)
        {
            let example = self.label(newest);
            bail!("{name} is not the ID of a backup: specify one from `basalt backup list`, such as {example}");
        }
        choose_newest(self.backups.iter().filter(|backup| has_backup_name(backup, name)), name, project)
    }
}

/// Whether a backup is of the instance or volume with this name.
pub(super) fn is_backup_of(backup: &StoredBackup, name: &str) -> bool {
    source_name(backup) == name || qualified_name(backup) == name
}

fn has_backup_name(backup: &StoredBackup, name: &str) -> bool {
    backup.id == name
        || name
            .rsplit_once('/')
            .is_some_and(|(source, timestamp)| timestamp == compact_timestamp(backup) && is_backup_of(backup, source))
}

/// Returns the name of the backed-up object: `INSTANCE` or `POOL/VOLUME`.
fn source_name(backup: &StoredBackup) -> String {
    match backup.kind.as_str() {
        VOLUME_TYPE => format!("{}/{}", backup.pool, backup.name),
        _ => backup.name.clone(),
    }
}

/// Returns the source name. For a volume, appends `@MEMBER`, or `@SERIES` if the member is unknown. Within a project,
/// only one object at a time has this name. Several series share it only if that object was deleted or renamed and
/// another took its name, so this name and a timestamp identify a backup.
fn qualified_name(backup: &StoredBackup) -> String {
    let series = backup.series.get(backup.series.len().saturating_sub(SERIES_SUFFIX_LENGTH)..).unwrap_or_default();
    match (backup.kind.as_str(), backup.location.as_str()) {
        (VOLUME_TYPE, "") => format!("{}@{series}", source_name(backup)),
        (VOLUME_TYPE, member) => format!("{}@{member}", source_name(backup)),
        _ => source_name(backup),
    }
}

fn compact_timestamp(backup: &StoredBackup) -> String {
    crate::output::format_time(&backup.created_at, format_description!("[year][month][day]-[hour][minute][second]"))
}

/// Returns the newest of the backups that match `name`, from the current project or else from the only project that has
/// any. Fails if they belong to several projects or volumes. The choice would then be arbitrary, because the scheduled
/// backups of different objects can have the same time.
fn choose_newest<'a>(
    matching_backups: impl Iterator<Item = &'a StoredBackup>,
    name: &str,
    project: &str,
) -> Result<&'a StoredBackup> {
    let mut matching_backups: Vec<&StoredBackup> = matching_backups.collect();
    if matching_backups.iter().any(|backup| backup.project == project) {
        matching_backups.retain(|backup| backup.project == project);
    }
    let Some(newest_backup) = matching_backups.last().copied() else {
        bail!("there is no backup {name}: see `basalt backup list`")
    };
    if matching_backups.iter().any(|backup| backup.project != newest_backup.project) {
        bail!("several projects have backups of {name}: choose one with --project");
    }
    let volumes: BTreeSet<String> = matching_backups.iter().map(|backup| qualified_name(backup)).collect();
    if volumes.len() > 1 {
        let volumes = Vec::from_iter(volumes).join(", ");
        bail!("{name} matches several volumes: specify one of {volumes}, or a backup as shown by `basalt backup list`");
    }
    Ok(newest_backup)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(name: &str, project: &str, day: u8) -> StoredBackup {
        StoredBackup {
            id: format!("{name}{day}"),
            name: name.into(),
            project: project.into(),
            kind: "container".into(),
            created_at: format!("2026-11-{day:02}T01:02:03.5Z"),
            ..StoredBackup::default()
        }
    }

    #[test]
    fn the_newest_backup_of_a_name_is_found() {
        let disk = StoredBackup { kind: "custom".into(), pool: "default".into(), ..backup("web", "default", 4) };
        let all = [
            backup("web", "default", 1),
            backup("web", "default", 2),
            backup("web", "lab", 3),
            backup("db", "lab", 3),
            disk,
        ];
        let id = |name: &str, project: &str| {
            BackupNames::new(&all).find_newest(name, project).ok().map(|found| found.id.as_str())
        };
        assert_eq!([id("web", "default"), id("web", "lab"), id("web", "new")], [Some("web2"), Some("web3"), None]);
        assert_eq!([id("db", "new"), id("db", "default"), id("mail", "lab")], [Some("db3"), Some("db3"), None]);
        assert_eq!([id("web/20261101-010203", "default"), id("default/web", "default")], [Some("web1"), Some("web4")]);
        let same = [backup("web", "lab", 1), backup("web", "shop", 1)];
        let found_project = |project: &str| {
            BackupNames::new(&same).find_newest("web/20261101-010203", project).ok().map(|found| found.project.as_str())
        };
        assert_eq!(["lab", "shop", "default"].map(found_project), [Some("lab"), Some("shop"), None]);
    }

    #[test]
    fn volumes_of_one_name_are_distinguished() {
        let volume = |series: &str, location: &str, day| StoredBackup {
            id: format!("{series}.{day}"),
            series: series.into(),
            location: location.into(),
            kind: VOLUME_TYPE.into(),
            pool: "p".into(),
            ..backup("v", "default", day)
        };
        // Older backups do not record the member.
        let all = [volume("0-aaaaaaaa", "", 1), volume("b", "m1", 1), volume("c", "m2", 1), volume("d", "m1", 2)];
        let names = BackupNames::new(&all);
        for backup in &all {
            assert_eq!(names.find_exact(&names.label(backup), "default").unwrap(), backup);
            assert_eq!(names.find_exact(&backup.id, "default").unwrap(), backup);
        }
        let id = |name: &str| names.find_newest(name, "default").ok().map(|found| found.id.as_str());
        assert_eq!([id("p/v"), id("p/v/20261101-010203"), id("p/v/20261102-010203")], [None, None, Some("d.2")]);
        assert_eq!([id("p/v@m1"), id("p/v@m2"), id("p/v@aaaaaaaa")], [Some("d.2"), Some("c.1"), Some("0-aaaaaaaa.1")]);
        let why = names.find_exact("p/v@m2", "default").unwrap_err().to_string();
        assert!(why.contains("such as p/v@m2/20261101-010203"), "a deletion needs the time: {why}");
        assert_eq!(BackupNames::new(&all[..1]).label(&all[0]), "p/v/20261101-010203");
    }
}
