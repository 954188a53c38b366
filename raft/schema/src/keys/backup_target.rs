//! Configuration keys of backup targets.
//!
//! Each entry gives the key's constant and type, its name, the check of its values, its default and its description.
//! `live` means that a change takes effect without a restart, and `since` is the feature level that the key requires.
//! The check `LINE` accepts one line of text, and `TIMES` a cron schedule. A `Family` is a set of keys with a common
//! prefix.

use super::check::{BOOL, LINE, TEXT, TIMES, number};
use super::{Family, Key, OptionalKey, table};
use crate::level::LEVEL_9;
use crate::schedule::Schedule;

table! {
    "backup_target", "Backup targets",
    "Set with `basalt backup target set TARGET`. The encryption key and the object store credentials are kept in \
     files on the members, never here.";

    KEEP_DAILY: Key<usize> = "keep.daily", number(0, 10_000), "7",
        "Number of daily backups to keep per instance and volume: the first backup of each of the most recent \
         days that have one.", live,
        since(LEVEL_9);
    KEEP_HOURLY: Key<usize> = "keep.hourly", number(0, 10_000), "0",
        "Number of hourly backups to keep. The newest backup is always kept, as is any backup that a kept one \
         depends on.", live,
        since(LEVEL_9);
    KEEP_MONTHLY: Key<usize> = "keep.monthly", number(0, 10_000), "6", "Number of monthly backups to keep.", live,
        since(LEVEL_9);
    KEEP_WEEKLY: Key<usize> = "keep.weekly", number(0, 10_000), "4", "Number of weekly backups to keep. Weeks start on Monday.", live,
        since(LEVEL_9);
    PATH: OptionalKey<String> = "path", LINE, "", "The directory of a dir target, on its member.", since(LEVEL_9);
    S3_BUCKET: OptionalKey<String> = "s3.bucket", LINE, "", "The bucket, which must exist.", since(LEVEL_9);
    S3_ENDPOINT: OptionalKey<String> = "s3.endpoint", LINE, "",
        "URL of the object store (https://s3.eu-central-1.amazonaws.com).", since(LEVEL_9);
    S3_PATH_STYLE: Key<bool> = "s3.path_style", BOOL, "true",
        "Whether the bucket is part of the path, which every object store supports, or of the host name (false).", live,
        since(LEVEL_9);
    S3_PREFIX: OptionalKey<String> = "s3.prefix", LINE, "",
        "Directory for the backups within the bucket, if the bucket also holds other data.", since(LEVEL_9);
    S3_REGION: Key<String> = "s3.region", LINE, "us-east-1", "Region of the bucket; many object stores ignore it.", live,
        since(LEVEL_9);
    SCHEDULE: Key<Schedule> = "schedule", TIMES, "@daily",
        "Backup schedule for instances and volumes that do not set backups.schedule.", live,
        since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
    VERIFY_SCHEDULE: OptionalKey<Schedule> = "verify.schedule", TIMES, "never",
        "Schedule for trial restores of the newest backup of each instance and volume (@weekly).", live,
        since(crate::level::LEVEL_10);
}

/// Whether a key is about an S3 store.
pub fn is_s3_key(key: &str) -> bool {
    [S3_BUCKET.name(), S3_ENDPOINT.name(), S3_PATH_STYLE.name(), S3_PREFIX.name(), S3_REGION.name()].contains(&key)
}
