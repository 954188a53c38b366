//! Keys of backup targets.

use super::check::{BOOL, LINE, TEXT, TIMES, number};
use super::{Family, Key, OptionalKey, table};
use crate::level::LEVEL_9;
use crate::schedule::Schedule;

table! {
    "backup_target", "Backup targets",
    "Set with `basalt backup target set TARGET`. The key that encrypts the backups, and the credentials for a store, are in \
     files on the members, never here.";

    KEEP_DAILY: Key<usize> = "keep.daily", number(0, 10_000), "7",
        "How many daily backups are kept of each instance and volume: the first ones of the last days that have any.", live,
        since(LEVEL_9);
    KEEP_HOURLY: Key<usize> = "keep.hourly", number(0, 10_000), "0",
        "The same by the hour. The newest backup is always kept, and so is what a kept one builds on.", live,
        since(LEVEL_9);
    KEEP_MONTHLY: Key<usize> = "keep.monthly", number(0, 10_000), "6", "The same by the month.", live,
        since(LEVEL_9);
    KEEP_WEEKLY: Key<usize> = "keep.weekly", number(0, 10_000), "4", "The same by the week, from Monday on.", live,
        since(LEVEL_9);
    PATH: OptionalKey<String> = "path", LINE, "", "The directory of a dir target, on its member.", since(LEVEL_9);
    S3_BUCKET: OptionalKey<String> = "s3.bucket", LINE, "", "The bucket, which must exist.", since(LEVEL_9);
    S3_ENDPOINT: OptionalKey<String> = "s3.endpoint", LINE, "",
        "URL of the store (https://s3.eu-central-1.amazonaws.com).", since(LEVEL_9);
    S3_PATH_STYLE: Key<bool> = "s3.path_style", BOOL, "true",
        "Whether the bucket is part of the path, which every store understands, or of the host name (false).", live,
        since(LEVEL_9);
    S3_PREFIX: OptionalKey<String> = "s3.prefix", LINE, "",
        "Directory in the bucket for the backups, if the bucket also holds other things.", since(LEVEL_9);
    S3_REGION: Key<String> = "s3.region", LINE, "us-east-1", "Region of the bucket; many stores ignore it.", live,
        since(LEVEL_9);
    SCHEDULE: Key<Schedule> = "schedule", TIMES, "@daily",
        "When backups are made of instances and volumes that have no backups.schedule of their own.", live,
        since(LEVEL_9);
    USER: Family = "user.*", TEXT, "", "For your own use.", live, since(LEVEL_9);
}

/// Whether a key is about an S3 store.
pub fn is_of_store(key: &str) -> bool {
    [S3_BUCKET.name(), S3_ENDPOINT.name(), S3_PATH_STYLE.name(), S3_PREFIX.name(), S3_REGION.name()].contains(&key)
}
