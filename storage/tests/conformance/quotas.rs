//! Plain directories on a file system with quotas for projects.

use std::collections::BTreeMap;

use basalt_model::pool::PoolKind;
use basalt_runtime::{CommandRunner, HostRunner, Invocation};
use basalt_storage::open_pool;
use basalt_storage::testing::{self, Subject};

use crate::conformance::{host, pool};

/// On XFS, because ext4 lets root exceed its limits.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kernel with CONFIG_XFS_QUOTA, mkfs.xfs and root"]
async fn plain_directories_limit_files_by_projects() {
    let run = |args: &[&str]| HostRunner.run(Invocation::new(args[0]).args(args[1..].iter().copied()));
    let dir = tempfile::tempdir().unwrap();
    let disk = dir.path().join("disk");
    let mount = dir.path().join("mount");
    std::fs::File::create(&disk).unwrap().set_len(1 << 30).unwrap();
    std::fs::create_dir(&mount).unwrap();
    let [disk, source] = [&disk, &mount].map(|path| path.to_str().unwrap().to_owned());
    run(&["mkfs.xfs", "-q", &disk]).await.unwrap();
    run(&["mount", "-o", "loop,prjquota", &disk, &source]).await.unwrap();
    let config = BTreeMap::from([("source".to_owned(), source.clone())]);
    let store = open_pool(&host(dir.path()), &pool("p"), PoolKind::Dir, &config).await.unwrap();
    let image = testing::image(&dir.path().join("images")).await.unwrap();
    testing::conformance(&Subject { store, image, unpacks_image_content: true, supports_quotas: true }).await;
    run(&["umount", &source]).await.unwrap();
}
