//! Prepares a file that was uploaded to a VM, so that a rename can put it in place of an existing file. This requires
//! syncing the new file, and reading the link count and extended attributes of the existing one. SFTP cannot do so, and
//! therefore the guest agent (`Agent`) runs a script.

use std::time::Duration;

use super::{Agent, run_script};

/// The script's time limit. It is long because the guest may have to write the whole file to its disk.
const TIMEOUT: Duration = Duration::from_secs(300);
/// Arguments: the absolute paths of the existing file and its replacement. The script fails if the existing file has
/// further hard links, which a rename would leave with the old content. Only GNU `cp` can copy ACLs and SELinux labels
/// without the content. Without GNU `cp`, the script fails if the guest has SELinux, or if its tools show any ACLs or
/// extended attributes.
const SCRIPT: &str = r#"
sync "$2" 2>/dev/null || sync
[ "$(stat -c %h "$1")" = 1 ] || exit
case $(cp --version 2>/dev/null) in
*"GNU coreutils"*)
    kept=mode,ownership,xattr
    [ ! -e /sys/fs/selinux/enforce ] || kept=$kept,context
    cp --attributes-only --preserve=$kept "$1" "$2"
    ;;
*)
    [ ! -e /sys/fs/selinux/enforce ] && [ -z "$(getfacl -s "$1" "$2" 2>/dev/null; getfattr -m - "$1" "$2" 2>/dev/null)" ]
    ;;
esac
"#;

impl Agent {
    /// Makes `replacement` durable, and gives it the extended attributes of `existing`. Returns whether a rename
    /// would then change only the content.
    pub async fn prepare_replacement(&self, existing: &str, replacement: &str) -> bool {
        matches!(run_script(self, SCRIPT, &[existing, replacement], TIMEOUT).await, Ok(0))
    }
}

#[cfg(test)]
mod tests {
    use basalt_runtime::{CommandRunner, HostRunner, Invocation};
    use rustix::fs::{XattrFlags, getxattr, setxattr};

    use super::*;

    #[tokio::test]
    async fn attributes_are_copied_unless_the_file_has_hard_links() {
        let directory = tempfile::tempdir().unwrap();
        let existing = directory.path().join("existing $file");
        let replacement = directory.path().join("replacement");
        std::fs::write(&existing, "old").unwrap();
        std::fs::write(&replacement, "new").unwrap();
        setxattr(&existing, "user.label", b"kept", XattrFlags::empty()).unwrap();
        let arguments = ["-c", SCRIPT, "sh", existing.to_str().unwrap(), replacement.to_str().unwrap()];
        HostRunner.run(Invocation::new("sh").args(arguments)).await.unwrap();
        let mut label = [0_u8; 4];
        getxattr(&replacement, "user.label", &mut label[..]).unwrap();
        assert_eq!(&label, b"kept");
        assert_eq!(std::fs::read_to_string(&replacement).unwrap(), "new");

        std::fs::hard_link(&existing, directory.path().join("twin")).unwrap();
        assert!(HostRunner.run(Invocation::new("sh").args(arguments)).await.is_err());
    }
}
